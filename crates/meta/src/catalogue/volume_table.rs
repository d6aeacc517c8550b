//! The volumes and their indexes.
//!
//! The fields are private and no method returns a mutable volume, so every change passes through
//! [`VolumeTable::reindex`]. A new index is a variant of [`IndexKey`] and a line in [`index_keys`].

use super::range::keys_between;
use super::table::{CHUNK_ENTRIES, Table};
use super::{LifecyclePhase, Volume};
use crate::{StripeRef, VolumeName};
use holdfast_types::{DiskId, NodeId, ReplicaId, SnapshotId, StripeId, VolumeId};
use immutable_chunkmap::map::Map;
use std::{collections::BTreeSet, sync::Arc};

const FIRST_STRIPE: StripeId = StripeId::from_u128(0);
const LAST_STRIPE: StripeId = StripeId::from_u128(u128::MAX);

/// A property by which volumes or stripes can be found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IndexKey {
    /// The volume is active, is not retained, and has this name.
    Name(Arc<VolumeName>),
    /// The stripe's set lists this replica.
    Replica(ReplicaId),
    /// This replica of the stripe is marked to move.
    Moving(ReplicaId),
    /// The volume has a replica on this node, or the node serves it or is about to.
    Node(NodeId),
    /// The stripe has a replica on this disk.
    Disk(DiskId),
    /// The volume is attached, and its engine is on this node or is moving to it.
    Engine(NodeId),
    /// The stripe's volume has the key [`Self::Engine`].
    StripeEngine(NodeId),
    /// The volume has a key.
    Encrypted,
    /// The volume has state that release 0.1 cannot store.
    Level2,
    /// The volume is a clone or the view of this snapshot.
    Origin(SnapshotId),
    /// Some of the volume's first replicas have yet to be cloned from this snapshot.
    Pins(SnapshotId),
    /// The volume has yet to copy some of its data from this snapshot.
    Copies(SnapshotId),
    /// The volume is the view of a snapshot, and is not attached.
    IdleSnapshotView,
    /// The volume is the view of a snapshot, and is unconfirmed.
    UnconfirmedSnapshotView,
    /// The volume is retained and checked, and no revert of it is pending or has succeeded.
    Unreverted,
    /// The volume uses a backup target, or has had a backup.
    Backups,
    /// The volume is a snapshot view from which backups of this volume are read.
    JobsOf(VolumeId),
    /// The volume has a waiting or running restore drill.
    DrillRequested,
    /// The volume is the view that a restore drill of this volume reads.
    DrillOf(VolumeId),
    /// The volume is in the trash, and its entry has this number.
    Trash(u64),
    /// The volume is provisioned, and belongs to this spread group.
    Group(Arc<crate::Tag>),
    /// The stripe has reserved space, and a replica on this disk.
    Reserved(DiskId),
    /// The stripe has a replica on this disk, but its volume is not provisioned.
    Unprovisioned(DiskId),
}

impl IndexKey {
    /// Whether [`VolumeTable::totals`] supports this key.
    fn has_totals(&self) -> bool {
        matches!(self, Self::Disk(_) | Self::Reserved(_) | Self::Unprovisioned(_))
            || matches!(self, Self::Engine(_) | Self::StripeEngine(_) | Self::Encrypted)
    }
}

/// The entries of a volume's stripes, and its own, which are filed under its lowest stripe.
fn index_keys(volume: &Volume) -> BTreeSet<(IndexKey, StripeId)> {
    let lowest = volume.lowest_stripe().id;
    let mut keys: BTreeSet<_> = volume_keys(volume).into_iter().map(|key| (key, lowest)).collect();
    let engine = volume.engine_move.or(volume.attached.map(|it| it.node));
    for stripe in &volume.stripes {
        let mut own = Vec::from_iter(engine.map(IndexKey::StripeEngine));
        own.extend(stripe.replica_moves.keys().copied().map(IndexKey::Moving));
        for copy in stripe.set.all() {
            own.extend([IndexKey::Replica(copy.replica), IndexKey::Disk(copy.disk)]);
            own.extend(volume.has_reserved_space().then_some(IndexKey::Reserved(copy.disk)));
            own.extend((!volume.is_provisioned()).then_some(IndexKey::Unprovisioned(copy.disk)));
        }
        keys.extend(own.into_iter().map(|key| (key, stripe.id)));
    }
    keys
}

