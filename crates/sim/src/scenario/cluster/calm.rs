//! A cluster without any fault, whose clients rest most of the time. It must repair nothing (I20).

use super::{
    DiskCapacity, World,
    params::{ClusterParams, MS, SECOND},
};
use crate::{
    counters::Counts,
    invariants::{Violation, i20_nothing_without_a_cause as i20, liveness},
    net::Delay,
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};
use std::ops::Range;

/// The daemon's default timers.
pub(super) const LEASE_MS: u64 = 1000;
pub(super) const SHRINK_AFTER_MS: u64 = 5000;
/// A replica with a small log sends new credits after every burst. They would run the engine during
/// its rest.
const LOG_SEGMENTS: u32 = 32;
/// The steps of a run. Each is a rest and the burst of requests that ends it.
const STEPS: u64 = 10;
/// The rests are around a lease, around the time after which an absent replica is demoted, and
/// beyond the time after which a slow one is.
const RESTS_NS: [Range<u64>; 3] =
    [100 * MS..2 * SECOND, 2 * SECOND..12 * SECOND, 31 * SECOND..70 * SECOND];
const BURST_NS: Range<u64> = 2 * MS..400 * MS;
/// The percentage of steps that start a scrub of every volume.
const SCRUB_PERCENT: u32 = 30;
/// The time within which the last requests and scrubs must end.
const FINISH_NS: u64 = 20 * SECOND;
/// The time within which the first layout must be balanced.
const REBALANCE_NS: u64 = 60 * SECOND;
/// The links of every second cluster. A round trip is far from late, but it outlasts the delay of
/// a commit notice, so an engine's last event before a rest is an acknowledgement and not a tick.
const DISTANT: Delay =
    Delay { usual_ns: 26 * MS..34 * MS, late_ns: 34 * MS..45 * MS, late_percent: 3 };

/// Returns the plan of a run.
#[must_use]
pub fn plan(trim: &Trim) -> Plan {
    Plan { steps: trim.steps_of(STEPS, "a rest and a burst"), ..Plan::default() }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    let mut params = ClusterParams {
        lease_ms: LEASE_MS,
        shrink_after_ms: SHRINK_AFTER_MS,
        fault_phase_ns: 0,
        tight_slots: None,
        // The codec flips bits, and the operator of snapshots cuts the power.
        coded: false,
        snapshots: None,
        ..ClusterParams::of(seed, DiskCapacity::Drawn, trim)
    };
    let log_bytes = u64::from(LOG_SEGMENTS) * u64::from(params.format.segment_bytes);
    params.format.segments = LOG_SEGMENTS;
    params.disk.capacity_bytes += log_bytes;
    params.disk_store.unapplied_bytes_max = log_bytes / 2;
    super::run(World::with_params(seed, params, trim, trace), |world| {
        // The fault phase is empty, so this only starts the volumes.
        world.run()?;
        world.finish_rebalancing()?;
        if seed.is_multiple_of(2) {
            world.move_nodes_apart();
        }
        world.rest_and_burst(seed, trim)
    })
}

impl World {
    /// The first layout is random, so the repair controllers may rebalance it. They are idle while
    /// an engine waits to repeat a refused swap, but that move still has its learner.
    fn finish_rebalancing(&mut self) -> Result<(), Violation> {
        let is_finished = |world: &mut Self| {
            world.is_at_rest()
                && world.metadata.catalogue().stripes().all(|it| it.set.learners.is_empty())
        };
        if is_finished(self) || self.run_until(self.now_ns() + REBALANCE_NS, is_finished)? {
            return Ok(());
        }
        Err(liveness::refused("the first layout is rebalanced without end", false))
    }

    fn move_nodes_apart(&mut self) {
        let nodes = self.machines.len();
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| *to != from) {
                self.network_conditions().set_delay(from, to, DISTANT);
            }
        }
    }

    fn rest_and_burst(&mut self, seed: u64, trim: &Trim) -> Result<(), Violation> {
        let before = self.counters;
        self.scrubs.enabled = true;
        self.scrubs.wanted = Some(Vec::new());
        (0..self.volumes.len()).try_for_each(|index| self.scrub(index))?;
        for (step, _) in plan(trim).steps {
            let mut rng = SimRng::nth(seed, "calm", step);
            let rest_ns = RESTS_NS[rng.within(0..RESTS_NS.len() as u64) as usize].clone();
            self.stay_calm(rng.within(rest_ns), &before)?;
            if rng.percent(SCRUB_PERCENT) {
                self.scrubs.wanted = Some((0..self.volumes.len()).collect());
            }
            self.resume_clients();
            self.stay_calm(rng.within(BURST_NS), &before)?;
            self.stop_clients();
        }
        self.stay_calm(FINISH_NS, &before)?;
        if !(self.stop_clients() && self.scrubs.are_over()) {
            return Err(liveness::refused("a request or a scrub does not end", false));
        }
        self.check_clients()
    }

    /// Runs for `for_ns`, or until the cluster reacts to something.
    pub(super) fn stay_calm(&mut self, for_ns: u64, before: &Counts) -> Result<(), Violation> {
        let end_ns = self.now_ns() + for_ns;
        self.run_until(end_ns, |world| world.check_calm(before).is_err())?;
        self.check_calm(before)
    }

    fn check_calm(&self, before: &Counts) -> Result<(), Violation> {
        i20::check_counts(before, &self.counters)?;
        (0..self.volumes.len()).try_for_each(|index| match self.home_engine(index) {
            Some(engine) => i20::check_members(engine),
            None => Err(i20::unexplained("an engine stops")),
        })
    }
}
