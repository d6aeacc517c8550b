//! When a volume is attached elsewhere, its old device fails at once, and no late write arrives.

use super::{on_nodes, volume};
use crate::support::{holdfast, nbd, soon};
use holdfast_tests::device::{Device, elsewhere};
use holdfast_tests::tools;
use rustix::fs::OFlags;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

const BLOCK: usize = 4096;
const BLOCKS: u64 = 64;
const WRITERS: u64 = 8;

/// A block with the alignment that direct I/O requires.
#[repr(align(4096))]
struct Aligned([u8; BLOCK]);

/// Rewrites a writer's blocks with direct I/O until a write fails. Returns the time of the failure
/// and the number of successful writes.
fn write_until_it_fails(device: &Path, writer: u64) -> (Instant, u64) {
    let flags = OFlags::DIRECT.bits().cast_signed();
    let device = File::options().write(true).custom_flags(flags).open(device).unwrap();
    let data = Aligned([b'o'; BLOCK]);
    for count in 0.. {
        let block = (count * WRITERS + writer) % BLOCKS;
        if device.write_all_at(&data.0, block * BLOCK as u64).is_err() {
            return (Instant::now(), count);
        }
    }
    unreachable!("a writer runs until a write fails")
}

#[test]
fn a_takeover_fails_the_old_device_and_fences_its_writes() {
    on_nodes(|cluster| {
        let name = volume(cluster, "taken", "64MiB");
        let device = Device::attach(cluster, 0, &name, &["--kind", "fuse"]).unwrap();
        // Another machine cannot attach the volume without --take-over, through any node.
        for node in [0, 1] {
            elsewhere(cluster, node, &["attach", &name]).unwrap().exits(1, "--take-over");
        }

        let path = device.path();
        let (taken, ends) = thread::scope(|scope| {
            let writers: Vec<_> = (0..WRITERS)
                .map(|writer| {
                    let path = &path;
                    scope.spawn(move || write_until_it_fails(path, writer))
                })
                .collect();
            thread::sleep(Duration::from_millis(500));
            cluster.run_at(1, &format!("volume attach {name}"));
            let taken = Instant::now();
            // The old writers may still be running during these writes.
            let mut client = nbd(cluster, 1, &name);
            (0..BLOCKS).for_each(|at| assert_eq!(client.write(at * 4096, &[b'n'; BLOCK]), 0));
            (taken, writers.into_iter().map(|writer| writer.join().unwrap()).collect::<Vec<_>>())
        });
        for (end, count) in ends {
            assert!(count > 0, "no write succeeded before the takeover");
            let after = end.saturating_duration_since(taken);
            assert!(after < Duration::from_secs(5), "the error came after {after:?}");
        }
        let listed = device.wait("over", Duration::from_secs(5)).unwrap();
        assert!(listed["link"]["why"].as_str().unwrap().contains("is over"), "{listed:#}");
        // The old device never recovers: both reads and writes fail.
        assert!(File::open(&path).unwrap().read_exact_at(&mut [0; BLOCK], 1 << 20).is_err());
        assert_eq!(write_until_it_fails(&path, 0).1, 0);
        let read = || nbd(cluster, 1, &name).read(0, BLOCKS * BLOCK as u64);
        let late_write = || read().iter().position(|byte| *byte != b'n');
        assert_eq!(late_write(), None);
        drop(device);
        assert_eq!(late_write(), None);
    });
}

#[test]
fn the_advice_on_the_old_host_leaves_the_attachment_of_the_new_one() {
    on_nodes(|cluster| {
        let name = volume(cluster, "advised", "8MiB");
        let _device = Device::attach(cluster, 0, &name, &["--kind", "fuse"]).unwrap();
        cluster.kill(0).unwrap();
        soon("the takeover", || cluster.ask(1, &format!("volume attach {name}")).code == 0);
        let said = tools::run(&mut holdfast(&format!("device detach {name} --force"))).unwrap();
        let said = said.exits(1, "may remain");
        let advised = said.err.rsplit("`holdfast ").next().unwrap().split('`').next().unwrap();
        cluster.ask(1, advised).exits(0, "a later attachment holds the volume");
        assert_eq!(nbd(cluster, 1, &name).write(0, &[1; BLOCK]), 0);

        cluster.run_at(1, &format!("volume detach {name}"));
        cluster.run_at(1, &format!("volume delete {name}"));
        cluster.run_at(1, &format!("volume create {name} --size 8MiB --replicas 2"));
        cluster.run_at(1, &format!("volume attach {name}"));
        cluster.ask(1, advised).exits(0, "nothing to do");
        assert_eq!(nbd(cluster, 1, &name).write(0, &[1; BLOCK]), 0);
    });
}
