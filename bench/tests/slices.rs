//! Tests that time-sliced servers finish their jobs and are resumed afterwards, at any speed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Command;

#[test]
fn every_server_has_a_rate_and_the_others_a_ratio() {
    has_rates("floor,holdfast-x3");
}

#[test]
fn the_floor_serves_behind_a_bridge() {
    has_rates("floor,floor-bridge");
}

#[test]
fn two_peers_may_share_their_nodes() {
    has_rates("nbd-bridge,iscsi-bridge");
}

fn has_rates(peers: &str) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut bench = Command::new(env!("CARGO_BIN_EXE_holdfast-bench"));
    bench.args(["ratios", "--seconds", "0.5", "--rounds", "1", "--area", "64MiB"]);
    // The second job checks that the first one has resumed the servers.
    bench.args(["--jobs", "4k-randwrite-qd32,1m-read", "--peers", peers]);
    bench.arg("--dir").arg(dir.path()).args(["--", "--wal-segment-mib", "2"]);
    let said = bench.output().unwrap();
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));

    let table = String::from_utf8(said.stdout).unwrap();
    for title in ["4k random write QD32", "1M read QD8"] {
        let row = table.lines().find_map(|line| line.strip_prefix(title)).expect(&table);
        let numbers = row.split_whitespace().map(|cell| cell.replace([',', '(', ')'], ""));
        let numbers: Vec<f64> = numbers.filter_map(|cell| cell.parse().ok()).collect();
        let [floor, ours, ratio, _, _] = numbers[..] else { panic!("{table}") };
        // All three are rounded.
        assert!((ours / floor - ratio).abs() <= 0.01 + (1.0 + ratio) / floor, "{table}");
    }
}
