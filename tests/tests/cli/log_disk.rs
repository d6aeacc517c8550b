//! The write-ahead log on a disk of its own: here, another directory.

use holdfast_testkit::Wait;
use holdfast_tests::{command, daemon::Options, fixture::Fixture, tools};
use std::{path::Path, time::Duration};

const LOG: [&str; 4] = ["--wal-segment-mib", "1", "--wal-segments", "4"];

fn io(fixture: &Fixture, commands: &[&str]) {
    let mut qemu_io = command!("qemu-io", "-f", "raw");
    for command in commands {
        qemu_io.args(["-c", command]);
    }
    let said = tools::succeed(qemu_io.arg(fixture.unix())).unwrap();
    assert!(!said.contains("verification failed"), "{said}");
}

/// Waits until the log has moved.
fn moves(fixture: &Fixture) {
    Wait::new(Duration::from_secs(60), 100).until("the log to move", || {
        !fixture.status().unwrap()["disks"][0]["backend"].to_string().contains("new log")
    });
}

fn options(data_dir: &Path, flag: &str, log_disk: &Path) -> Options {
    Options::new(data_dir).with(LOG).with([flag.as_ref(), log_disk.as_os_str()])
}

#[test]
fn a_log_moves_to_a_faster_disk_and_back() {
    let log_disk = tempfile::tempdir().unwrap();
    let at = log_disk.path();
    let mut fixture = Fixture::start_as(|data_dir| options(&data_dir, "--wal-disk", at)).unwrap();
    io(&fixture, &["write -P 0x11 0 1M"]);
    moves(&fixture);
    assert_eq!(at.read_dir().unwrap().count(), 1, "one disk, one log");
    io(&fixture, &["write -P 0x22 64k 8k"]);
    let shown = |fixture: &Fixture| fixture.holdfast(&["disk", "list"]).unwrap().out;
    assert!(shown(&fixture).contains("log on another disk"));
    fixture.daemon.kill().unwrap();
    let written = ["read -P 0x11 0 64k", "read -P 0x22 64k 8k", "read -P 0x11 72k 952k"];

    // Without its log, the disk lacks the most recently acknowledged writes.
    let mut without = Options::new(fixture.data_dir()).with(LOG).command().unwrap();
    let refused = tools::run(&mut without).unwrap();
    assert!(refused.code != 0 && refused.err.contains("--wal-disk"), "{refused:?}");

    fixture.start_again().unwrap();
    io(&fixture, &written);
    fixture.daemon.kill().unwrap();
    fixture.options = options(fixture.data_dir(), "--wal-disk-leave", at);
    fixture.start_again().unwrap();
    moves(&fixture);
    assert!(!shown(&fixture).contains("log on another disk"));
    io(&fixture, &written);
    fixture.daemon.kill().unwrap();
    fixture.options = Options::new(fixture.data_dir()).with(LOG);
    fixture.start_again().unwrap();
    io(&fixture, &written);
}
