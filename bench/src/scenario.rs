//! The benchmark scenarios. A scenario starts its servers in an empty directory, runs its rounds,
//! and records their figures in a table.

mod backups;
mod compare;
mod device;
mod fast;
mod heal;
mod machine;
mod network;
mod passes;
mod qos;
mod ratios;
mod scale;
mod shards;
mod sick;
mod snapshots;
mod stripes;
mod sustain;

use crate::options::Options;
use crate::report::Table;
use holdfast_tests::Result;
use std::path::Path;
use std::time::Instant;

pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    /// The fields of [`Options`] that apply, as `FIELD` or `FIELD=DEFAULT`.
    pub(crate) options: &'static str,
    pub(crate) run: fn(&Options, &Path, &mut Table) -> Result<()>,
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    sustain::SCENARIO,
    compare::SCENARIO,
    ratios::SCENARIO,
    device::SCENARIO,
    network::SCENARIO,
    qos::SCENARIO,
    snapshots::SCENARIO,
    heal::SCENARIO,
    sick::SCENARIO,
    backups::SCENARIO,
    scale::SCENARIO,
    shards::SCENARIO,
    stripes::SCENARIO,
    machine::SCENARIO,
    fast::SCENARIO,
];

/// Returns the results of the baseline and of the measured side, which goes first in odd rounds.
fn both<T>(round: u32, mut measure: impl FnMut(bool) -> Result<T>) -> Result<[T; 2]> {
    let is_odd = round % 2 == 1;
    let (first, second) = (measure(is_odd)?, measure(!is_odd)?);
    Ok(if is_odd { [second, first] } else { [first, second] })
}

/// Returns the result of `work`, and its duration in milliseconds.
fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let began = Instant::now();
    work().map(|result| (result, began.elapsed().as_secs_f64() * 1e3))
}

/// Runs `work` for each number below `count` on a thread of its own.
fn in_parallel(count: u32, work: impl Fn(u32) -> Result<()> + Copy + Send) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        let mut results = threads.into_iter().map(|thread| thread.join());
        results.try_for_each(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
