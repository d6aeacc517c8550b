//! Measures a sustained write rate between the ends of apply passes. The log holds about as much at
//! each of those moments, so the rate includes neither a burst nor the idle time before a last pass.

use crate::fio::{Figures, Job};
use crate::nodes::Nodes;
use crate::sampling::wait;
use holdfast_tests::Result;
use holdfast_tests::cluster::VOLUME;
use std::time::{Duration, Instant};

/// Queries are rare, because they compete with the load for the CPU.
const PAUSE: Duration = Duration::from_millis(100);
/// A pass frees about half of the used log or more, and only at its end (ADR 0037).
const USED_AFTER_PASS_MAX: f64 = 0.75;

/// Writes 4k blocks to [`VOLUME`] at random, and runs `work` from the end of the first pass.
pub(super) fn in_steady_state<T>(
    nodes: &Nodes,
    depth: u32,
    work: impl FnOnce() -> Result<T>,
) -> Result<(Figures, T)> {
    let job = Job::small("randwrite", depth);
    let measured = nodes.under_load(VOLUME, 0, job, || end_of_pass(nodes).and_then(|()| work()))?;
    nodes.settle().map(|()| measured)
}

/// Calls `begin`, and returns the IOPS up to the end of the pass in which `bytes_min` are reached.
pub(super) fn iops(
    nodes: &Nodes,
    bytes_min: u64,
    begin: impl FnOnce() -> Result<()>,
) -> Result<f64> {
    let (before, began) = (nodes.writes(VOLUME)?, Instant::now());
    begin()?;
    loop {
        end_of_pass(nodes)?;
        let count = nodes.writes(VOLUME)?.saturating_sub(before);
        if count * 4096 >= bytes_min {
            return Ok(count as f64 / began.elapsed().as_secs_f64());
        }
    }
}

/// Waits for `length`, and then for the end of a pass.
pub(super) fn end_of_pass_after(nodes: &Nodes, length: Duration) -> Result<()> {
    std::thread::sleep(length);
    end_of_pass(nodes)
}

fn end_of_pass(nodes: &Nodes) -> Result<()> {
    let mut peak = 0.0_f64;
    wait("the end of an apply pass", || {
        std::thread::sleep(PAUSE);
        let used = nodes.metric(0, "holdfast_disk_log_used_bytes")?;
        peak = peak.max(used);
        Ok(used < USED_AFTER_PASS_MAX * peak)
    })
}
