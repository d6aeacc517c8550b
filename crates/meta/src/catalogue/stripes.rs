//! Striped volumes (ADR 0098).
//!
//! Each stripe is a [`Volume`] with its own history and replica set, so placement and repair treat it
//! like any other. The first stripe's record also stands for the whole volume. Commands change only
//! that record and its snapshots, and the other stripes follow within the same log entry (I19).

use super::{
    Catalogue, CloneOrigin, Inflow, LifecyclePhase, PlacementRules, ReplicaMember, Snapshot,
    SnapshotStage, Volume, VolumeRole,
};
use crate::{CommandOutcome, NewVolume, Rejected, VolumeSummary};
use holdfast_types::{
    HistoryId, Lsn, SnapshotId, VolumeId,
    mutant::{Mutant, active},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The parameters of a volume with several stripes. Log entries encode these fields by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewStripedVolume {
    /// The volume and the members of its first stripe, which may be fewer than its replica count.
    pub volume: NewVolume,
    /// The members of each further stripe.
    pub further: Vec<Vec<ReplicaMember>>,
    /// The placement rules of all stripes.
    pub rules: PlacementRules,
    /// The volume's wrapped key, if it is encrypted.
    pub wrapped_key: Option<String>,
    /// The restore or standby that fills the volume, and the description of its source.
    pub inflow: Option<(Inflow, String)>,
}

impl Volume {
    /// The data that each replica holds when the volume is full, to within one stripe unit.
    #[must_use]
    pub fn replica_bytes(&self) -> u64 {
        self.size_bytes.div_ceil(self.id.stripe().count.into())
    }

    /// Takes over what all stripes have in common. Labels, schedules, backups, reservations
    /// and intents stay with the first stripe alone.
    fn follow(&mut self, first: &Self) {
        self.name.clone_from(&first.name);
        let own = VolumeRole::initial(&first.name);
        self.role = match first.trash_entry() {
            Some(entry) => VolumeRole::Trashed(Box::new(entry.of_stripe()), Box::new(own)),
            None if first.is_retained() => VolumeRole::Retained,
            None => own,
        };
        if !active(Mutant::StripeKeepsSize) {
            self.size_bytes = first.size_bytes;
        }
        if !active(Mutant::StripeKeepsEpoch) {
            self.epoch = first.epoch;
        }
        self.qos = first.qos;
        self.cross_zone_reads = first.cross_zone_reads;
        (self.attached, self.attachment_generation) = (first.attached, first.attachment_generation);
        (self.maintenance_node, self.engine_move) = (first.maintenance_node, first.engine_move);
        self.shared_attachments.clone_from(&first.shared_attachments);
        self.rules.clone_from(&first.rules);
        self.wrapped_key.clone_from(&first.wrapped_key);
        (self.replicas, self.keep_local) = (first.replicas, first.keep_local);
        (self.has_default_minimum, self.snapshots_unchecked) = (first.has_default_minimum, false);
        match first.has_default_minimum {
            true => self.follow_default_minimum(),
            false => self.min_replicas = first.min_replicas,
        }
    }
}

impl Catalogue {
    /// The records of all stripes of the volume that `id` belongs to, in order.
    pub fn stripes(&self, id: VolumeId) -> impl DoubleEndedIterator<Item = &Volume> + Clone {
        id.stripes().filter_map(|stripe| self.volume(stripe))
    }

    /// Like [`Self::volumes`], with only the first stripe of each volume.
    pub fn whole_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes().filter(|volume| volume.id.is_whole())
    }

    /// The history under which a volume is backed up. It changes with that of any stripe, and with
    /// the branch.
    #[must_use]
    pub fn history(&self, volume: &Volume) -> HistoryId {
        let further = self.stripes(volume.id).filter(|it| it.id != volume.id);
        let numbers = further.chain([volume]).map(|it| u128::from_be_bytes(it.history.to_bytes()));
        HistoryId::from_u128(numbers.fold(u128::from(volume.backups.branch), u128::wrapping_add))
    }

    /// The [position](holdfast_types::Stripe::position) of a ready snapshot in that history.
    #[must_use]
    pub fn position(&self, snapshot: SnapshotId) -> Option<u64> {
        snapshot.stripes().map(|id| Some(id.stripe().position(self.snapshot(id)?.lsn()?))).sum()
    }

    pub(super) fn create_striped(
        &mut self,
        new: &NewStripedVolume,
    ) -> Result<CommandOutcome, Rejected> {
        let NewStripedVolume { volume, further, rules, wrapped_key, inflow } = new;
        if !volume.id.is_whole() || volume.id.stripes().len() != further.len() + 1 {
            return Err(Rejected::Members("each stripe must have its members".to_owned()));
        }
        let first = VolumeSummary::from(volume.clone());
        let created = self.create_degraded(&first, rules, wrapped_key.clone())?;
        for (id, members) in volume.id.stripes().skip(1).zip(further) {
            self.create_stripe(id, &first, members.clone())?;
        }
        if let Some((inflow, source)) = inflow {
            self.begin_copy(volume.id, inflow, source)?;
        }
        Ok(created)
    }

    fn create_stripe(
        &mut self,
        id: VolumeId,
        first: &VolumeSummary,
        members: Vec<ReplicaMember>,
    ) -> Result<(), Rejected> {
        let new = NewVolume {
            id,
            history: first.history.on(id.stripe()),
            members,
            ..first.clone().into()
        };
        self.create_degraded(&new.into(), &PlacementRules::default(), None).map(drop)
    }

    /// Adds the further stripes of a new clone, each on disks of the same stripe of its origin. The
    /// nodes of the first stripe are preferred, because the proposer has found that they answer.
    pub(super) fn clone_stripes(
        &mut self,
        first: &VolumeSummary,
        origin: &CloneOrigin,
    ) -> Result<(), Rejected> {
        if first.id.stripe() != origin.volume.stripe() {
            return Err(Rejected::Geometry("a clone has the stripes of its source".to_owned()));
        }
        for id in first.id.stripes().skip(1) {
            let stripe = id.stripe();
            let (volume, snapshot) = (origin.volume.on(stripe), origin.snapshot.on(stripe));
            let mut holders = self.active(volume)?.set.members;
            holders.sort_by_key(|it| first.set.members.iter().all(|own| own.node != it.node));
            let members = holders.into_iter().zip(&first.set.members).map(|(holder, own)| {
                ReplicaMember { replica: own.replica.on(stripe), ready: false, ..holder }
            });
            self.create_stripe(id, first, members.collect())?;
            self.update(id, |it| {
                it.origin = Some(CloneOrigin { volume, snapshot, ..origin.clone() })
            })?;
        }
        Ok(())
    }

    /// Makes the stripes agree again on everything that has changed since `earlier`.
    pub(super) fn align_stripes(&mut self, earlier: &Self) {
        let volumes = self.volumes.by_id().differences(earlier.volumes.by_id());
        let volumes: BTreeSet<_> =
            volumes.iter().map(|it| it.id.whole()).filter(|id| id.is_striped()).collect();
        volumes.into_iter().for_each(|id| self.align_volume(id));
        let snapshots = self.snapshots.by_id().differences(earlier.snapshots.by_id());
        let snapshots: BTreeSet<_> = snapshots
            .iter()
            .map(|it| it.id)
            .filter(|id| id.is_striped() && id.is_whole())
            .collect();
        snapshots.into_iter().for_each(|id| self.align_snapshot(id));
    }

    fn align_volume(&mut self, id: VolumeId) {
        // The stripes of a deleted volume disappear one by one, and those of an orphan appear so.
        let Ok(mut first) = self.active(id) else { return };
        let further: Vec<_> = self
            .stripes(id)
            .skip(1)
            .filter(|it| it.phase == LifecyclePhase::Active)
            .cloned()
            .collect();
        // A recovery learns these from the replicas of any stripe.
        for stripe in &further {
            first.epoch = first.epoch.max(stripe.epoch);
            first.size_bytes = first.size_bytes.max(stripe.size_bytes);
            first.snapshots_unchecked |= stripe.snapshots_unchecked;
        }
        for mut stripe in further {
            stripe.follow(&first);
            self.volumes.put(stripe);
        }
        self.volumes.put(first);
    }

    fn align_snapshot(&mut self, whole: SnapshotId) {
        for id in whole.stripes().skip(1) {
            let Some(first) = self.snapshot(whole) else {
                self.snapshots.remove(id);
                continue;
            };
            // Each stripe keeps its own LSN, which is stored no later than that of the first.
            let own = self.snapshot(id).and_then(Snapshot::lsn).unwrap_or(Lsn::ZERO);
            let stage = first.lsn().map_or(first.stage, |_| SnapshotStage::Ready(own));
            self.snapshots.put(Snapshot {
                id,
                volume: first.volume.on(id.stripe()),
                stage,
                ..first.clone()
            });
        }
    }
}
