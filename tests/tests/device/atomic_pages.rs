//! Tests `--atomic-pages`, and that a FUSE device passes each request on in one piece.

use super::{on_nodes, until, volume};
use holdfast_tests::{command, device::Device, processes, tools};
use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

/// Writes 8 MiB from huge pages, so that only their size limits the kernel's requests.
const CONTIGUOUS_WRITE: &str = "
import mmap, os, sys
memory = mmap.mmap(-1, 8 << 20, mmap.MAP_PRIVATE)
memory.madvise(mmap.MADV_HUGEPAGE)
memory.write(b'x' * len(memory))
assert os.write(os.open(sys.argv[1], os.O_WRONLY | os.O_DIRECT), memory) == len(memory)
";

/// Returns the device's directory in sysfs.
pub(super) fn sysfs(device: &Device<'_>) -> PathBuf {
    Path::new("/sys/block").join(device.path().canonicalize().unwrap().file_name().unwrap())
}

#[test]
fn fuse_cuts_no_request_of_its_loop_device() {
    on_nodes(|cluster| {
        let name = volume(cluster, "whole", "64MiB");
        let device = Device::attach(cluster, 0, &name, &["--kind", "fuse"]).unwrap();
        let completed = || -> u64 {
            let stat = std::fs::read_to_string(sysfs(&device).join("stat")).unwrap();
            stat.split_whitespace().nth(4).unwrap().parse().unwrap()
        };
        let before = completed();
        let mut write = command!("/usr/bin/python3", "-c", CONTIGUOUS_WRITE, device.path());
        tools::succeed(&mut write).unwrap();
        let counters = || cluster.show_at(0, &format!("volume show {name}"))["counters"].take();
        until("the engine's counters", || counters()["write_bytes"] == 8 << 20);
        assert_eq!(counters()["writes"], completed() - before, "requests were cut again");
        assert_eq!(counters()["writes"], 16, "each request must end at a multiple of 512 KiB");
    });
}

#[test]
fn the_option_formats_with_clusters_and_refuses_what_could_tear() {
    on_nodes(|cluster| {
        let (name, mount) = (volume(cluster, "pages", "16MiB"), cluster.root().join("mount"));
        let plain = ["--kind", "fuse", "--mount", mount.to_str().unwrap()];
        let atomic = [&plain[..], &["--atomic-pages"]].concat();
        let refusal = |device: &Device<'_>, args: &[&str]| {
            device.attach_again(0, args).unwrap_err().to_string()
        };

        let device = Device::attach(cluster, 0, &name, &plain).unwrap();
        assert!(refusal(&device, &[&atomic[..], &["--fs", "xfs"]].concat()).contains("needs ext4"));
        assert!(refusal(&device, &atomic).contains("not ext4 with clusters of 64 KiB"));
        device.detach().unwrap();
        let device = Device::attach(cluster, 0, &name, &plain[..2]).unwrap();
        assert!(refusal(&device, &atomic).contains("not ext4 with clusters of 64 KiB"));
        assert!(!mount.join("lost+found").exists(), "a refused file system is not mounted");

        tools::succeed(&mut command!("blkdiscard", "--force", device.path())).unwrap();
        device.attach_again(0, &atomic).unwrap();
        let header = tools::succeed(&mut command!("dumpe2fs", "-h", device.path())).unwrap();
        let has = |line: &str| header.lines().any(|it| it.split_whitespace().eq(line.split(' ')));
        assert!(has("Cluster size: 65536") && has("Block size: 4096"), "{header}");
        std::fs::write(mount.join("file"), "holdfast").unwrap();

        std::fs::write(sysfs(&device).join("queue/max_sectors_kb"), "1280").unwrap();
        assert!(refusal(&device, &atomic).contains("max_sectors_kb of 1280"));
        device.detach().unwrap();
        let device = Device::attach(cluster, 0, &name, &atomic).unwrap();
        assert_eq!(std::fs::read_to_string(mount.join("file")).unwrap(), "holdfast");
        device.detach().unwrap();

        let device = Device::attach(cluster, 0, &name, &plain[..2]).unwrap();
        tools::succeed(&mut command!("tune2fs", "-o", "journal_data", device.path())).unwrap();
        assert!(refusal(&device, &atomic).contains("data=journal"));
        assert!(!mount.join("file").exists(), "a refused file system is not mounted");
        device.detach().unwrap();
    });
}

