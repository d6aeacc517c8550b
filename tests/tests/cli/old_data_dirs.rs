//! Data directories that the program of commit c0634a7 wrote, one stopped and one killed.
//!
//! Made with `holdfast --nodes 1 --size 8MiB --capacity 16MiB --wal-segment-mib 1 --wal-segments 4` and the
//! writes below, by `qemu-io`.

use holdfast_tests::{command, daemon::Options, fixture::Fixture, tools};
use std::{path::Path, thread::sleep, time::Duration};

const LOG: [&str; 4] = ["--wal-segment-mib", "1", "--wal-segments", "4"];
/// Reads that check the patterns that both directories hold.
const BOTH: [&str; 6] = [
    "read -P 0x33 4k 4k",
    "read -P 0x11 16k 496k",
    "read -P 0 512k 128k",
    "read -P 0x11 640k 384k",
    "read -P 0x22 1M 64k",
    "read -P 0x44 8000k 12k",
];
/// Reads that check the last writes before the kill.
const KILLED: [&str; 2] = ["read -P 0x77 12k 4k", "read -P 0x66 2M 256k"];

fn holds(fixture: &Fixture, patterns: &[&str]) {
    let mut qemu_io = command!("qemu-io", "-f", "raw");
    for pattern in patterns {
        qemu_io.args(["-c", pattern]);
    }
    let said = tools::succeed(qemu_io.arg(fixture.unix())).unwrap();
    assert!(!said.contains("verification failed"), "{said}");
}

/// Opens the data, lets the log migrate to the new format, and opens the data again.
fn is_carried_over(name: &str, patterns: &[&str]) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(name);
    let mut fixture = Fixture::start_as(|data_dir| {
        let into = data_dir.parent().unwrap();
        tools::succeed(&mut command!("tar", "-xzf", &archive, "-C", into)).unwrap();
        Options::new(data_dir).with(LOG)
    })
    .unwrap();
    holds(&fixture, patterns);
    let wal2 = fixture.data_dir().join("disk/wal2");
    let is_moving = |fixture: &Fixture| {
        fixture.status().unwrap()["disks"][0]["backend"].to_string().contains("new log")
    };
    assert!(is_moving(&fixture) || wal2.exists());
    while is_moving(&fixture) {
        sleep(Duration::from_millis(100));
    }
    holds(&fixture, patterns);
    fixture.daemon.kill().unwrap();
    fixture.start_again().unwrap();
    holds(&fixture, patterns);
    fixture.daemon.stop().unwrap();
    let said = fixture.holdfast(&["replica", "inspect", "--deep"]).unwrap();
    assert_eq!(said.code, 0, "{said:?}");
}

#[test]
fn data_of_the_first_release_is_readable_after_a_stop() {
    is_carried_over("c0634a7-stopped.tar.gz", &BOTH);
}

#[test]
fn data_of_the_first_release_is_readable_after_a_kill() {
    is_carried_over("c0634a7-killed.tar.gz", &[&BOTH[..], &KILLED].concat());
}
