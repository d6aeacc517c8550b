//! Tests `--atomic-pages`, and that a FUSE device passes each request on in one piece.

use super::{on_nodes, until, volume};
use holdfast_tests::{command, device::Device, tools};
use std::path::{Path, PathBuf};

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
