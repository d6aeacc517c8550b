//! Decides which epoch an engine gets, and how a running one is adjusted. This module performs no I/O.

use super::RETRY_MAX;
use holdfast_engine::{core::QosConfig, runtime::ReplicaList, shard::ReadZones};
use holdfast_meta::{Catalogue, FeatureLevel, Volume};
use holdfast_reconcile::{AttachMode, DesiredAttachment, DesiredStripe};
use holdfast_types::{Backoff, Epoch, NodeId, StripeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The maximum backoff between handover attempts, each of which may stall client I/O.
const RETRY_HAND_OVER_MAX: Duration = Duration::from_secs(30);
/// The most epochs that are skipped at random. Two histories then choose the same one about once in
/// this many rollbacks.
const SKIPPED_MAX: u64 = 1 << 16;

/// The last epoch to skip, which keeps the next one apart from those that a rolled-back metadata group
/// has forgotten. Logs with different records could not be told apart if they had the same epochs
/// (ADR 0102). `has_unheard` says that a replica's node has been silent since this node started.
pub(super) fn last_skipped_epoch(
    catalogue: &Catalogue,
    volume: &Volume,
    promised: Epoch,
    has_unheard: bool,
    random: u64,
) -> Option<Epoch> {
    // A pending snapshot names the next epoch.
    let has_clients = volume.attached.is_some() && !catalogue.has_snapshot_work(volume);
    let gives_up_head = volume.keeps_only_snapshots()
        && volume.revert.is_some()
        && !catalogue.awaits_next_engine(volume);
    let skipped =
        if has_unheard && (has_clients || gives_up_head) { random % SKIPPED_MAX } else { 0 };
    let last = Epoch::new(promised.max(volume.epoch).get() + skipped);
    (last > volume.epoch && catalogue.feature_level() >= FeatureLevel::V8).then_some(last)
}

/// What a running engine was last told.
pub(super) struct RunningEngine {
    /// The volume's record at the time of the attach, with any later resize applied.
    pub(super) volume: Volume,
    pub(super) access: AttachMode,
    replicas: BTreeMap<StripeId, ReplicaList>,
    qos: (QosConfig, ReadZones),
    relays: BTreeSet<NodeId>,
    /// The node that should take the engine, and the time of the next attempt.
    moves_to: Option<(NodeId, Instant)>,
    backoff: Backoff,
}

/// A change of a running engine.
#[derive(Debug, PartialEq)]
pub(super) enum Adjustment {
    SetReplicas(StripeId, ReplicaList),
    SetQos((QosConfig, ReadZones)),
    RetainRelays(BTreeSet<NodeId>),
    HandOver(NodeId),
    /// This is always the last step.
    Grow(u64),
}

impl RunningEngine {
    pub(super) fn new(volume: Volume, access: AttachMode, qos: (QosConfig, ReadZones)) -> Self {
        let (replicas, relays, moves_to) = Default::default();
        let backoff = Backoff::new(RETRY_MAX, RETRY_HAND_OVER_MAX);
        Self { volume, access, replicas, qos, relays, moves_to, backoff }
    }

    /// The steps towards the `wanted` state, or `None` if that needs another engine. Settings count as
    /// applied, because the engine is replaced if one fails.
    pub(super) fn plan(
        &mut self,
        wanted: Option<DesiredAttachment>,
        now: Instant,
    ) -> Option<Vec<Adjustment>> {
        let wanted = wanted.filter(|it| it.keeps_engine(self.access, &self.volume))?;
        let mut steps = Vec::new();
        for DesiredStripe { id, replicas, .. } in wanted.stripes {
            if self.replicas.insert(id, replicas.clone()).as_ref() != Some(&replicas) {
                steps.push(Adjustment::SetReplicas(id, replicas));
            }
        }
        let qos = (wanted.qos, wanted.read_zones);
        if std::mem::replace(&mut self.qos, qos.clone()) != qos {
            steps.push(Adjustment::SetQos(qos));
        }
        if self.relays != wanted.relays {
            self.relays.clone_from(&wanted.relays);
            steps.push(Adjustment::RetainRelays(wanted.relays));
        }
        if self.moves_to.map(|(to, _)| to) != wanted.moves_to {
            self.moves_to = wanted.moves_to.map(|to| (to, now));
            self.backoff.reset();
        }
        let due = self.moves_to.filter(|(_, due)| *due <= now);
        steps.extend(due.map(|(to, _)| Adjustment::HandOver(to)));
        if wanted.size_bytes > self.volume.size_bytes {
            steps.push(Adjustment::Grow(wanted.size_bytes));
        }
        Some(steps)
    }

    pub(super) fn postpone_move(&mut self, now: Instant) {
        self.moves_to = self.moves_to.map(|(to, _)| (to, now + self.backoff.next_delay()));
    }

    pub(super) fn move_due(&self) -> Option<Instant> {
        self.moves_to.map(|(_, due)| due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, attached_volume, copy};

    #[test]
    fn an_engine_is_told_each_change_once_and_a_failed_move_waits() {
        let (catalogue, now) = (attached_volume(), Instant::now());
        let volume = catalogue.volume(VOLUME).unwrap();
        let mut wanted = DesiredAttachment::of(volume, &catalogue, copy(1).node).unwrap();
        let qos = (wanted.qos, wanted.read_zones.clone());
        let mut engine = RunningEngine::new(volume.clone(), wanted.access, qos);
        let replicas =
            Adjustment::SetReplicas(VOLUME.first_stripe(), wanted.stripes[0].replicas.clone());
        assert_eq!(engine.plan(Some(wanted.clone()), now).unwrap(), [replicas]);
        assert_eq!(engine.plan(Some(wanted.clone()), now).unwrap(), []);

        let [second, third] = [2, 3].map(|n| copy(n).node);
        (wanted.moves_to, wanted.size_bytes) = (Some(second), 1 << 40);
        let both = |to| [Adjustment::HandOver(to), Adjustment::Grow(1 << 40)];
        assert_eq!(engine.plan(Some(wanted.clone()), now).unwrap(), both(second));
        engine.postpone_move(now);
        assert_eq!(engine.plan(Some(wanted.clone()), now).unwrap(), [Adjustment::Grow(1 << 40)]);
        assert_eq!(engine.plan(Some(wanted.clone()), now + RETRY_MAX).unwrap(), both(second));
        wanted.moves_to = Some(third);
        assert_eq!(engine.plan(Some(wanted), now).unwrap(), both(third));
        assert_eq!(engine.plan(None, now), None);
    }
}
