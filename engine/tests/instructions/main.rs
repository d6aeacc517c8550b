//! Counts the instructions per request under callgrind, and fails if a count exceeds its entry in
//! `baseline.txt` by a tenth. `tests/instructions --write` rewrites that file.
//!
//! The test starts its own executable under callgrind to run [`load`]. The load has no thread,
//! socket or real clock, so the machine's speed does not affect the counts.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod callgrind;
mod cluster;
mod node;

use cluster::{Cluster, Role};
use holdfast_frontend::nbd::proto::command::{READ, WRITE};
use holdfast_types::{BLOCK_BYTES, block_crc};
use std::{env, fmt::Write as _, fs, hint::black_box};

const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/instructions/baseline.txt");
/// If this variable is set, the test rewrites the baseline instead of checking it.
const WRITE_BASELINE_ENV: &str = "HOLDFAST_WRITE_BASELINE";
const GROWTH_MAX: f64 = 1.1;
/// A count that falls below this fraction more likely means that callgrind no longer sees the work.
const FRACTION_MIN: f64 = 0.3;
/// Labels the counts of an incremental build. It inlines less across crates, so they are higher.
const INCREMENTAL: &str = "incremental-build";
/// The 4 KiB requests in each row.
const REQUESTS: usize = 512;

/// The work that a row counts.
#[derive(Clone, Copy)]
enum Work {
    Write {
        depth: usize,
    },
    /// The apply pass and checkpoint that follow the writes.
    Apply,
    Read {
        depth: usize,
    },
    /// Reads through an engine whose node has no replica.
    RemoteRead {
        depth: usize,
    },
}

const ROWS: [(&str, Work, Role); 9] = [
    ("write-qd1-engine", Work::Write { depth: 1 }, Role::Engine),
    ("write-qd1-follower", Work::Write { depth: 1 }, Role::Follower),
    ("write-qd32-engine", Work::Write { depth: 32 }, Role::Engine),
    ("write-qd32-follower", Work::Write { depth: 32 }, Role::Follower),
    ("apply-follower", Work::Apply, Role::Follower),
    ("read-qd1-engine", Work::Read { depth: 1 }, Role::Engine),
    ("read-qd32-engine", Work::Read { depth: 32 }, Role::Engine),
    ("remote-read-qd32-engine", Work::RemoteRead { depth: 32 }, Role::Engine),
    ("remote-read-qd32-follower", Work::RemoteRead { depth: 32 }, Role::Follower),
];

#[test]
#[ignore = "the gate runs it under callgrind"]
fn load() {
    // The first profile gives the unit in which the others count checksums.
    callgrind::counted_region(&mut || _ = black_box(block_crc(black_box(&[0; BLOCK_BYTES]))));
    callgrind::end_of_row();
    let [mut local, mut remote] = [true, false].map(|engine_has_replica| {
        // The first writes map the slots and grow the queues.
        let mut cluster = Cluster::new(engine_has_replica);
        cluster.run(WRITE, 32, None);
        cluster.apply(None);
        cluster
    });
    for (_, work, role) in ROWS {
        let counted = Some(role);
        match work {
            Work::Write { depth } => {
                local.run(WRITE, depth, counted);
                local.apply(None);
            }
            Work::Apply => {
                local.run(WRITE, 32, None);
                local.apply(counted);
            }
            Work::Read { depth } => local.run(READ, depth, counted),
            Work::RemoteRead { depth } => remote.run(READ, depth, counted),
        }
        callgrind::end_of_row();
    }
}

#[test]
#[cfg_attr(
    any(debug_assertions, not(target_arch = "x86_64")),
    ignore = "the baseline describes an optimised x86-64 build"
)]
fn no_request_costs_a_tenth_more_than_its_baseline() {
    let counts = callgrind::run("load", 1 + ROWS.len());
    let per_checksum = counts[0].in_block_crc as f64;
    assert!(per_checksum > 0.0, "callgrind did not see block_crc");
    let is_incremental = option_env!("CARGO_INCREMENTAL") == Some("1");
    let build = if is_incremental { INCREMENTAL } else { "default-build" };
    let mut table = format!("{build:<28}{:>14}{:>12}\n", "instructions", "checksums");
    for ((name, ..), counts) in ROWS.iter().zip(&counts[1..]) {
        let instructions = counts.instructions as f64 / REQUESTS as f64;
        let checksums = counts.in_block_crc as f64 / per_checksum / REQUESTS as f64;
        writeln!(table, "{name:<28}{instructions:>14.0}{checksums:>12.2}").unwrap();
    }
    println!("{table}");
    if env::var_os(WRITE_BASELINE_ENV).is_some() {
        return fs::write(BASELINE, table).unwrap();
    }
    let faults = compare(&table, &fs::read_to_string(BASELINE).unwrap());
    assert!(
        faults.is_empty(),
        "{}\nIf the change is intended, run `tests/instructions --write` and commit the baseline.",
        faults.join("\n")
    );
}

/// Describes each figure of `table` that is too far from the baseline.
fn compare(table: &str, baseline: &str) -> Vec<String> {
    let [table, baseline] = [table, baseline].map(|text| {
        text.lines().map(|line| line.split_whitespace().collect()).collect::<Vec<Vec<_>>>()
    });
    // An incremental build would exceed the instructions of a default build's baseline.
    let first_column =
        if table[0][0] == INCREMENTAL && baseline[0][0] != INCREMENTAL { 2 } else { 1 };
    let mut faults = Vec::new();
    for row in &table[1..] {
        let Some(old_row) = baseline.iter().find(|old_row| old_row.first() == row.first()) else {
            faults.push(format!("{}: the baseline has no such row", row[0]));
            continue;
        };
        for column in first_column..row.len() {
            let [new, old] = [row, old_row].map(|row| row[column].parse::<f64>().unwrap());
            if new > old * GROWTH_MAX || new < old * FRACTION_MIN {
                let (name, unit) = (row[0], table[0][column]);
                faults.push(format!("{name}: {new} {unit} per request, and {old} in the baseline"));
            }
        }
    }
    faults
}
