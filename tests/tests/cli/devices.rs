//! Raw devices as disks. Existing contents are overwritten only on request, and then leave no
//! signature behind. The tests use loop devices.

use super::refusals::refused;
use crate::support::serve_once;
use holdfast_tests::daemon::{Daemon, Options};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::loop_device::LoopDevice;
use holdfast_tests::small_disk::Mounted;
use holdfast_tests::{command, tools};
use std::fs::{File, read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;
/// Enough for the small log and some data.
const BYTES: u64 = 64 * MIB;

fn put(file: &Path, at: u64, bytes: &[u8]) {
    File::options().write(true).open(file).unwrap().write_all_at(bytes, at).unwrap();
}

/// One node with its data on `disk`.
fn on(disk: &Path, data_dir: &Path) -> Options {
    let options = Options::new(data_dir).with_small_log().with(["--size", "8MiB"]);
    options.with(["--disk".as_ref(), disk.as_os_str()])
}

/// The fingerprint in a message.
fn fingerprint(output: &str) -> &str {
    let (_, rest) =
        output.split_once("--overwrite ").unwrap_or_else(|| panic!("no fingerprint in: {output}"));
    &rest[..36]
}

/// Asserts that `wipefs` and `blkid` find no signature on the device.
fn assert_no_signature(device: &Path) {
    let seen = tools::succeed(&mut command!("wipefs", "--no-act", device)).unwrap();
    assert_eq!(seen, "");
    let output = tools::run(&mut command!("blkid", "--probe", device)).unwrap();
    assert_eq!((output.code, &*output.out), (2, ""), "{output:?}");
}

#[test]
fn existing_contents_are_reported_and_preserved() {
    let dir = tempfile::tempdir().unwrap();
    // Each signature is at its real offset, and the first 8 KiB are zero.
    let signatures: [(&str, u64, &[u8]); 7] = [
        ("btrfs", 65600, b"_BHRfS_M"),
        ("zfs_member", (256 << 10) + (132 << 10), &[0x0c, 0xb1, 0xba, 0, 0, 0, 0, 0]),
        ("jfs", 32768, b"JFS1"),
        ("udf", 32769, b"NSR03"),
        ("VMFS", 2 * MIB, &[0x5e, 0xf1, 0xab, 0x2f]),
        ("gpt", BYTES - 512, b"EFI PART"),
        ("linux_raid_member", BYTES - 65536, &[0xfc, 0x4e, 0x2b, 0xa9, 0, 0, 0, 0, 90, 0, 0, 0]),
    ];
    for (name, at, bytes) in signatures {
        let file = dir.path().join(name);
        let device = LoopDevice::new(&file, BYTES).unwrap();
        put(&file, at, bytes);
        let before = read(&file).unwrap();
        let line = refused(&on(device.path(), &dir.path().join("data")));
        assert!(line.contains(name) && line.contains(device.path().to_str().unwrap()), "{line}");
        assert!(read(&file).unwrap() == before, "{name} was modified");
    }
}

/// Creates a device with btrfs.
fn btrfs(dir: &Path, name: &str) -> (LoopDevice, PathBuf) {
    let file = dir.join(name);
    let device = LoopDevice::new(&file, 256 * MIB + 512).unwrap();
    tools::succeed(&mut command!("mkfs.btrfs", "--quiet", device.path())).unwrap();
    (device, file)
}

#[test]
fn overwriting_a_device_needs_the_fingerprint_of_its_contents() {
    let dir = tempfile::tempdir().unwrap();
    let (one, file) = btrfs(dir.path(), "one");
    let (other, other_file) = btrfs(dir.path(), "other");
    // This signature is in the last sector, which is not part of a whole block.
    put(&file, 256 * MIB, b"EFI PART");
    let data = dir.path().join("data");
    let line = refused(&on(one.path(), &data));
    assert!(line.contains("btrfs") && line.contains("gpt"), "{line}");
    let overwrite = ["--overwrite", fingerprint(&line)];
    // Permission to overwrite one disk does not extend to another, which may have its name after a
    // reboot.
    let before = read(&other_file).unwrap();
    let line = refused(&on(other.path(), &data).with(overwrite));
    assert!(line.contains("btrfs") && fingerprint(&line) != overwrite[1], "{line}");
    assert!(read(&other_file).unwrap() == before, "the other device was modified");

    let options = on(one.path(), &data).with(overwrite);
    serve_once(&options, &["write -P 9 0 1M"]);
    assert_no_signature(one.path());
    let copy = &read(&file).unwrap()[64 * MIB as usize..][..4096];
    assert!(!copy.windows(8).any(|bytes| bytes == b"_BHRfS_M"), "a btrfs superblock copy survived");
    // The flag has no effect at later starts.
    serve_once(&options, &["read -P 9 0 1M"]);
}

#[test]
fn overwriting_a_partition_table_removes_its_partitions() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("device");
    // This is an MBR as `fdisk` writes it, with one Linux partition that starts at 1 MiB.
    std::fs::write(&file, b"").unwrap();
    put(&file, 446, &[0, 0, 0, 0, 0x83, 0, 0, 0, 0, 8, 0, 0, 0, 0x40, 0, 0]);
    put(&file, 510, &[0x55, 0xaa]);
    let device = LoopDevice::with(&file, BYTES, &["--partscan"]).unwrap();
    let name = device.path().file_name().unwrap().to_str().unwrap();
    let partition = Path::new("/sys/block").join(name).join(format!("{name}p1"));
    if !partition.exists() {
        // A kernel that cannot parse the table still accepts a partition from `addpart`.
        tools::succeed(&mut command!("addpart", device.path(), "1", "2048", "16384")).unwrap();
        assert!(partition.exists());
    }
    let data = dir.path().join("data");
    let line = refused(&on(device.path(), &data));
    assert!(line.contains("partition table (dos)"), "{line}");
    let options = on(device.path(), &data).with(["--overwrite", fingerprint(&line)]);
    let (mut daemon, _) = Daemon::start(&options).unwrap();
    assert!(!partition.exists(), "the kernel still lists the old partition");
    daemon.stop().unwrap();
    assert_no_signature(device.path());
}

