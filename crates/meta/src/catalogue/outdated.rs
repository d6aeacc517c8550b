//! A catalogue that is older than the disks, because the metadata of a majority of the voters was
//! restored from images (ADR 0102). It gets the precautions of `cluster recover` while it runs.

use super::{Catalogue, Doubt, LifecyclePhase, RoleChange, Volume, deleted::has_missed_undelete};
use crate::{FeatureLevel, Incarnation, LabelReport, ReplicaLabel, Stripe, StripeRef};
use holdfast_types::{Epoch, Generation, ReplicaId, StripeId};
use serde::{Deserialize, Serialize};

/// A replica that has seen changes which the catalogue lacks. Log entries encode the fields by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewerReplica {
    /// The replica's stripe.
    pub stripe: StripeId,
    /// The replica whose label or promise is the evidence.
    pub replica: ReplicaId,
    /// The metadata of the replica's own node was restored, so the labels decide the replica set.
    /// Otherwise the node was away while the group continued, and the current set stays.
    pub is_node_restored: bool,
    promised: Epoch,
    generation: Generation,
    size_bytes: u64,
    trash_version: u32,
    has_other_history: bool,
}

impl Volume {
    /// Whether `label` shows a resize, a deletion or an undelete that this record lacks.
    fn lags_behind(&self, label: &ReplicaLabel) -> bool {
        label.size_bytes > self.size_bytes || label.lineage.trash_version > self.trash_version
    }
}

impl StripeRef<'_> {
    /// Whether the group `incarnation` wrote `label` from a later state than this record.
    pub(super) fn predates(&self, incarnation: Incarnation, label: &ReplicaLabel) -> bool {
        label.incarnation == incarnation
            && !self.volume.name.is_snapshot_view()
            && (label.set.generation > self.set.generation || self.volume.lags_behind(label))
    }

    /// Whether `label` comes from a `volume recover` that a recovered catalogue has not learned of.
    /// Such a recovery needs no majority, so the replicas that confirmed the set may not know it.
    pub(super) fn has_missed_recovery(&self, label: &ReplicaLabel) -> bool {
        label.history != self.history && self.confirmed_rank.is_some_and(|it| label.rank() > it)
    }
}

impl Catalogue {
    /// When this catalogue of the group `incarnation` was last recovered or found to have lost changes.
    /// [`Incarnation::FIRST`] means that it has no known gap.
    #[must_use]
    pub fn last_gap(&self, incarnation: Incarnation) -> Incarnation {
        incarnation.max(self.cluster.outdated_at)
    }

    /// Compares a replica with its volume's record. The result proves that changes were lost only if
    /// the caller has passed a read barrier after it has read the replica.
    #[must_use]
    pub fn newer_replica(
        &self,
        incarnation: Incarnation,
        held: &LabelReport,
    ) -> Option<NewerReplica> {
        let stripe = self.stripe(held.stripe).filter(|it| {
            it.volume.phase == LifecyclePhase::Active
                && !it.volume.name.is_snapshot_view()
                && it.unconfirmed.is_none()
        })?;
        let label = held.replica_label.as_ref().filter(|it| Some(it.cluster) == self.cluster())?;
        // An engine may find the other history before its node reports. Its epoch then proves nothing
        // new, but the record must still supersede its label. A recovery clears the doubt, and a
        // label that stayed newer would reopen the choice.
        let has_diverged = stripe.doubts.get(&held.replica) == Some(&Doubt::Diverged);
        let is_label_newer = stripe.predates(incarnation, label);
        if has_diverged && !is_label_newer && !stripe.volume.lags_behind(label) {
            return None;
        }
        let has_later_epoch = held.promised > stripe.volume.epoch && held.history == stripe.history;
        let is_newer = has_later_epoch || is_label_newer || stripe.has_missed_recovery(label);
        is_newer.then_some(NewerReplica {
            stripe: held.stripe,
            replica: held.replica,
            is_node_restored: false,
            promised: held.promised,
            generation: label.set.generation,
            size_bytes: label.size_bytes,
            trash_version: label.lineage.trash_version,
            // No engine compares the log of a replica that was replaced.
            has_other_history: has_diverged
                || label.history != stripe.history
                || has_later_epoch && !self.is_listed(held.replica),
        })
    }

