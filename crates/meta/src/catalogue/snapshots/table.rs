//! The snapshots and their indexes. Every change passes through [`SnapshotTable::reindex`].

use crate::catalogue::{
    Snapshot, SnapshotStage,
    range::keys_between,
    table::{CHUNK_ENTRIES, Table},
};
use holdfast_types::{Lsn, SnapshotId, VolumeId};
use immutable_chunkmap::map::Map;
use std::{collections::BTreeSet, sync::Arc};

/// A property by which snapshots can be found. Only listed snapshots have names and groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Volume(VolumeId),
    /// A [fragment](Snapshot::is_fragment) waits for its snapshot, and has no other key.
    Fragment(VolumeId),
    Creating(VolumeId),
    Deleting(VolumeId),
    Provisional,
    /// `VOLUME@NAME`.
    FullName(Arc<str>),
    Name(Arc<str>),
    Group(SnapshotId),
    GroupName(Arc<str>),
}

fn keys(snapshot: &Snapshot) -> BTreeSet<Key> {
    if snapshot.is_fragment() {
        return BTreeSet::from([Key::Fragment(snapshot.volume)]);
    }
    let mut keys = BTreeSet::from([Key::Volume(snapshot.volume)]);
    keys.extend(match snapshot.stage {
        SnapshotStage::Creating(_) => Some(Key::Creating(snapshot.volume)),
        SnapshotStage::Ready(_) => None,
        SnapshotStage::Deleting => Some(Key::Deleting(snapshot.volume)),
    });
    keys.extend(snapshot.is_provisional().then_some(Key::Provisional));
    if let Some(name) = snapshot.label.name.as_ref().filter(|_| snapshot.is_listed()) {
        keys.insert(Key::FullName(snapshot.volume_name.at(name).as_str().into()));
        keys.insert(Key::Name(name.as_str().into()));
        if let Some(group) = snapshot.label.group {
            keys.extend([Key::Group(group), Key::GroupName(name.as_str().into())]);
        }
    }
    keys
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotTable {
    by_id: Table<SnapshotId, Snapshot>,
    index: Map<(Key, SnapshotId), (), CHUNK_ENTRIES>,
}

impl SnapshotTable {
    pub(crate) fn by_id(&self) -> &Table<SnapshotId, Snapshot> {
        &self.by_id
    }

    /// Adds what one stripe has of a snapshot. The stripes may come in any order.
    pub(crate) fn merge(&mut self, record: Snapshot) {
        let id = record.id.whole();
        self.put(record);
        let Some(mut whole) = self.by_id.get(id).cloned() else { return };
        for part in id.stripes().skip(1) {
            let lsn = self.by_id.get(part).and_then(Snapshot::lsn);
            whole.further_lsns.extend(lsn.map(|lsn| (part.place().index, lsn)));
            self.remove(part);
        }
        self.put(whole);
    }

    /// Removes everything of a volume.
    pub(crate) fn remove_all(&mut self, volume: VolumeId) {
        let all = self.find(Key::Volume(volume)).chain(self.find(Key::Fragment(volume)));
        for id in all.map(|it| it.id).collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    /// Inserts or replaces a snapshot.
    pub(crate) fn put(&mut self, mut snapshot: Snapshot) {
        // The stored form has no other LSNs, and a reloaded catalogue must be equal.
        let is_ready = snapshot.lsn().is_some();
        snapshot.further_lsns.retain(|_, lsn| is_ready && *lsn != Lsn::ZERO);
        self.reindex(snapshot.id, keys(&snapshot));
        self.by_id.put(snapshot.id, snapshot);
    }

    pub(crate) fn remove(&mut self, id: SnapshotId) {
        self.reindex(id, BTreeSet::new());
        self.by_id.remove(id);
    }

    /// The snapshots that have a key, in the order of their ids.
    pub(super) fn find(&self, key: Key) -> impl Iterator<Item = &Snapshot> {
        self.find_between(key.clone(), key)
    }

    /// The snapshots that have a key from `first` to `last`, in the order of those keys.
    pub(super) fn find_between(&self, first: Key, last: Key) -> impl Iterator<Item = &Snapshot> {
        let (low, high) = (SnapshotId::from_u128(0), SnapshotId::from_u128(u128::MAX));
        let entries = keys_between(&self.index, (first, low), (last, high));
        entries.filter_map(|(_, id)| self.by_id.get(*id))
    }

    fn reindex(&mut self, id: SnapshotId, new: BTreeSet<Key>) {
        let old = self.by_id.get(id).map(keys).unwrap_or_default();
        for key in old.difference(&new) {
            self.index.remove_cow(&(key.clone(), id));
        }
        for key in new.difference(&old) {
            self.index.insert_cow((key.clone(), id), ());
        }
    }
}
