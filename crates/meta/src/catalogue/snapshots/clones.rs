//! Clones, and the read-only clones that are views of snapshots.

use super::{NewClone, SnapshotRejection};
use crate::{
    Catalogue, CloneOrigin, CommandResult, Creation, Lineage, Rejected, ReplicaMember, Stripe,
    StripeRef, Volume, VolumeName, VolumeSource,
    catalogue::{IndexKey, repair_state::check_generation},
};
use holdfast_types::{Epoch, Generation, SnapshotId, StripeId, VolumeId};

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
        self.origin.as_ref().filter(|_| self.voters().any(|member| !member.ready))
    }

    /// The origin, if this is the view of a snapshot.
    #[must_use]
    pub fn view_origin(&self) -> Option<&CloneOrigin> {
        self.origin.as_ref().filter(|_| self.name.is_snapshot_view())
    }
}

impl NewClone {
    /// The creation that these parameters describe.
    #[must_use]
    pub fn creation(&self) -> Creation {
        Creation::of_summary(&self.volume, &self.rules, VolumeSource::Clone(self.snapshot))
    }
}

impl StripeRef<'_> {
    /// Whether this is a clone that has never had an engine, and too few of its members exist to
    /// start an engine. Nodes acquire no epoch in this state, which proves that every replica
    /// equals the origin.
    #[must_use]
    pub fn awaits_first_members(&self) -> bool {
        let ready = self.set.members.iter().filter(|member| member.ready).count();
        self.volume.origin.is_some()
            && self.volume.epoch == CLONE_EPOCH
            && 2 * ready <= self.set.members.len()
    }

    pub(crate) fn lineage(&self) -> Lineage {
        Lineage {
            origin: self.origin(),
            key_owner: self.volume.key_owner.filter(|_| self.id.is_first()),
            retained: self.volume.keeps_only_snapshots(),
            trash_version: self.volume.trash_version,
        }
    }
}

impl Catalogue {
    /// Looks up a volume or snapshot view by name. A retained volume has no name, so it is looked
    /// up by id.
    #[must_use]
    pub fn find_volume(&self, text: &str) -> Option<&Volume> {
        let retained = || self.volume(text.parse().ok()?).filter(|it| it.is_retained());
        let named = |name| {
            self.by_name(&name).or_else(|| self.volumes.find(IndexKey::Name(name.into())).next())
        };
        VolumeName::parse_with_snapshot(text).and_then(named).or_else(retained)
    }

    /// The volumes that were cloned from a snapshot and have not been deleted.
    pub fn clones_of(&self, snapshot: SnapshotId) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::Origin(snapshot)).filter(|it| it.check_writable().is_ok())
    }

    /// The volume that is the view of a snapshot.
    #[must_use]
    pub fn snapshot_view_of(&self, snapshot: SnapshotId) -> Option<&Volume> {
        let view = self.by_name(&self.snapshot(snapshot)?.full_name()?);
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
        self.volumes.find(IndexKey::Pins(snapshot)).next().is_some()
    }

    pub(super) fn restart_clone(
        &mut self,
        stripe: StripeId,
        generation: Generation,
        member: ReplicaMember,
    ) -> Result<(), Rejected> {
        self.check_location(&member)?;
        self.require_confirmed(stripe.volume())?;
        let (volume, mut held) = self.active_stripe(stripe)?;
        check_generation(&held.set, generation)?;
        let is_new = !self.is_listed(member.replica) && self.dropped.get(member.replica).is_none();
        if !volume.stripe(stripe).is_some_and(|it| it.awaits_first_members()) || !is_new {
            let cause = "only a clone that has not started can be given a new first member";
            return Err(Rejected::Members(cause.to_owned()));
        }
        self.mark_dropped(stripe, held.set.members.drain(..).chain(held.set.learners.drain(..)));
        held.set.members.push(ReplicaMember { ready: false, ..member });
        held.set.generation = generation.next();
        held.replica_moves.clear();
        self.store_stripe(volume, held);
        Ok(())
    }

    pub(in crate::catalogue) fn create_clone(
        &mut self,
        id: SnapshotId,
        mut new: Creation,
    ) -> CommandResult {
        let (snapshot, source) = self.usable_snapshot(id)?;
        if new.volume.size_bytes < snapshot.size_bytes {
            return Err(SnapshotRejection::TooSmall(snapshot.size_bytes).into());
        }
        let (first, holders) = (&new.volume.members, &source.lowest_stripe().get().set.members);
        if !first.iter().all(|new| holders.iter().any(|it| it.disk == new.disk)) {
            return Err(SnapshotRejection::SourceMoved(source.name).into());
        }
        if new.volume.id.stripe_count() != source.id.stripe_count() {
            return Err(Rejected::Geometry("a clone has the stripes of its source".to_owned()));
        }
        new.further = source.stripes[1..].iter().map(|it| members_beside(it, first)).collect();
        new.volume.logical_block_bytes = source.logical_block_bytes;
        new.wrapped_key.clone_from(&source.wrapped_key);
        self.add_volume(&new)?;
        let origin = CloneOrigin {
            snapshot: id,
            name: snapshot.label.name,
            volume: source.id,
            volume_name: snapshot.volume_name,
            size_bytes: new.volume.size_bytes,
        };
        let created = self.update(new.volume.id, |clone| {
            clone.epoch = CLONE_EPOCH;
            clone.key_owner = source.wrapped_key.as_ref().map(|_| source.key_id());
            clone.origin = Some(origin);
        })?;
        self.delete_snapshots(&[id], crate::Snapshot::is_provisional).map(|()| created)
    }
}

/// The members for a clone of a further stripe, on that stripe's disks. The nodes of the clone's `first`
/// stripe are preferred, because the proposer has found that they answer.
fn members_beside(origin: &Stripe, first: &[ReplicaMember]) -> Vec<ReplicaMember> {
    let mut holders = origin.set.members.clone();
    holders.sort_by_key(|it| first.iter().all(|own| own.node != it.node));
    let members = holders.into_iter().zip(first).map(|(holder, own)| ReplicaMember {
        replica: own.replica.on(origin.id.place()),
        ready: false,
        ..holder
    });
    members.collect()
}
