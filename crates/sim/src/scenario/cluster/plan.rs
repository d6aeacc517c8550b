//! What is to go wrong in a run: a list of blows, each with its moment and a seed of its
//! own, all drawn before the run begins. What becomes of a blow is drawn from its own seed,
//! so that leaving one out changes nothing that was drawn for the others, nor for machines
//! and clients: each of those has a stream of its own too.

use super::{
    fault::{Fault, RESORTS},
    params::{ClusterParams, MS, SECOND},
};
use crate::{plan::Trim, rng::SimRng};

/// Between two blows at least.
const EVERY_NS_MIN: u64 = 20 * MS;
/// When a log is damaged before anything else goes wrong.
const FIRST_DAMAGE_NS: std::ops::Range<u64> = SECOND..4 * SECOND;
/// Nothing else goes wrong for so long after that.
const QUIET_AFTER_DAMAGE_NS: u64 = 10 * SECOND;
/// Runs with last resorts among a hundred that can have some, and how many of them.
const RESORTS_PERCENT: u32 = 40;
const RESORTS_MAX: u64 = 3;

/// Between two changes of who relays a volume, or where its engine is, at most.
const ROUTES_EVERY_NS: u64 = 2 * SECOND;

/// One blow that is to fall.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedFault {
    /// Its number among all that were drawn.
    pub(super) number: usize,
    pub(super) at_ns: u64,
    pub(super) fault: Fault,
    /// Whatever it draws, it draws from this.
    pub(super) seed: u64,
}

/// Last resorts, where the cluster can become whole by itself behind them. From a stream of their own, so that
/// they change nothing that was drawn for others.
fn resorts(seed: u64, shape: &ClusterParams) -> Vec<(u64, Fault, u64)> {
    let mut rng = SimRng::of(seed, "resort");
    if shape.replace_after_ms.is_none() || !rng.percent(RESORTS_PERCENT) {
        return Vec::new();
    }
    let count = rng.within(1..RESORTS_MAX + 1);
    let one = |_| {
        let at_ns = rng.within(2 * SECOND..shape.drawn_fault_phase_ns.max(3 * SECOND));
        let blow = RESORTS[rng.within(0..RESORTS.len() as u64) as usize];
        (at_ns, blow, rng.bits())
    };
    (0..count).map(one).collect()
}

/// Who relays what, and engines that go while their clients stay. From a stream of their own, too.
fn routes(seed: u64, shape: &ClusterParams) -> Vec<(u64, Fault, u64)> {
    if !shape.relays {
        return Vec::new();
    }
    let mut rng = SimRng::of(seed, "routes");
    let mut blows = Vec::new();
    let mut at_ns = 0;
    loop {
        at_ns += rng.within(EVERY_NS_MIN..ROUTES_EVERY_NS);
        if at_ns >= shape.drawn_fault_phase_ns {
            return blows;
        }
        let blow = if rng.percent(50) { Fault::Relay } else { Fault::MoveEngine };
        blows.push((at_ns, blow, rng.bits()));
    }
}

/// The operator's snapshot operations, from a stream of their own.
fn snapshots(seed: u64, shape: &ClusterParams) -> Vec<(u64, Fault, u64)> {
    let Some(params) = shape.snapshots else { return Vec::new() };
    let (mut rng, mut at_ns) = (SimRng::of(seed, "snapshots"), 0);
    let next = || {
        at_ns += rng.within(MS..params.every_ns);
        (at_ns < shape.drawn_fault_phase_ns).then(|| (at_ns, Fault::Snapshot, rng.bits()))
    };
    std::iter::from_fn(next).collect()
}

/// The blows of `seed`, those left out that `trim` leaves out.
pub(super) fn draw(seed: u64, shape: &ClusterParams, trim: &Trim) -> Vec<PlannedFault> {
    let mut rng = SimRng::of(seed, "plan");
    let mut blows = Vec::new();
    let mut at_ns = 0;
    if shape.damage_first {
        at_ns = rng.within(FIRST_DAMAGE_NS);
        blows.push((at_ns, Fault::Damage, rng.bits()));
        at_ns += QUIET_AFTER_DAMAGE_NS;
    }
    loop {
        at_ns += rng.within(EVERY_NS_MIN..shape.temper.every_ns);
        if at_ns >= shape.drawn_fault_phase_ns {
            break;
        }
        let blow = shape.temper.pick(rng.within(0..shape.temper.total()));
        blows.push((at_ns, blow, rng.bits()));
    }
    blows.extend(resorts(seed, shape));
    blows.extend(routes(seed, shape));
    blows.extend(snapshots(seed, shape));
    let planned = blows.into_iter().enumerate();
    planned
        .map(|(number, (at_ns, blow, seed))| PlannedFault { number, at_ns, fault: blow, seed })
        .filter(|planned| planned.at_ns < shape.fault_phase_ns && trim.keeps(planned.number))
        .collect()
}