#[test]
fn disk_add_overwrites_existing_contents_on_request() {
    let mut fixture = Fixture::start(["--size", "8MiB"]).unwrap();
    let file = fixture.path("device");
    let device = LoopDevice::new(&file, BYTES).unwrap();
    put(&file, 32768, b"JFS1");
    let path = device.path().to_str().unwrap();
    let output = fixture.holdfast(&["disk", "add", path]).unwrap();
    assert!(output.code == 1 && output.err.contains("jfs"), "{output:?}");
    let overwrite = fingerprint(&output.err).to_owned();
    for wrong in ["yes", path, "00000000-0000-0000-0000-000000000000"] {
        let output = fixture.holdfast(&["disk", "add", path, "--overwrite", wrong]).unwrap();
        assert_ne!(output.code, 0, "{output:?}");
    }
    fixture.holdfast(&["disk", "add", path, "--overwrite", &overwrite]).unwrap().exits(0, "");
    assert_no_signature(device.path());
    fixture.restart().unwrap();
    assert_eq!(fixture.status().unwrap()["disks"].as_array().unwrap().len(), 2);
    fixture.daemon.stop().unwrap();
}

#[test]
fn a_disk_of_another_cluster_is_overwritten_by_its_id() {
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), BYTES).unwrap();
    let (mut first, _) = Daemon::start(&on(device.path(), &dir.path().join("one"))).unwrap();
    first.stop().unwrap();
    let line = refused(&on(device.path(), &dir.path().join("two")));
    let (mut first, _) = Daemon::start(&on(device.path(), &dir.path().join("one"))).unwrap();
    first.stop().unwrap();
    let overwrite = ["--overwrite", fingerprint(&line)];
    let options = on(device.path(), &dir.path().join("three")).with(overwrite);
    let (mut third, _) = Daemon::start(&options).unwrap();
    third.stop().unwrap();
    refused(&on(device.path(), &dir.path().join("one")).with(overwrite));
}

#[test]
fn sectors_larger_than_a_block_are_refused_with_a_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let file = dir.path().join("device");
    let device = LoopDevice::with(&file, 512 * MIB, &["--sector-size", "8192"]).unwrap();
    let line = refused(&on(device.path(), &data));
    assert!(line.contains("8192 bytes") && line.contains("use another disk"), "{line}");
    // A file system on the device has the same minimum write size.
    let mut make = command!("mkfs.xfs", "-q", "-b", "size=8192", device.path());
    let mount = dir.path().join("mount");
    tools::succeed(&mut make).unwrap();
    let _mounted = Mounted::new(device.path(), &mount).unwrap();
    let line = refused(&on(&mount.join("disk"), &data));
    assert!(line.contains("8192 bytes") && line.contains("use another disk"), "{line}");
}

#[test]
fn devices_of_odd_sizes_and_sectors() {
    let dir = tempfile::tempdir().unwrap();
    let sizes = [("512", BYTES + 7 * 512), ("1024", BYTES + 3 * 1024), ("4096", BYTES + 4096)];
    for (sector, bytes) in sizes {
        let file = dir.path().join(sector);
        let device = LoopDevice::with(&file, bytes, &["--sector-size", sector]).unwrap();
        let options = on(device.path(), &dir.path().join(format!("data-{sector}")));
        for _ in 0..2 {
            serve_once(&options, &["write -P 5 0 8M", "read -P 5 0 8M"]);
        }
        assert_no_signature(device.path());
    }
    for bytes in [512, 4096, 5 * 512, MIB, 16 * MIB] {
        let file = dir.path().join(format!("small-{bytes}"));
        let device = LoopDevice::new(&file, bytes).unwrap();
        let line = refused(&on(device.path(), &dir.path().join("small")));
        assert!(
            line.contains(&format!("has {bytes} bytes")) && line.contains("at least"),
            "{line}"
        );
    }
}
