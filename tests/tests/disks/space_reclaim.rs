//! Discarded blocks and deleted volumes return their space to the file system or the raw device.

use holdfast_testkit::Wait;
use holdfast_tests::daemon::{Daemon, Options};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::loop_device::LoopDevice;
use holdfast_tests::{command, tools};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

const MIB: u64 = 1 << 20;
/// The data that is written and kept.
const KEPT_MIB: u64 = 64;
/// The data that is written and then discarded.
const FREED_MIB: u64 = 640;
/// The space that may stay allocated as the node's reserve for checkpoints.
const SLACK_MIB: u64 = 48;
/// A raw device has all its slots from the start. This much of the freed space is not discarded.
const READY_MIB: u64 = 192;
/// The timeout for space to be returned, which allows for a busy machine.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(90);

/// Returns a file's allocated size in MiB.
fn allocated_mib(file: &Path) -> u64 {
    std::fs::metadata(file).unwrap().blocks() * 512 / MIB
}

fn shrinks_to(file: &Path, mib: u64) {
    let message = || format!("{} takes {} MiB, not {mib}", file.display(), allocated_mib(file));
    Wait::new(RECLAIM_TIMEOUT, 100).until_or(|| allocated_mib(file) <= mib, message);
}

/// Runs the `qemu-io` command `what` over the range `mib`, piece by piece.
fn run_on_range(uri: &str, what: &str, mib: std::ops::Range<u64>) {
    const PIECE_MIB: u64 = 32;
    let mut qemu_io = command!("qemu-io", "-f", "raw", "--discard=unmap");
    for at in mib.step_by(PIECE_MIB as usize) {
        qemu_io.arg("-c").arg(format!("{what} {at}M {PIECE_MIB}M"));
    }
    let output = tools::succeed(qemu_io.arg(uri)).unwrap();
    assert!(!output.contains("failed"), "{what}: {output}");
}

fn write_all(uri: &str) {
    run_on_range(uri, "write -P 17", 0..KEPT_MIB);
    run_on_range(uri, "write -P 34", KEPT_MIB..KEPT_MIB + FREED_MIB);
}

fn check(uri: &str) {
    run_on_range(uri, "read -P 17", 0..KEPT_MIB);
    run_on_range(uri, "read -P 0", KEPT_MIB..KEPT_MIB + FREED_MIB);
}

#[test]
fn discarded_space_returns_to_the_file_system() {
    let mut fixture = Fixture::start(["--size", "1GiB"]).unwrap();
    let data = fixture.data_dir().join("disk/data");
    let before = allocated_mib(&data);
    write_all(fixture.unix());
    assert!(allocated_mib(&data) >= KEPT_MIB + FREED_MIB);
    // Each discard is smaller than a slot, so only several together free any space.
    let mut fio = command!("fio", "--name=trim", "--ioengine=nbd", "--rw=trim", "--bs=16k");
    fio.args(["--iodepth=16", "--output-format=terse"]);
    fio.args([format!("--offset={KEPT_MIB}m"), format!("--size={FREED_MIB}m")]);
    tools::succeed(fio.arg(format!("--uri={}", fixture.unix()))).unwrap();
    shrinks_to(&data, before + KEPT_MIB + SLACK_MIB);
    check(fixture.unix());
    // After a restart, the holes remain, and the same amount can be written again.
    fixture.daemon.kill().unwrap();
    fixture.start_again().unwrap();
    check(fixture.unix());
    assert!(allocated_mib(&data) <= before + KEPT_MIB + SLACK_MIB);
    write_all(fixture.unix());
    run_on_range(fixture.unix(), "read -P 34", KEPT_MIB..KEPT_MIB + FREED_MIB);
    run_on_range(fixture.unix(), "discard", KEPT_MIB..KEPT_MIB + FREED_MIB);
    shrinks_to(&data, before + KEPT_MIB + SLACK_MIB);
    check(fixture.unix());
    fixture.daemon.stop().unwrap();
    fixture.run("replica inspect --deep");
}

#[test]
fn a_deleted_volume_returns_its_space_to_the_file_system() {
    let mut fixture = Fixture::start(["--size", "64MiB"]).unwrap();
    let data = fixture.data_dir().join("disk/data");
    run_on_range(fixture.unix(), "write -P 17", 0..KEPT_MIB);
    let before = allocated_mib(&data);
    fixture.run("volume create gone --size 1GiB");
    fixture.run("volume attach gone");
    let socket = fixture.data_dir().join("nbd.sock");
    write_all(&format!("nbd+unix:///gone?socket={}", socket.display()));
    assert!(allocated_mib(&data) >= KEPT_MIB + FREED_MIB);
    fixture.run("volume detach gone");
    fixture.run("volume delete gone");
    // Wherever the kill interrupts the reclamation, the next start resumes it.
    fixture.daemon.kill().unwrap();
    fixture.start_again().unwrap();
    shrinks_to(&data, before + SLACK_MIB);
    run_on_range(fixture.unix(), "read -P 17", 0..KEPT_MIB);
    fixture.daemon.stop().unwrap();
    fixture.run("replica inspect --deep");
}

#[test]
fn discards_reach_a_raw_device() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("device");
    let device = LoopDevice::new(&file, 1 << 30).unwrap();
    let options = Options::new(dir.path().join("data")).with_small_log();
    let options = options.with(["--size", "1GiB", "--disk"]).with([device.path()]);
    let (mut daemon, serving) = Daemon::start(&options).unwrap();
    write_all(&serving.unix);
    assert!(allocated_mib(&file) >= KEPT_MIB + FREED_MIB);
    run_on_range(&serving.unix, "discard", KEPT_MIB..KEPT_MIB + FREED_MIB);
    shrinks_to(&file, KEPT_MIB + READY_MIB + SLACK_MIB);
    check(&serving.unix);
    daemon.stop().unwrap();
    let (mut daemon, serving) = Daemon::start(&options).unwrap();
    check(&serving.unix);
    daemon.stop().unwrap();
}