#[test]
fn a_refused_mount_changes_nothing() {
    on_nodes(|cluster| {
        let (name, mount) = (volume(cluster, "refused", "16MiB"), cluster.root().join("mount"));
        let atomic = ["--kind", "fuse", "--atomic-pages", "--mount", mount.to_str().unwrap()];
        let is_attached =
            || !cluster.show_at(0, &format!("volume show {name}"))["attached"].is_null();
        let attach = || Device::attach(cluster, 0, &name, &atomic[..2]).unwrap();
        let contents = || {
            let device = attach();
            let contents = std::fs::read(device.path()).unwrap();
            device.detach().unwrap();
            contents
        };
        let refuse = |options: &[&str], why: &str| {
            let was_attached = is_attached();
            let words = [&["device", "attach", &name], &atomic[..], options].concat();
            let refusal = cluster.cli(0, &words).unwrap_err().to_string();
            let has_device = Path::new("/dev/holdfast").join(&name).exists();
            let changed = (has_device, is_attached() != was_attached, mount.exists());
            // This removes a device that was left behind.
            let after = contents();
            assert!(refusal.contains(why), "{refusal}");
            assert_eq!(changed, (false, false, false), "the device, attachment and mount point");
            after
        };

        let after = refuse(&["--mount-options", "data=journal"], "data=journal");
        assert!(after.iter().all(|byte| *byte == 0), "the empty volume was formatted");
        for (make, tune, why) in [
            ("", "-c 1 -C 2", "not ext4 with clusters of 64 KiB"),
            ("-O bigalloc -b 4096 -C 65536", "-o journal_data", "data=journal"),
            ("-O bigalloc -b 4096 -C 65536", "-E mount_opts=data=journal", "data=journal"),
        ] {
            let device = attach();
            for (program, args) in [("mkfs.ext4", format!("-qF {make}")), ("tune2fs", tune.into())]
            {
                tools::succeed(command!(program).args(args.split_whitespace()).arg(device.path()))
                    .unwrap();
            }
            device.detach().unwrap();
            let before = contents();
            assert!(refuse(&[], why) == before, "the file system was checked or mounted");
        }
        cluster.run_at(0, &format!("volume attach {name}"));
        refuse(&[], "data=journal");
        cluster.run_at(0, &format!("volume attach {name} --read-only"));
        let words = [&["device", "attach", &name], &atomic[..]].concat();
        cluster.cli(0, &words).unwrap_err();
        let attached = &cluster.show_at(0, &format!("volume show {name}"))["attached"];
        assert_eq!(attached["read_only"], true, "the refusal has changed the mode");
        let snapshot = format!("{name}@s");
        cluster.run_at(0, &format!("snapshot create {name} s"));
        cluster.run_at(0, &format!("volume attach {snapshot}"));
        let number =
            || cluster.show_at(0, &format!("volume show {snapshot}"))["attachment"].clone();
        let before = number();
        cluster.cli(0, &[&["device", "attach", &snapshot], &atomic[..]].concat()).unwrap_err();
        assert_eq!(number().as_u64(), Some(before.as_u64().unwrap()), "the export was ended");
        let ordered = [&atomic[..], &["--mount-options", "data=ordered"]].concat();
        Device::attach(cluster, 0, &name, &ordered).unwrap().detach().unwrap();
    });
}

#[test]
fn the_next_user_of_a_loop_device_does_not_inherit_its_limit() {
    on_nodes(|cluster| {
        let name = volume(cluster, "limit", "16MiB");
        let kill = |device: &Device<'_>| {
            let helper = device.helper().unwrap();
            processes::kill(helper).unwrap();
            processes::wait_gone(&[helper], Duration::from_secs(5)).unwrap();
        };
        type Ending<'a> = &'a dyn Fn(Device<'_>);
        let endings: [(&str, Ending<'_>); 4] = [
            ("a detach", &|device| device.detach().unwrap()),
            ("a forced detach", &|device| drop(device)),
            ("a signal to the helper", &|device| {
                let helper = device.helper().unwrap();
                tools::succeed(&mut command!("kill", helper.to_string())).unwrap();
                processes::wait_gone(&[helper], Duration::from_secs(30)).unwrap();
                // No command may run before the limit is read. The next attach removes the record.
                std::mem::forget(device);
            }),
            ("the death of the helper of an open device", &|device| {
                let _open = File::open(device.path()).unwrap();
                kill(&device);
                device.detach().unwrap();
            }),
        ];
        for (ending, end) in endings {
            // Another test can take the loop device before its limit is read, so this repeats.
            until(&format!("the default limit after {ending}"), || {
                let device = Device::attach(cluster, 0, &name, &["--kind", "fuse"]).unwrap();
                let queue = sysfs(&device).join("queue");
                let kib = |name| std::fs::read_to_string(queue.join(name)).unwrap();
                assert_eq!(kib("max_sectors_kb"), "512\n");
                end(device);
                kib("max_sectors_kb") == kib("max_hw_sectors_kb")
            });
        }
    });
}

#[test]
fn only_the_page_cache_ends_an_extent_inside_a_page() {
    /// Each file is longer than the longest extent, or has more extents than one leaf of its tree.
    const FILES: &str = "
        fallocate --length 16K allocated && fallocate --posix --length 300M allocated
        dd if=/dev/zero of=allocated bs=16k seek=8191 count=2 conv=notrunc oflag=direct
        put() { dd if=/dev/zero of=$1 bs=$2 seek=$3 count=1 conv=notrunc $4; }
        for page in $(seq 0 8 2711); do put direct 16k $page oflag=direct; done
        for page in $(seq 0 8 2711); do put cached 16k $page; done
        sync cached
        for block in 10848 10849 10850 10851; do put cached 4k $block conv=fsync; done
        for page in 2712 2713; do put direct 16k $page oflag=direct; done";
    on_nodes(|cluster| {
        let (name, mount) = (volume(cluster, "extents", "512MiB"), cluster.root().join("mount"));
        let args = ["--kind", "fuse", "--atomic-pages", "--mount", mount.to_str().unwrap()];
        let device = Device::attach(cluster, 0, &name, &args).unwrap();
        tools::succeed(command!("sh", "-ec", FILES).current_dir(&mount)).unwrap();
        tools::succeed(&mut command!("umount", &mount)).unwrap();
        // `filefrag` would show adjacent extents as one.
        let is_whole = |file: &str| {
            let mut list = command!("debugfs", "-R", format!("extents -l {file}"), device.path());
            let extents = tools::succeed(&mut list).unwrap();
            let first_block = |line: &str| -> u64 {
                line.split('-').next().unwrap().split_whitespace().last().unwrap().parse().unwrap()
            };
            let starts: Vec<_> = extents.lines().skip(1).map(first_block).collect();
            assert!(starts.len() > 2, "{extents}");
            starts.iter().all(|block| block.is_multiple_of(4))
        };
        assert_eq!(["allocated", "direct", "cached"].map(is_whole), [true, true, false]);
    });
}
