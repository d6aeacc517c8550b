//! PostgreSQL with and without regular snapshots.

use super::SnapshotOptions;
use crate::heal::Round;
use crate::postgres::Database;
use crate::rig::{Rig, both};
use holdfast_tests::Result;
use std::collections::VecDeque;
use std::thread::sleep;
use std::time::{Duration, Instant};

const KEEP: usize = 10;
/// Before each run, pgbench warms up for this long, and the ten snapshots to keep are taken.
const WARM_UP: Duration = Duration::from_secs(2);

/// Runs pgbench, and returns its transactions per second. With `kept`, a snapshot is taken at the start
/// of each interval, and the oldest one beyond [`KEEP`] is deleted.
fn run(
    rig: &Rig,
    database: &Database<'_>,
    every: Duration,
    intervals: u32,
    kept: Option<&mut VecDeque<String>>,
) -> Result<f64> {
    database.pgbench(every * intervals, || {
        let (began, Some(kept)) = (Instant::now(), kept) else { return Ok(()) };
        (0..intervals).try_for_each(|interval| {
            sleep((every * interval).saturating_sub(began.elapsed()));
            kept.push_back(rig.snapshot(&database.volume)?);
            let mut expired = kept.drain(..kept.len().saturating_sub(KEEP));
            expired.try_for_each(|id| rig.call(rig.api.delete_snapshot(&id)))
        })
    })
}

pub(super) fn round(
    rig: &Rig,
    database: &Database<'_>,
    options: &SnapshotOptions,
    round: u32,
) -> Result<Round> {
    let every = Duration::from_secs(options.pgbench_every.into());
    let [without, with] = both(round, |with_snapshots| {
        let mut kept = with_snapshots.then(VecDeque::new);
        run(rig, database, WARM_UP / KEEP as u32, KEEP as u32, kept.as_mut())?;
        database.checkpoint()?;
        let tps = run(rig, database, every, options.pgbench_intervals, kept.as_mut())?;
        rig.delete_snapshots().map(|()| tps)
    })?;
    Ok(vec![
        ("transactions/s without", without),
        ("transactions/s with", with),
        ("ratio", with / without),
    ])
}
