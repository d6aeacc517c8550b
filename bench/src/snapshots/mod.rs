//! What snapshots and clones cost. Each row compares a side with snapshots and a side without.
//! The sides take turns to go first, and a ratio is the median of the rounds' ratios.

mod pgbench;
mod rows;

use crate::heal::{Round, summary};
use crate::postgres::Database;
use crate::rig::Rig;
use clap::{Args, ValueEnum, value_parser};
use holdfast_tests::Result;
use std::path::Path;
use std::time::Duration;

/// A measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// Creating snapshots under 4k random writes at depth 32
    Create,
    /// 4k random writes just after a snapshot
    FirstWrites,
    /// A client's latency while snapshots are deleted
    Delete,
    /// Cloning a snapshot
    Clone,
    /// pgbench with regular snapshots, of which ten are kept; needs root and PostgreSQL
    Pgbench,
    /// 4k random reads with many snapshots
    Reads,
    /// A node's restart time and memory with many snapshots
    Restart,
    /// 4k random writes to slots that many snapshots no longer share
    UnsharedWrites,
}

/// What to measure.
#[derive(Clone, Debug, Args)]
pub struct SnapshotOptions {
    /// Only these rows
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Rounds; figures are their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds of each fio job
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Size of the volume in MiB, all of which is written first. The disk needs 20 times as much
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(16..=1 << 20))]
    volume_mib: u64,
    /// Snapshots in the rows reads, restart and unshared-writes
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=1024))]
    snapshots: u32,
    /// Snapshots in the row delete
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=1024))]
    deletions: u32,
    /// Seconds between snapshots under pgbench. The target is set for 60
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=3600))]
    pgbench_every: u32,
    /// The length of each pgbench run, in those intervals
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..=1000))]
    pgbench_intervals: u32,
    /// pgbench's scale factor; each unit is about 15 MiB
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    pgbench_scale: u32,
    /// Further arguments for every node, after `--`. The default log has 256 MiB, so that a job
    /// of a few seconds includes apply passes
    #[arg(last = true)]
    holdfast_args: Vec<String>,
}

impl Row {
    fn title(self, options: &SnapshotOptions) -> String {
        let SnapshotOptions { snapshots, deletions, pgbench_every, .. } = options;
        match self {
            Self::Create => "create under 4k writes at depth 32 (target: under 50 ms; longest request at most 1.5)".to_owned(),
            Self::FirstWrites => "4k random writes just after a snapshot (target: at least 0.5)".to_owned(),
            Self::Delete => format!("deleting {deletions} snapshots under load (target: p99 at most 2)"),
            Self::Clone => "clone of a snapshot (target: under 1 s)".to_owned(),
            Self::Pgbench => format!("pgbench with a snapshot every {pgbench_every} s, keeping ten (target at 60 s: at least 0.85)"),
            Self::Reads => format!("4k random reads with {snapshots} snapshots (target: at least 0.95)"),
            Self::Restart => format!("restart and memory with {snapshots} snapshots (target: at most 1.5)"),
            Self::UnsharedWrites => "4k random writes to unshared slots (target: at least 0.95)".to_owned(),
        }
    }
}

/// Measures the rows with the nodes' data in `dir`, and passes each row's report to `print`.
///
/// # Errors
/// The cluster does not start, or a command or a load fails.
pub fn run(dir: &Path, options: &SnapshotOptions, print: &mut dyn FnMut(String)) -> Result<()> {
    let length = Duration::from_secs(options.seconds.into());
    let start = |name: &str, first_address: usize| {
        Rig::start(
            &dir.join(name),
            first_address,
            options.volume_mib,
            length,
            &options.holdfast_args,
        )
    };
    let plain = start("plain", 0)?;
    // A second cluster has the many snapshots, so that the two sides can take turns.
    let mut many = None;
    let is_wanted = |row: &&Row| options.rows.is_empty() || options.rows.contains(row);
    for &row in Row::value_variants().iter().filter(is_wanted) {
        let needs_many = matches!(row, Row::Reads | Row::Restart | Row::UnsharedWrites);
        if needs_many && many.is_none() {
            let rig = start("many", plain.cluster.len())?;
            rows::accumulate(&plain, &rig, options.snapshots)?;
            many = Some(rig);
        }
        let sides = [&plain, many.as_ref().unwrap_or(&plain)];
        let rounds = match row {
            Row::Create => rounds(options, |round| rows::create(&plain, round)),
            Row::FirstWrites => rounds(options, |round| rows::first_writes(&plain, round)),
            Row::Delete => rounds(options, |round| rows::delete(&plain, options.deletions, round)),
            Row::Clone => rounds(options, |_| rows::clone(&plain)),
            Row::Pgbench => {
                let database = Database::start(&plain, options.pgbench_scale)?;
                let rounds =
                    rounds(options, |round| pgbench::round(&plain, &database, options, round))?;
                database.remove().map(|()| rounds)
            }
            Row::Reads => rounds(options, |round| rows::reads(sides, round)),
            Row::Restart => rounds(options, |round| rows::restart(sides, round)),
            Row::UnsharedWrites => {
                sides.iter().try_for_each(|rig| rig.fill())?;
                rounds(options, |round| rows::unshared_writes(sides, round))
            }
        }?;
        print(format!("{}\n{}", row.title(options), summary(&rounds)));
    }
    Ok(())
}

fn rounds(
    options: &SnapshotOptions,
    round: impl FnMut(u32) -> Result<Round>,
) -> Result<Vec<Round>> {
    (0..options.rounds).map(round).collect()
}