fn volume_keys(volume: &Volume) -> BTreeSet<IndexKey> {
    let mut keys = BTreeSet::new();
    if volume.phase == LifecyclePhase::Active && !volume.is_retained() {
        keys.insert(IndexKey::Name(Arc::new(volume.name.clone())));
        let is_idle_view = volume.is_internal() && !volume.has_transfer();
        keys.extend(is_idle_view.then_some(IndexKey::IdleSnapshotView));
        let is_unconfirmed_view = volume.view_origin().is_some() && volume.is_unconfirmed();
        keys.extend(is_unconfirmed_view.then_some(IndexKey::UnconfirmedSnapshotView));
    }
    if volume.keeps_only_snapshots() && !volume.snapshots_unchecked {
        keys.extend(volume.revert.or(volume.reverted_to).is_none().then_some(IndexKey::Unreverted));
    }
    keys.extend(volume.trash_entry().map(|it| IndexKey::Trash(it.number)));
    keys.extend(volume.active_group().map(|it| IndexKey::Group(Arc::new(it.clone()))));

    let engine = volume.attached.map(|attached| attached.node);
    keys.extend(volume.nodes().chain(volume.restricted_users.iter().copied()).map(IndexKey::Node));
    keys.extend(volume.engine_move.or(engine).map(IndexKey::Engine));
    keys.extend(volume.wrapped_key.as_ref().map(|_| IndexKey::Encrypted));
    keys.extend(volume.origin.as_ref().map(|origin| IndexKey::Origin(origin.snapshot)));
    keys.extend(volume.pinned_origin().map(|origin| IndexKey::Pins(origin.snapshot)));
    keys.extend(volume.unfinished_inflow().and_then(crate::Inflow::snapshot).map(IndexKey::Copies));
    let has_backups = volume.targets_in_use().next().is_some()
        || volume.inflow().is_some()
        || !volume.backups.targets.is_empty()
        || !volume.backups.repositories.is_empty();
    keys.extend(has_backups.then_some(IndexKey::Backups));
    let source = volume.origin.as_ref().filter(|_| !volume.jobs.backups.is_empty());
    keys.extend(source.map(|origin| IndexKey::JobsOf(origin.volume)));
    let drilled = volume.origin.as_ref().filter(|_| volume.jobs.drill.is_some());
    keys.extend(drilled.map(|origin| IndexKey::DrillOf(origin.volume)));
    let awaits_drill = volume.drills().any(|(_, it)| it.requested_ms.is_some());
    keys.extend(awaits_drill.then_some(IndexKey::DrillRequested));
    if *volume != volume.reduced() {
        keys.insert(IndexKey::Level2);
    }
    keys
}

/// The number and the combined size of a group of volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeTotals {
    /// The number of volumes.
    pub volumes: usize,
    /// The sum of their sizes. Volumes are thin, so they may occupy less.
    pub size_bytes: u128,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VolumeTable {
    by_id: Table<VolumeId, Volume>,
    index: Map<(IndexKey, StripeId), (), CHUNK_ENTRIES>,
    /// The totals of the keys that [`Self::totals`] supports. No entry is zero.
    totals: Map<IndexKey, VolumeTotals, CHUNK_ENTRIES>,
}

impl VolumeTable {
    pub(super) fn by_id(&self) -> &Table<VolumeId, Volume> {
        &self.by_id
    }

