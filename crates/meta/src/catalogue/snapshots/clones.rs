//! Clones, and the read-only clones that are views of snapshots.

use super::{NewClone, SnapshotRejection};
use crate::{
    Catalogue, CloneOrigin, Lineage, Rejected, ReplicaMember, Volume, VolumeName, VolumeSummary,
    catalogue::{IndexKey, repair_state::check_generation},
};
use holdfast_types::{Epoch, Generation, SnapshotId, VolumeId};

/// The epoch in which the log of a clone starts. No engine is granted it.
pub const CLONE_EPOCH: Epoch = Epoch::new(1);

impl Volume {
    /// The volume id that the cipher and the wrapped key are bound to.
    #[must_use]
    pub fn key_id(&self) -> VolumeId {
        self.key_owner.unwrap_or(self.id)
    }

    /// The origin, while a voting replica has yet to be cloned from it. Only first members can be
    /// in that state, because a learner must exist before it votes.
    #[must_use]
    pub fn pinned_origin(&self) -> Option<&CloneOrigin> {
        self.origin.as_ref().filter(|_| self.set.members.iter().any(|member| !member.ready))
    }

    /// Whether this is a clone that has never had an engine, and too few of its members exist to
    /// start an engine. Nodes acquire no epoch in this state, which proves that every replica
    /// equals the origin.
    #[must_use]
    pub fn awaits_first_members(&self) -> bool {
        let ready = self.set.members.iter().filter(|member| member.ready).count();
        self.origin.is_some() && self.epoch == CLONE_EPOCH && 2 * ready <= self.set.members.len()
    }

    /// The origin, if this is the view of a snapshot.
    #[must_use]
    pub fn view_origin(&self) -> Option<&CloneOrigin> {
        self.origin.as_ref().filter(|_| self.name.is_snapshot_view())
    }

    pub(crate) fn lineage(&self) -> Lineage {
        Lineage {
            origin: self.origin.clone(),
            key_owner: self.key_owner,
            retained: self.keeps_only_snapshots(),
            trash_version: self.trash_version,
        }
    }
}

impl Catalogue {
    /// Looks up a volume or snapshot view by name. A retained volume has no name, so it is looked
    /// up by id.
    #[must_use]
    pub fn find_volume(&self, text: &str) -> Option<&Volume> {
        let retained =
            || self.volume(text.parse().ok()?).filter(|it| it.is_retained() && it.id.is_whole());
        VolumeName::parse_with_snapshot(text).and_then(|name| self.by_name(&name)).or_else(retained)
    }

    /// The volumes that were cloned from a snapshot and have not been deleted.
    pub fn clones_of(&self, snapshot: SnapshotId) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::Origin(snapshot)).filter(|it| it.check_writable().is_ok())
    }

    /// The volume that is the view of a snapshot.
    #[must_use]
    pub fn snapshot_view_of(&self, snapshot: SnapshotId) -> Option<&Volume> {
        let view = self
            .volume(self.by_name(&self.snapshot(snapshot)?.full_name()?)?.id.on(snapshot.stripe()));
        view.filter(|it| it.view_origin().is_some_and(|origin| origin.snapshot == snapshot))
    }

    /// The snapshot views that are not attached. Only a running or crashed request leaves one.
    pub fn idle_snapshot_views(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::IdleSnapshotView)
    }

    /// The snapshot views that their replicas have not confirmed since a cluster recovery.
    pub fn unconfirmed_snapshot_views(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::UnconfirmedSnapshotView)
    }

    /// Whether the replicas must keep a snapshot because a clone has yet to be made from it.
    #[must_use]
    pub fn is_pinned(&self, snapshot: SnapshotId) -> bool {
        snapshot.stripes().any(|id| self.volumes.find(IndexKey::Pins(id)).next().is_some())
    }

    pub(super) fn restart_clone(
        &mut self,
        volume: VolumeId,
        generation: Generation,
        member: ReplicaMember,
    ) -> Result<(), Rejected> {
        self.check_location(&member)?;
        self.require_confirmed(volume)?;
        let mut held = self.active(volume)?;
        check_generation(&held.set, generation)?;
        let is_new = !self.is_listed(member.replica) && self.dropped.get(member.replica).is_none();
        if !held.awaits_first_members() || !is_new {
            return Err(Rejected::Members(
                "only a clone that has not started can be given a new first member".to_owned(),
            ));
        }
        self.mark_dropped(volume, held.set.members.drain(..).chain(held.set.learners.drain(..)));
        held.set.members.push(ReplicaMember { ready: false, ..member });
        held.set.generation = generation.next();
        held.replica_moves.clear();
        self.store(held);
        Ok(())
    }

    pub(in crate::catalogue) fn create_clone(&mut self, new: &NewClone) -> Result<(), Rejected> {
        let (snapshot, source) = self.usable_snapshot(new.snapshot)?;
        let logical_block_bytes = source.logical_block_bytes;
        let wanted = VolumeSummary { logical_block_bytes, ..new.volume.clone() };
        if wanted.size_bytes < snapshot.size_bytes {
            return Err(SnapshotRejection::TooSmall(snapshot.size_bytes).into());
        }
        let has_origin =
            |new: &ReplicaMember| source.set.members.iter().any(|it| it.disk == new.disk);
        if !wanted.set.members.iter().all(has_origin) {
            return Err(SnapshotRejection::SourceMoved(source.name).into());
        }
        self.create_degraded(&wanted, &new.rules, source.wrapped_key.clone())?;
        let origin = CloneOrigin {
            snapshot: snapshot.id,
            name: snapshot.label.name,
            volume: source.id,
            volume_name: snapshot.volume_name,
            size_bytes: wanted.size_bytes,
        };
        self.clone_stripes(&wanted, &origin)?;
        self.update(wanted.id, |clone| {
            clone.epoch = CLONE_EPOCH;
            clone.key_owner = source.wrapped_key.as_ref().map(|_| source.key_id());
            clone.origin = Some(origin);
        })?;
        self.delete_snapshots(&[new.snapshot], crate::Snapshot::is_provisional)
    }
}