    pub(super) fn mark_outdated(
        &mut self,
        incarnation: Incarnation,
        now_us: u64,
        replicas: &[NewerReplica],
    ) {
        // The nodes notice a new gap by its value, whatever the proposer's clock reads.
        let gap = Incarnation(now_us.max(self.last_gap(incarnation).0.saturating_add(1)));
        self.cluster_mut().outdated_at = gap;
        // The lost changes may include an adoption.
        self.unlisted_replicas = std::sync::Arc::default();
        self.recover_schedules(gap);
        self.update_each(Volume::is_in_trash, Volume::hold_in_trash);
        // The deletion of a snapshot changes no label, so any volume may have lost one.
        for volume in self.select(|it| it.phase == LifecyclePhase::Active) {
            if self.snapshots_of(volume.id).next().is_some() {
                self.volumes.put(Volume { snapshots_unchecked: true, ..volume });
            }
        }
        self.revoke_purges(replicas);
        for newer in replicas {
            let Ok((mut volume, mut stripe)) = self.active_stripe(newer.stripe) else { continue };
            // The replicas may have carried out the revert long ago.
            if volume.revert.is_some() {
                self.mark_snapshots_unchecked(&mut volume);
            }
            // A running engine learns of the promise from the replica.
            if self.engine_node(&volume).is_none() {
                volume.epoch = volume.epoch.max(newer.promised);
            }
            // The other replicas may confirm the set before this one reports its label.
            self.learn_size(&mut volume, newer.size_bytes);
            match (&stripe.unconfirmed, newer.is_node_restored) {
                (Some(_), _) => {}
                (None, true) => {
                    stripe.mark_unconfirmed(incarnation, volume.epoch);
                    self.mark_unchecked(&mut volume);
                }
                (None, false) => self.supersede_label(&mut volume, &mut stripe, newer),
            }
            self.store_stripe(volume, stripe);
        }
    }

    /// Whether a volume was purged, except for its snapshots, although it had left the trash by the
    /// trash version `seen`.
    fn is_purge_outdated(&self, volume: &Volume, seen: u32) -> bool {
        self.feature_level() >= FeatureLevel::V9
            && volume.keeps_only_snapshots()
            && has_missed_undelete(volume.trash_version, seen)
    }

    /// Returns such volumes to the trash. The other replicas may have reverted the head already, so no
    /// engine starts until an operator has chosen between them and the newer ones.
    fn revoke_purges(&mut self, replicas: &[NewerReplica]) {
        let before = self.clone();
        for newer in replicas {
            let Ok((mut volume, mut stripe)) = self.active_stripe(newer.stripe) else { continue };
            let id = volume.id;
            if before.volume(id).is_some_and(|it| before.is_purge_outdated(it, newer.trash_version))
            {
                stripe.doubts.insert(newer.replica, Doubt::Diverged);
                let is_first = volume.change_role(RoleChange::RevokePurge).is_ok();
                self.store_stripe(Volume { revert: None, reverted_to: None, ..volume }, stripe);
                if is_first {
                    // This fails only for a volume without its first stripe, which is never retained.
                    let _ = self.put_in_trash(id, None);
                }
            }
        }
    }

    /// Makes the record newer than the replica's label, and keeps what the replica alone may hold.
    fn supersede_label(&self, volume: &mut Volume, stripe: &mut Stripe, newer: &NewerReplica) {
        stripe.set.generation = stripe.set.generation.max(newer.generation).next();
        volume.size_bytes = volume.size_bytes.max(newer.size_bytes);
        // An odd version stands for a volume in the trash.
        let behind = newer.trash_version.saturating_sub(volume.trash_version);
        volume.trash_version =
            volume.trash_version.saturating_add(behind).saturating_add(behind % 2);
        if newer.has_other_history {
            stripe.doubts.insert(newer.replica, Doubt::Diverged);
        } else if self.engine_node(volume).is_none() && stripe.has_voter(newer.replica) {
            // The next engine then waits for this replica, and adopts its writes.
            for other in stripe.set.members.iter().filter(|it| it.replica != newer.replica) {
                stripe.doubts.entry(other.replica).or_insert(Doubt::RolledBack);
            }
        }
    }
}
