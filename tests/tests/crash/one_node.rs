//! One node killed at random instants under the verifying client.
//!
//! `--fault withhold` keeps unflushed writes in the process's memory, so that a kill loses them as
//! a power cut would.

use crate::support::in_scratch;
use holdfast_tests::daemon::{DaemonServer, Options};
use holdfast_tests::loop_device::LoopDevice;
use holdfast_tests::verify::{self, Load, Plan, Report};
use std::path::Path;
use std::time::Duration;

/// The minimum average number of operations per round for a meaningful test.
const OPERATIONS_PER_ROUND: u64 = 50;
/// Short leases speed up restarts, because a node waits for its earlier grants to expire.
const SHORT_LEASES: [&str; 2] = ["--lease-ms", "100"];
const VOLUME: [&str; 2] = ["--size", "64MiB"];

fn survive(name: &str, dir: &Path, options: Options, rounds: u64, seed: u64) -> Report {
    let plan = Plan {
        rounds,
        operations_min: rounds * OPERATIONS_PER_ROUND,
        load: Load { seed, ..Load::default() },
        round_max: Duration::from_millis(350),
        progress_every: 10,
    };
    let mut server = DaemonServer::new(options);
    let outcome = verify::run_blocking(&mut server, plan).map_err(|error| error.to_string());
    let outcome = outcome.and_then(|report| {
        println!("{name}: {report}");
        report.verdict(plan.operations_min).map(|()| report)
    });
    outcome.unwrap_or_else(|message| {
        let log = server.log();
        panic!("{name}: {message}\nlog of the last process:\n{log}\nin {}", dir.display())
    })
}

fn rounds_on(name: &str, rounds: u64, seed: u64, args: &[&str]) -> Report {
    in_scratch(|dir| {
        let options = Options::new(dir.join("data")).with_small_log().with(SHORT_LEASES);
        let options = options.with(VOLUME).with(args);
        survive(name, dir, options, rounds, seed)
    })
}

#[test]
fn power_cuts_lose_nothing() {
    let report = rounds_on("withhold", 20, 1, &["--fault", "withhold"]);
    assert!(report.crashes >= 12, "{report}");
    assert!(report.unanswered > 20, "too few operations were interrupted: {report}");
}

#[test]
fn kills_lose_nothing_on_io_uring() {
    let report = rounds_on("uring", 20, 2, &["--backend", "uring"]);
    assert!(report.crashes >= 12, "{report}");
}

#[test]
fn kills_lose_nothing_on_io_uring_without_registered_buffers() {
    rounds_on("uring-unregistered", 12, 3, &["--backend", "uring-unregistered"]);
}

#[test]
fn kills_lose_nothing_on_threads() {
    rounds_on("threads", 12, 4, &["--backend", "threads"]);
}

#[test]
fn kills_lose_nothing_with_blocks_of_4096() {
    rounds_on("4096", 12, 5, &["--block-size", "4096", "--fault", "withhold"]);
}

#[test]
fn kills_lose_nothing_on_a_raw_device() {
    in_scratch(|dir| {
        let device = LoopDevice::new(&dir.join("device"), 512 << 20).unwrap();
        let options = Options::new(dir.join("data"))
            .with_small_log()
            .with(SHORT_LEASES)
            .with(VOLUME)
            .with(["--disk".as_ref(), device.path().as_os_str()]);
        survive("raw device", dir, options, 12, 6);
    });
}
