//! What backups, restores and continuous protection cost, beside `rclone` and beside no protection.

mod rows;
mod session;

use crate::heal::summary;
use crate::postgres::Database;
use crate::rig::Rig;
use clap::{Args, ValueEnum, value_parser};
use holdfast_tests::Result;
use session::Session;
use std::path::Path;
use std::time::Duration;

/// A measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// Full and incremental backups and restores, beside rclone on the same SeaweedFS server
    Rates,
    /// Requests, memory and the time to the first read, for a small and a huge volume
    Sizes,
    /// pgbench with and without protection; needs root and PostgreSQL
    Protection,
}

/// What to measure.
#[derive(Clone, Debug, Args)]
pub struct BackupOptions {
    /// Only these rows
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Rounds; figures are their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Random data in the volume, in MiB. The disk needs 11 times as much
    #[arg(long, default_value_t = 2048, value_parser = value_parser!(u64).range(64..=1 << 20))]
    volume_mib: u64,
    /// Seconds of each pgbench run
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// pgbench's scale factor; each unit is about 15 MiB
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    pgbench_scale: u32,
    /// Further arguments for every node, after `--`
    #[arg(last = true)]
    holdfast_args: Vec<String>,
}

/// Measures the rows with all data in `dir`, and passes each row's report to `print`.
///
/// # Errors
/// A server does not start, or a command or a load fails.
pub fn run(dir: &Path, options: &BackupOptions, print: &mut dyn FnMut(String)) -> Result<()> {
    let length = Duration::from_secs(options.seconds.into());
    let rig =
        Rig::start(&dir.join("nodes"), 0, options.volume_mib, length, &options.holdfast_args)?;
    let session = Session::new(&rig, dir)?;
    let is_wanted = |row: &&Row| options.rows.is_empty() || options.rows.contains(row);
    for &row in Row::value_variants().iter().filter(is_wanted) {
        let rounds = 0..options.rounds;
        let (title, rounds): (_, Result<Vec<_>>) = match row {
            Row::Rates => (
                "rates (targets: at least 0.7 of rclone; an incremental at most 0.05 of the full time)",
                rounds.map(|round| rows::rates(&session, round)).collect(),
            ),
            Row::Sizes => (
                "sizes (targets: at most 100 requests for each GiB; first read within 5 s; flat memory)",
                rounds.map(|_| rows::sizes(&session)).collect(),
            ),
            Row::Protection => {
                let database = Database::start(&rig, options.pgbench_scale)?;
                let rounds = rounds.map(|round| rows::protection(&session, &database, round));
                ("protection (targets: at least 0.85; a lag of at most 10 s)", rounds.collect())
            }
        };
        print(format!("{title}\n{}", summary(&rounds?)));
    }
    Ok(())
}
