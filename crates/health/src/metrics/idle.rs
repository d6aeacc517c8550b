//! Decides which engines are idle, so that the default page can omit most of their series.

use super::volumes::is_serving;
use holdfast_cluster::SummedStatus;
use holdfast_engine::runtime::{MemberState, MemberStatus, VolumeStatus};
use holdfast_meta::Catalogue;
use holdfast_types::VolumeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// A node with at most this many engines omits nothing. They take under 350 KiB, even with the
/// longest names.
const COMPLETE_ENGINES_MAX: usize = 32;
/// An engine is idle this long after its last request. That is twice the usual range of `rate()`,
/// so a rate falls to zero before its series ends.
const IDLE_AFTER: Duration = Duration::from_secs(600);

/// An engine at one moment.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    volume: VolumeId,
    /// Completed requests, including failed ones.
    requests: u64,
    /// Whether the gauges that would be omitted all have their normal values.
    is_settled: bool,
}

/// Samples the engines that were not asked to stop.
pub(super) fn samples(shard: &SummedStatus, catalogue: &Catalogue) -> Vec<Sample> {
    let is_in_sync = |copy: &MemberStatus| {
        copy.state == MemberState::Streaming && copy.lag == Some(0) && copy.queued_bytes == 0
    };
    let sample = |engine: &VolumeStatus<VolumeId>| {
        let wanted = catalogue.volume(engine.volume).map_or(0, |volume| volume.settings.replicas);
        let done = engine.counters;
        Sample {
            volume: engine.volume,
            requests: done.reads + done.writes + done.flushes + done.discards + done.errors,
            is_settled: is_serving(engine)
                && engine.in_flight == 0
                && engine.members.len() >= usize::from(wanted) * engine.volume.stripes().len()
                && engine.members.iter().all(is_in_sync),
        }
    };
    shard.volumes.iter().filter(|engine| engine.stopped.is_none()).map(sample).collect()
}

/// For each engine that has completed a request: its count, and when that count was first seen.
#[derive(Default)]
pub(super) struct IdleTracker(BTreeMap<VolumeId, (u64, Instant)>);

impl IdleTracker {
    /// Records a sample of all engines, and returns those that the default page omits.
    pub(super) fn omitted(&mut self, engines: Vec<Sample>, now: Instant) -> BTreeSet<VolumeId> {
        let last_change = |engine: &Sample| match self.0.get(&engine.volume) {
            Some(&(requests, since)) if requests == engine.requests => (requests, since),
            _ => (engine.requests, now),
        };
        let used = engines.iter().filter(|engine| engine.requests > 0);
        self.0 = used.map(|engine| (engine.volume, last_change(engine))).collect();
        if engines.len() <= COMPLETE_ENGINES_MAX {
            return BTreeSet::new();
        }
        let is_idle = |engine: &Sample| {
            let last = self.0.get(&engine.volume);
            engine.is_settled
                && last.is_none_or(|(_, since)| now.duration_since(*since) >= IDLE_AFTER)
        };
        engines.into_iter().filter(is_idle).map(|engine| engine.volume).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settled_engines_without_recent_requests_are_omitted_and_only_on_a_large_node() {
        let (mut tracker, start) = (IdleTracker::default(), Instant::now());
        let mut omits_first = |engines: usize, requests, is_settled, after: Duration| {
            let volumes = (1..=engines).map(|number| VolumeId::from_u128(number as u128));
            let all = volumes.map(|volume| Sample { volume, requests, is_settled }).collect();
            tracker.omitted(all, start + after).contains(&VolumeId::from_u128(1))
        };
        let many = COMPLETE_ENGINES_MAX + 1;
        assert!(!omits_first(COMPLETE_ENGINES_MAX, 0, true, Duration::ZERO));
        assert!(
            omits_first(many, 0, true, Duration::ZERO),
            "an engine that was never used is omitted"
        );
        assert!(!omits_first(many, 0, false, Duration::ZERO));
        assert!(!omits_first(many, 5, true, Duration::ZERO));
        assert!(!omits_first(many, 5, true, IDLE_AFTER / 2));
        assert!(omits_first(many, 5, true, IDLE_AFTER));
        assert!(!omits_first(many, 6, true, IDLE_AFTER * 2));
        assert!(!omits_first(many, 2, true, IDLE_AFTER * 4), "a restarted engine is not idle");
    }
}
