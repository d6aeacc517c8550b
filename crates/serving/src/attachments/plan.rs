//! Decides how an engine starts, and how a running one is adjusted. This module performs no I/O.

use super::{AttachFailure, RETRY_MAX};
use holdfast_engine::{
    Encryption,
    core::QosConfig,
    runtime::{AttachVolume, ReplicaList},
    shard::ReadZones,
};
use holdfast_meta::{
    Catalogue, CommandOutcome, Doubt, FeatureLevel, ProposeError, Rejected, Volume,
};
use holdfast_reconcile::{AttachMode, DesiredAttachment, DesiredStripe, attach_spec};
use holdfast_types::{Backoff, Epoch, NodeId, StripeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The maximum backoff between handover attempts, each of which may stall client I/O.
const RETRY_HAND_OVER_MAX: Duration = Duration::from_secs(30);

/// The last epoch to skip, which keeps the next one apart from those that a rolled-back metadata group
/// has forgotten. Logs with different records could not be told apart if they had the same epochs
/// (ADR 0102). `wanted` is the answer of `Cluster::epochs_to_skip`.
pub(super) fn last_skipped_epoch(
    catalogue: &Catalogue,
    volume: &Volume,
    promised: Epoch,
    wanted: u64,
) -> Option<Epoch> {
    let voids_snapshot = catalogue.awaits_next_engine(volume) && !catalogue.rebinds_snapshots();
    // A revert that has ended long ago is cancelled only because a newer replica fences its engine.
    // Its request has skipped the epochs instead.
    let needs_fencing = volume.revert.is_some() && !volume.keeps_only_snapshots();
    let skipped = if voids_snapshot || needs_fencing { 0 } else { wanted };
    let last = Epoch::new(promised.max(volume.epoch).get() + skipped);
    (last > volume.epoch && catalogue.feature_level() >= FeatureLevel::V8).then_some(last)
}

/// A clone's first replicas must exist before it gets an epoch, because the repair controller can
/// restart a failed clone only until then.
pub(super) fn may_start(catalogue: &Catalogue, volume: VolumeId) -> bool {
    !catalogue.volume(volume).is_some_and(|it| it.stripes().any(|it| it.awaits_first_members()))
}

/// Fails if an operator has to choose between the histories of the volume's replicas.
pub(super) fn check_histories(catalogue: &Catalogue, id: VolumeId) -> Result<(), AttachFailure> {
    let diverged = catalogue.volume(id).filter(|it| has_diverged(it));
    diverged.map_or(Ok(()), |it| Err(AttachFailure::Diverged(it.shown_name())))
}

/// Whether `volume recover` has ended `epoch` to choose between two histories, or a volume in the trash
/// has ended the epoch of its maintenance engine to give up a replica.
pub(super) fn is_revoked(catalogue: &Catalogue, id: VolumeId, epoch: Epoch, me: NodeId) -> bool {
    let newer = catalogue.volume(id).filter(|it| it.epoch > epoch);
    newer.is_some_and(|it| has_diverged(it) || it.maintenance_node == Some(me))
}

fn has_diverged(volume: &Volume) -> bool {
    volume.stripes().any(|it| it.has_doubt(Doubt::Diverged))
}

/// What the answer to a request for an epoch calls for.
#[derive(Debug, PartialEq)]
pub(super) enum Grant {
    Granted(Epoch),
    /// An earlier proposal from this node or another one has been committed.
    RetryFrom(Epoch),
    NotWanted,
}

pub(super) fn grant(answer: Result<CommandOutcome, ProposeError>) -> Result<Grant, AttachFailure> {
    use Rejected::{Deleting, EpochMoved, NoVolume, NotAttached};
    match answer {
        Ok(CommandOutcome::Volume(granted)) => Ok(Grant::Granted(granted.epoch)),
        Ok(other) => Err(AttachFailure::UnexpectedGrant(Box::new(other))),
        Err(ProposeError::Rejected(EpochMoved { held, .. })) => Ok(Grant::RetryFrom(held)),
        Err(ProposeError::Rejected(NotAttached(_) | Deleting(_) | NoVolume(_))) => {
            Ok(Grant::NotWanted)
        }
        Err(error) => Err(error.into()),
    }
}

/// The engine of each stripe, and whether clients may only read. An inflow needs writable engines.
pub(super) fn engines(
    catalogue: &Catalogue,
    volume: &Volume,
    access: AttachMode,
    encryption: Encryption,
) -> (Vec<AttachVolume>, bool) {
    let spec = |stripe| attach_spec(stripe, catalogue, access, encryption.clone());
    let mut specs: Vec<_> = volume.stripes().map(spec).collect();
    let read_only = specs[0].read_only;
    specs.iter_mut().for_each(|spec| spec.read_only &= volume.inflow().is_none());
    (specs, read_only)
}

/// After a recovery, the replicas may hold unfinished work that the catalogue does not know.
pub(super) fn needs_check(catalogue: &Catalogue, volume: &Volume) -> bool {
    volume.snapshots_unchecked && catalogue.marks_inflows()
}

/// Whether `me` restarts its stopped engine of `epoch`, because no other engine has taken its place.
pub(super) fn restarts(catalogue: &Catalogue, volume: VolumeId, epoch: Epoch, me: NodeId) -> bool {
    let volume = catalogue.volume(volume);
    volume.is_some_and(|it| it.epoch == epoch && catalogue.engine_node(it) == Some(me))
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
    use holdfast_fixtures::{VOLUME, after, attached_volume, begin_snapshot, copy};
    use holdfast_meta::Command;
    use holdfast_types::SnapshotId;

    #[test]
    fn every_engine_skips_epochs_unless_that_would_harm_its_work() {
        for (level, rebinds) in [(FeatureLevel::V8, false), (FeatureLevel::V9, true)] {
            let (mut catalogue, detached) = after(&[Command::RaiseFeatureLevel { level }]);
            let skips = |catalogue: &Catalogue, volume: &Volume, is_wanted: bool| {
                last_skipped_epoch(catalogue, volume, Epoch::ZERO, is_wanted.into()).is_some()
            };
            assert!(skips(&catalogue, &detached, true) && !skips(&catalogue, &detached, false));
            let mut reverting = detached.clone();
            reverting.revert = Some(SnapshotId::from_u128(1));
            assert!(!skips(&catalogue, &reverting, true));
            begin_snapshot(&mut catalogue, 1, Some("a"));
            assert_eq!(skips(&catalogue, &detached, true), rebinds);
        }
    }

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

    #[test]
    fn a_refused_grant_is_dropped_only_if_the_volume_has_left() {
        for (error, expected) in [
            (Rejected::NotAttached(None).into(), Some(Grant::NotWanted)),
            (Rejected::NoVolume(VOLUME).into(), Some(Grant::NotWanted)),
            (ProposeError::Unknown, None),
        ] {
            assert_eq!(grant(Err(error)).ok(), expected);
        }
    }

    #[test]
    fn an_attached_volume_with_one_history_keeps_its_engine() {
        let catalogue = attached_volume();
        assert!(check_histories(&catalogue, VOLUME).is_ok());
        for epoch in [Epoch::ZERO, catalogue.volume(VOLUME).unwrap().epoch] {
            assert!(!is_revoked(&catalogue, VOLUME, epoch, copy(1).node));
        }
    }

    #[test]
    fn a_stopped_engine_restarts_only_if_none_has_replaced_it() {
        let (catalogue, [first, second]) = (attached_volume(), [1, 2].map(|n| copy(n).node));
        let epoch = catalogue.volume(VOLUME).unwrap().epoch;
        let other = Epoch::new(epoch.get() + 1);
        for (epoch, me, expected) in
            [(epoch, first, true), (epoch, second, false), (other, first, false)]
        {
            assert_eq!(restarts(&catalogue, VOLUME, epoch, me), expected);
        }
        assert!(!restarts(&Catalogue::default(), VOLUME, epoch, first));
    }
}
