//! A file system waits without errors while its node is killed and its engine moves.

use super::{on_nodes, until, volume};
use holdfast_tests::device::{Device, KernelLog};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const RECORD: usize = 4096;

fn record(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(RECORD / 8)
}

/// Appends and syncs records until `stop` is set. Returns their number and the longest latency.
fn append(file: &Path, stop: &AtomicBool) -> (u64, Duration) {
    let file = File::create(file).unwrap();
    let (mut count, mut longest) = (0, Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let began = Instant::now();
        file.write_all_at(&record(count), count * RECORD as u64).unwrap();
        file.sync_data().unwrap();
        longest = longest.max(began.elapsed());
        count += 1;
    }
    (count, longest)
}

fn check(file: &Path, count: u64) {
    let found = std::fs::read(file).unwrap();
    assert_eq!(found.len() as u64, count * RECORD as u64);
    for (number, found) in (0..).zip(found.chunks(RECORD)) {
        assert!(found == record(number), "record {number} of {count}");
    }
}

#[test]
fn a_file_system_waits_while_its_node_is_away_and_its_engine_moves() {
    on_nodes(|cluster| {
        let name = volume(cluster, "waits", "512MiB");
        let mount = cluster.root().join("mount");
        let args = ["--mount", mount.to_str().unwrap(), "--fs", "xfs", "--kind", "fuse"];
        let device = Device::attach(cluster, 0, &name, &args).unwrap();
        // Earlier messages may concern the previous user of the device's number.
        let mut kernel = KernelLog::from_now().ok();
        let helper = device.helper().unwrap();
        let kernel_name = device.listed().unwrap()["device"].as_str().unwrap().replace("/dev/", "");
        let (file, stop) = (mount.join("records"), AtomicBool::new(false));
        let (count, longest) = thread::scope(|scope| {
            let appending = scope.spawn(|| append(&file, &stop));
            for _ in 0..2 {
                thread::sleep(Duration::from_millis(500));
                cluster.kill(0).unwrap();
                let listed = device.wait("waiting", Duration::from_secs(5)).unwrap();
                assert!(listed["link"]["why"].is_string(), "{listed:#}");
                cluster.start(0).unwrap();
                device.wait("connected", Duration::from_secs(30)).unwrap();
            }
            cluster.run_at(0, &format!("volume move {name} node2"));
            thread::sleep(Duration::from_millis(500));
            // The device's node is a relay by now, and restarts once more.
            cluster.stop(0).unwrap();
            cluster.start(0).unwrap();
            device.wait("connected", Duration::from_secs(30)).unwrap();
            thread::sleep(Duration::from_millis(500));
            stop.store(true, Ordering::Relaxed);
            appending.join().unwrap()
        });
        println!("{count} records, the longest wait {longest:?}");
        assert!(count > 10, "{count}");
        assert_eq!(device.helper().unwrap(), helper, "the helper must not have been replaced");
        if let Some(kernel) = &mut kernel {
            let errors = kernel.about(&kernel_name).unwrap();
            let errors: Vec<_> = errors.iter().filter(|line| line.contains("rror")).collect();
            assert!(errors.is_empty(), "{errors:#?}");
        }
        device.detach().unwrap();
        // A new device on another node has no cache, so it reads from the volume itself.
        let device = Device::attach(cluster, 2, &name, &args).unwrap();
        check(&file, count);
        device.detach().unwrap();
        assert!(!Path::new("/dev/holdfast").join(&name).exists());
    });
}

#[test]
fn the_io_timeout_also_expires_on_a_running_node_without_a_quorum() {
    on_nodes(|cluster| {
        let name = volume(cluster, "patience", "64MiB");
        let device = Device::attach(cluster, 0, &name, &["--fail-after", "1s"]).unwrap();
        let raw = File::options().write(true).open(device.path()).unwrap();
        cluster.kill(1).unwrap();
        cluster.kill(2).unwrap();
        let writing =
            thread::spawn(move || raw.write_all_at(&record(1), 0).and_then(|()| raw.sync_data()));
        until("the end of the write", || writing.is_finished());
        assert!(writing.join().unwrap().is_err(), "a write succeeded without a quorum");
        let listed = device.listed().unwrap();
        assert!(listed["link"]["why"].as_str().unwrap().contains("majority"), "{listed:#}");
    });
}
