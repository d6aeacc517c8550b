//! If a disk is mounted late or not at all, its empty mount point must not become a new node.

use crate::support::{failed_start, refused_start, serve_once};
use holdfast_tests::daemon::Options;
use holdfast_tests::{command, tools};
use std::fs;
use std::path::{Path, PathBuf};

/// Enough space for a small log and some data.
const BYTES: &str = "256M";

/// A file system in a file, which is mounted and unmounted. Unmounted when dropped.
struct Disk {
    image: PathBuf,
    mount: PathBuf,
}

impl Disk {
    fn new(dir: &Path) -> Disk {
        let (image, mount) = (dir.join("image"), dir.join("a disk"));
        fs::create_dir(&mount).unwrap();
        tools::succeed(&mut command!("truncate", "--size", BYTES, &image)).unwrap();
        tools::succeed(&mut command!("mkfs.ext4", "-q", "-m", "0", &image)).unwrap();
        let disk = Disk { image, mount };
        disk.mount();
        disk
    }

    fn mount(&self) {
        tools::succeed(&mut command!("mount", "-o", "loop", &self.image, &self.mount)).unwrap();
    }

    fn unmount(&self) {
        tools::succeed(&mut command!("umount", &self.mount)).unwrap();
    }

    /// Returns the marker file that a node writes beside the mount point of its data.
    fn mark(&self) -> PathBuf {
        self.mount.with_file_name(".a disk.holdfast")
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.mount).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Fails when it is not mounted.
        let _ = tools::run(&mut command!("umount", "--quiet", &self.mount));
    }
}

fn options(data_dir: &Path) -> Options {
    Options::new(data_dir).with_small_log().with(["--size", "16MiB"])
}

#[test]
fn an_unmounted_data_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::new(dir.path());
    let data = disk.mount.join("deep/data");
    let options = options(&data);
    serve_once(&options, &["write -P 9 0 1M"]);
    disk.unmount();
    for options in [options.clone(), Options::three(&data).with_small_log()] {
        let line = refused_start(&options);
        assert!(
            line.contains("nothing is mounted on") && line.contains(".a disk.holdfast"),
            "{line}"
        );
    }
    assert_eq!(disk.names().len(), 0, "nothing must be created");
    disk.mount();
    serve_once(&options, &["read -P 9 0 1M"]);
    // If the disk is permanently lost, removing the marker allows a fresh start.
    disk.unmount();
    fs::remove_file(disk.mark()).unwrap();
    serve_once(&options, &["write -P 9 0 1M"]);
}

#[test]
fn an_unmounted_data_disk_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::new(dir.path());
    let disk_dir = disk.mount.join("disk");
    let options = options(&dir.path().join("data")).with(["--disk".as_ref(), disk_dir.as_os_str()]);
    serve_once(&options, &["write -P 9 0 1M"]);
    disk.unmount();
    assert!(refused_start(&options).contains("nothing is mounted on"));
    // A node may lack permission to write the marker, but its data directory still records the
    // disk.
    fs::remove_file(disk.mark()).unwrap();
    assert!(refused_start(&options).contains("is blank, and disk"));
    assert_eq!(disk.names().len(), 0, "nothing must be created");
    disk.mount();
    serve_once(&options, &["read -P 9 0 1M"]);
}

/// This is the case of the first boot after an installation, when no marker exists yet.
#[test]
fn a_mount_point_in_fstab_must_be_mounted() {
    let dir = tempfile::tempdir().unwrap();
    let (table, mount) = (dir.path().join("fstab"), dir.path().join("disk"));
    fs::create_dir(&mount).unwrap();
    fs::write(&table, format!("UUID=1 {} ext4 nofail 0 2\n", mount.display())).unwrap();
    let holdfast = options(&mount.join("data")).command().unwrap();
    // The daemon gets its own mount namespace, in which this file is /etc/fstab.
    let script = "mount --bind \"$0\" /etc/fstab && exec \"$@\"";
    let mut command = command!("unshare", "--mount", "sh", "-c", script, &table);
    command.arg(holdfast.get_program()).args(holdfast.get_args());
    let output = failed_start(command);
    assert!(output.contains("/etc/fstab lists a file system for it"), "{output}");
    assert_eq!(fs::read_dir(&mount).unwrap().count(), 0, "nothing must be created");
}
