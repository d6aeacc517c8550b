//! Tests that client requests share one memory budget, and that small requests proceed when it is
//! exhausted.

use super::concurrent::{connect, stuck_client};
use super::{MIB, random_bytes};
use crate::support::qemu_io;
use holdfast_testkit::nbd::{Client, WRITE};
use holdfast_tests::fixture::Fixture;
use holdfast_tests::{command, tools};
use std::time::{Duration, Instant};

/// The number of connections that request large reads and never receive the replies.
const STUCK: usize = 24;
/// The configured memory budget.
const BOUND: u64 = 64 * MIB;
/// An allowance for memory outside the budget, such as log buffers and connection tables.
const OVERHEAD_BYTES: u64 = 128 * MIB;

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
fn clients_that_never_read_stay_within_the_memory_budget() {
    let fixture = Fixture::start(["--size", "128MiB", "--client-memory-mib", "64"]).unwrap();
    let data = fixture.path("image");
    std::fs::write(&data, random_bytes(32 * MIB as usize, 5)).unwrap();
    tools::succeed(&mut command!("nbdcopy", &data, fixture.unix())).unwrap();
    let (mut half, bytes) = half_a_write(&fixture);
    let before = resident_bytes(&fixture);
    let stuck: Vec<Client> = (0..STUCK).map(|_| stuck_client(&fixture)).collect();
    // Other clients' small requests proceed although the stuck clients hold the budget.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        qemu_io(fixture.tcp(), &["write -P 9 127M 64k", "read -P 9 127M 64k"]);
    }
    let grown = resident_bytes(&fixture).saturating_sub(before);
    println!("{STUCK} clients that take nothing: {} MiB", grown >> 20);
    assert!(grown < BOUND + OVERHEAD_BYTES, "{grown} bytes");
    // A partly received write already has its memory, so it can complete.
    half.set_timeouts(Some(Duration::from_secs(20)), None);
    half.send(&bytes[bytes.len() / 2..]);
    assert_eq!(half.any_reply().1.error, 0);
    // A large request waits only until the stuck clients release their memory.
    let mut large =
        command!("qemu-io", "-f", "raw", "-c", "read 0 32M", fixture.tcp()).spawn().unwrap();
    std::thread::sleep(Duration::from_millis(300));
    drop(stuck);
    assert!(large.wait().unwrap().success());
}