    /// Inserts or replaces a volume.
    pub(crate) fn put(&mut self, mut volume: Volume) {
        // Only the stripes store a chosen minimum, and a replica's label can correct theirs.
        let stored = volume.lowest_stripe().min_replicas;
        volume.settings.min_replicas = volume.settings.min_replicas.and(Some(stored));
        self.reindex(volume.id, Some(&volume));
        self.by_id.put(volume.id, volume);
    }

    /// Adds the stripe of a stored record or of an adoption to its volume. The lowest stripe supplies the
    /// volume's fields, except that any replica may know a later epoch or size.
    pub(crate) fn merge(&mut self, record: Volume) {
        let Some(held) = self.by_id.get(record.id).cloned() else { return self.put(record) };
        let rank = |it: &Volume| (it.phase == LifecyclePhase::Deleting, it.lowest_stripe().id);
        let (mut volume, other) =
            if rank(&record) < rank(&held) { (record, held) } else { (held, record) };
        if volume.phase == other.phase {
            volume.epoch = volume.epoch.max(other.epoch);
            volume.size_bytes = volume.size_bytes.max(other.size_bytes);
            volume.snapshots_unchecked |= other.snapshots_unchecked;
            volume.origin = volume.origin.or(other.origin);
            other.stripes.into_iter().for_each(|it| volume.put_stripe(it));
        }
        self.put(volume);
    }

    pub(super) fn remove(&mut self, id: VolumeId) {
        self.reindex(id, None);
        self.by_id.remove(id);
    }

    /// The volumes that have a key, in the order of their ids.
    pub(super) fn find(&self, key: IndexKey) -> impl Iterator<Item = &Volume> {
        self.find_stripes(key).map(|stripe| stripe.volume)
    }

    /// The stripes that have a key, in the order of their ids.
    pub(super) fn find_stripes(&self, key: IndexKey) -> impl Iterator<Item = StripeRef<'_>> {
        self.find_between(key.clone(), key).map(|(_, stripe)| stripe)
    }

    /// The entries that have a key from `first` to `last`, in the order of those keys.
    pub(super) fn find_between(
        &self,
        first: IndexKey,
        last: IndexKey,
    ) -> impl Iterator<Item = (&IndexKey, StripeRef<'_>)> {
        let entries = keys_between(&self.index, (first, FIRST_STRIPE), (last, LAST_STRIPE));
        entries.filter_map(|(key, id)| Some((key, self.by_id.get(id.volume())?.stripe(*id)?)))
    }

    /// The totals of the entries that have the key of a disk or an engine, or `Encrypted`.
    pub(super) fn totals(&self, key: &IndexKey) -> VolumeTotals {
        self.totals.get(key).copied().unwrap_or_default()
    }

    /// Updates the indexes for a volume that is about to be replaced by `new`.
    fn reindex(&mut self, id: VolumeId, new: Option<&Volume>) {
        let describe = |volume: Option<&Volume>| {
            volume.map(|it| (index_keys(it), u128::from(it.replica_bytes()))).unwrap_or_default()
        };
        let ((old_keys, old_bytes), (new_keys, new_bytes)) =
            (describe(self.by_id.get(id)), describe(new));
        for entry @ (key, _) in old_keys.union(&new_keys) {
            let (had, has) = (old_keys.contains(entry), new_keys.contains(entry));
            match (had, has) {
                (false, _) => _ = self.index.insert_cow(entry.clone(), ()),
                (_, false) => _ = self.index.remove_cow(entry),
                _ if old_bytes == new_bytes => continue,
                _ => {}
            }
            if key.has_totals() {
                let VolumeTotals { volumes, size_bytes } = self.totals(key);
                let volumes = volumes + usize::from(has) - usize::from(had);
                let size_bytes =
                    size_bytes + u128::from(has) * new_bytes - u128::from(had) * old_bytes;
                match volumes {
                    0 => self.totals.remove_cow(key),
                    _ => self.totals.insert_cow(key.clone(), VolumeTotals { volumes, size_bytes }),
                };
            }
        }
    }
}
