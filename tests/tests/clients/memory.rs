//! What clients' requests may hold is bounded for the whole process, and who holds it keeps others
//! from nothing small.

use crate::concurrent::{connect, stuck_client};
use crate::{MIB, random_bytes};
use holdfast_testkit::nbd::{Client, WRITE};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use std::time::{Duration, Instant};

/// Connections that ask for much and take nothing.
const STUCK: usize = 24;
/// What the bound is set to.
const BOUND: u64 = 64 * MIB;
/// What else may grow meanwhile: buffers for the log, tables of connections.
const BESIDE: u64 = 128 * MIB;

fn resident_bytes(fixture: &Fixture) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", fixture.daemon.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

/// Begins a write of 16 MiB and stops half way.
fn half_a_write(fixture: &Fixture) -> (Client, Vec<u8>) {
    let mut client = connect(fixture).open_by_export_name();
    let bytes = random_bytes(16 * MIB as usize, 3);
    client.begin(WRITE, 0, 64 * MIB, 16 * MIB);
    client.send(&bytes[..bytes.len() / 2]);
    (client, bytes)
}

#[test]
fn clients_that_take_nothing_hold_no_more_than_the_bound() {
    let fixture = Fixture::start(["--size", "128MiB", "--client-memory-mib", "64"]).unwrap();
    let data = fixture.path("image");
    std::fs::write(&data, random_bytes(32 * MIB as usize, 5)).unwrap();
    tools::succeed(&mut command!("nbdcopy", &data, fixture.unix())).unwrap();
    let (mut half, bytes) = half_a_write(&fixture);
    let before = resident_bytes(&fixture);
    let stuck: Vec<Client> = (0..STUCK).map(|_| stuck_client(&fixture)).collect();
    // Small requests of others go on, whatever these hold.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        let small = ["-c", "write -P 9 127M 64k", "-c", "read -P 9 127M 64k"];
        tools::succeed(command!("qemu-io", "-f", "raw").args(small).arg(fixture.tcp())).unwrap();
    }
    let grown = resident_bytes(&fixture).saturating_sub(before);
    println!("{STUCK} clients that take nothing: {} MiB", grown >> 20);
    assert!(grown < BOUND + BESIDE, "{grown} bytes");
    // A write that has begun has its memory.
    half.set_timeouts(Some(Duration::from_secs(20)), None);
    half.send(&bytes[bytes.len() / 2..]);
    assert_eq!(half.any_reply().1.error, 0);
    // A large request waits for those that hold too much, and no longer.
    let mut large =
        command!("qemu-io", "-f", "raw", "-c", "read 0 32M", fixture.tcp()).spawn().unwrap();
    std::thread::sleep(Duration::from_millis(300));
    drop(stuck);
    assert!(large.wait().unwrap().success());
}
