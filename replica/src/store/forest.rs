//! The maps of a disk and their ancestry (ADR 0052).
//!
//! A *head* is the writable map of a replica, and a *frozen* map is a snapshot. Any map may have a
//! frozen parent, with which it shares the pages and slots that it has not changed. A physical slot
//! never changes its volume address, and belongs to the oldest map that names it.

use super::{
    counts::CountScan,
    interior::SharedPages,
    page::TreeKind,
    sorted::SortedSet,
    tree::PageTree,
    volume::{StoredReplica, VOLUMES_MAX},
};
use holdfast_io::DiskError;
use holdfast_types::{IdMap, Lsn, SnapshotId, StripeId};
use std::cell::Cell;
use std::{collections::BTreeSet, ops::RangeInclusive};

/// The maximum number of maps on a disk. It is more than twice a cluster's limit on snapshots.
pub(super) const MAPS_MAX: usize = 1 << 18;

/// Names a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MapId {
    /// The writable map of a replica.
    Head(StripeId),
    /// A snapshot.
    Frozen(SnapshotId),
    /// The map that a catch-up fills in order to freeze it or to replace the head with it.
    Staging(StripeId),
}

impl From<StripeId> for MapId {
    fn from(stripe: StripeId) -> Self {
        Self::Head(stripe)
    }
}

/// The ancestry of a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lineage {
    /// The volume id that the page headers and block checksums are bound to. A map inherits it.
    pub(super) family: StripeId,
    /// The index of the parent.
    pub(super) parent: Option<u32>,
    /// The LSN of the last revert, or of the snapshot that the volume was cloned from.
    pub(super) since: Lsn,
}

impl Lineage {
    /// Returns the lineage of a map without a parent.
    pub(super) fn root(stripe: StripeId) -> Self {
        Self { family: stripe, parent: None, since: Lsn::ZERO }
    }
}

/// Why a frozen map is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    /// The map is a snapshot of a replica on this disk.
    Listed = 0,
    /// The map may have clones on other disks. It stays while it has children, so that they share
    /// it after a move.
    Origin = 1,
    /// The snapshot is deleted, and its map stays only while it has several children.
    Hidden = 2,
}

impl Retention {
    /// Whether a map with this many children stays.
    pub(super) fn keeps(self, children: usize) -> bool {
        match self {
            Self::Listed => true,
            Self::Origin => children > 0,
            Self::Hidden => children > 1,
        }
    }
}

/// Whether the interior pages of a frozen map are in memory.
#[derive(Debug)]
pub(super) enum Residency {
    Unloaded,
    Loading {
        /// The number of pages that are queued or being read.
        pending: u32,
        failure: Option<Unreadable>,
    },
    Loaded,
    Failed(Unreadable),
}

/// Why a page of a map cannot be used.
#[derive(Clone, Debug)]
pub(crate) enum Unreadable {
    Damaged,
    Disk(DiskError),
}

/// The state that only a frozen map has.
#[derive(Debug)]
pub(super) struct Frozen {
    pub(super) id: SnapshotId,
    /// The map's pages were written by this checkpoint or earlier, and its children's own pages by
    /// later ones.
    pub(super) generation: u64,
    /// The number of pages in the map.
    pub(super) pages: u64,
    pub(super) retention: Retention,
    /// Once the collector has begun, the leaves below this one are freed or belong to the child.
    pub(super) cursor: Option<u64>,
    pub(super) children: Vec<u32>,
    pub(super) residency: Residency,
    /// The time of the map's last use, which decides when its interior pages are evicted.
    pub(super) used_ms: u64,
    /// The collector skips the map until this time, because a catch-up needs it.
    pub(super) pinned_until_ms: u64,
    /// A page that may be this map's has failed its checksum since the disk was opened.
    pub(super) may_be_damaged: bool,
}

impl Frozen {
    /// Whether the map's retention and its children prevent its collection.
    pub(super) fn is_kept(&self) -> bool {
        self.retention.keeps(self.children.len())
    }

    pub(super) fn new(id: SnapshotId, generation: u64, pages: u64, retention: Retention) -> Self {
        Self {
            id,
            generation,
            pages,
            retention,
            cursor: None,
            children: Vec::new(),
            residency: Residency::Unloaded,
            used_ms: 0,
            pinned_until_ms: 0,
            may_be_damaged: false,
        }
    }
}

/// The maps of a disk, by their index in the catalogue.
pub(super) struct Volumes {
    entries: Vec<Option<StoredReplica>>,
    /// The indexes below `entries.len()` that are not in use.
    unused: BTreeSet<u32>,
    /// The indexes of the replicas that are not being removed.
    by_id: IdMap<StripeId, u32>,
    /// The entry of `by_id` that was found last. One request looks it up several times.
    recent: Cell<Option<(StripeId, u32)>>,
    /// The indexes of the staging heads, and of the frozen maps that may be read or forked.
    by_name: IdMap<MapId, u32>,
    /// All frozen maps, by volume and LSN.
    frozen: BTreeSet<(StripeId, Lsn, u32)>,
    /// The maps whose page the next checkpoint must write.
    pub(super) dirty: SortedSet<u32>,
    /// The on-disk tree of the maps' catalogue pages.
    pub(super) catalogue: PageTree,
    pub(super) scan: CountScan,
    shared_pages: SharedPages,
}

impl Volumes {
    pub(super) fn new() -> Self {
        Self {
            entries: Vec::new(),
            unused: BTreeSet::new(),
            by_id: IdMap::default(),
            recent: Cell::default(),
            by_name: IdMap::default(),
            frozen: BTreeSet::new(),
            dirty: SortedSet::default(),
            catalogue: PageTree::new(TreeKind::Catalogue, [0; 16]),
            scan: CountScan::default(),
            shared_pages: SharedPages::default(),
        }
    }

    #[inline]
    pub(super) fn index(&self, map: impl Into<MapId>) -> Option<u32> {
        match (map.into(), self.recent.get()) {
            (MapId::Head(stripe), Some((recent, index))) if stripe == recent => Some(index),
            (map, _) => self.find(map),
        }
    }

    #[inline(never)]
    fn find(&self, map: MapId) -> Option<u32> {
        match map {
            MapId::Head(stripe) => {
                let index = *self.by_id.get(&stripe)?;
                self.recent.set(Some((stripe, index)));
                Some(index)
            }
            other => self.by_name.get(&other).copied(),
        }
    }

    pub(super) fn get(&self, index: u32) -> Option<&StoredReplica> {
        self.entries.get(index as usize)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut StoredReplica> {
        self.entries.get_mut(index as usize)?.as_mut()
    }

    pub(super) fn named(&self, map: impl Into<MapId>) -> Option<&StoredReplica> {
        self.get(self.index(map)?)
    }

    pub(super) fn frozen(&self, index: u32) -> Option<&Frozen> {
        self.get(index)?.frozen.as_deref()
    }

    pub(super) fn frozen_mut(&mut self, index: u32) -> Option<&mut Frozen> {
        self.get_mut(index)?.frozen.as_deref_mut()
    }

    pub(super) fn frozen_count(&self) -> u64 {
        self.frozen.len() as u64
    }

    /// Iterates over all maps with their indexes, including those being removed.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &StoredReplica)> {
        (0..).zip(&self.entries).filter_map(|(index, entry)| Some((index, entry.as_ref()?)))
    }

    /// Iterates over the indexes of a volume's frozen maps in a range of LSNs, oldest first.
    pub(super) fn frozen_of(
        &self,
        stripe: StripeId,
        lsns: RangeInclusive<Lsn>,
    ) -> impl DoubleEndedIterator<Item = u32> {
        let (first, last) = lsns.into_inner();
        self.frozen
            .range((stripe, first.min(last), 0)..=(stripe, last, u32::MAX))
            .map(|(.., index)| *index)
    }

    pub(super) fn parent(&self, index: u32) -> Option<u32> {
        self.get(index)?.lineage.parent
    }

    pub(super) fn children(&self, index: u32) -> &[u32] {
        self.frozen(index).map_or(&[], |frozen| &frozen.children)
    }

    /// Whether a map exists, and neither a removal nor the collector has begun to free it.
    pub(super) fn is_intact(&self, index: u32) -> bool {
        self.get(index).is_some_and(|it| !it.removing)
            && self.frozen(index).is_none_or(|it| it.cursor.is_none())
    }

    /// Iterates over a map's ancestors, nearest first.
    pub(super) fn ancestors(&self, index: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(self.parent(index), |index| self.parent(*index))
    }

    /// Returns the LSN and the generation of a frozen map, or zeroes for none.
    pub(super) fn frozen_at(&self, index: Option<u32>) -> (Lsn, u64) {
        let at = |index| Some((self.get(index)?.state.applied, self.frozen(index)?.generation));
        index.and_then(at).unwrap_or((Lsn::ZERO, 0))
    }

    /// Returns the birth LSN and the page generation up to which a map's leaf belongs to an
    /// ancestor. If the collector has already passed this leaf in the parent, the grandparent's
    /// values apply.
    pub(super) fn inherited_upto(&self, index: u32, leaf: u64) -> (Lsn, u64) {
        let is_passed = |parent: &u32| {
            self.frozen(*parent).is_some_and(|it| it.cursor.is_some_and(|cursor| leaf < cursor))
        };
        self.frozen_at(self.ancestors(index).find(|parent| !is_passed(parent)))
    }

    /// Whether there is an index for another map. A disk without snapshots uses only the indexes
    /// that older releases accept.
    pub(super) fn has_index(&self, snapshots: bool) -> bool {
        let lowest = self.unused.first().map_or(self.entries.len(), |index| *index as usize);
        lowest < if snapshots { MAPS_MAX } else { VOLUMES_MAX }
    }

    /// Whether a replica of `volume` may be added.
    pub(super) fn accepts(&self, stripe: StripeId, snapshots: bool) -> bool {
        !self.by_id.contains_key(&stripe)
            && self.by_id.len() < VOLUMES_MAX
            && self.has_index(snapshots)
    }

    /// Adds a map at the lowest free index, below the parent that its lineage names.
    ///
    /// # Panics
    /// If its name is in use, or [`Self::has_index`] is false.
    pub(super) fn add(&mut self, map: StoredReplica) -> u32 {
        let index = self.unused.first().map_or(self.entries.len() as u32, |index| *index);
        let parent = map.lineage.parent;
        assert!(self.insert(index, map), "the caller checked the name and the limit");
        self.set_parent(index, parent);
        index
    }

    /// Inserts a map without linking it to its parent. Returns `false` if it is a duplicate replica
    /// or its index is out of range.
    pub(super) fn insert(&mut self, index: u32, mut map: StoredReplica) -> bool {
        if index as usize >= MAPS_MAX
            || (map.is_replica() && self.by_id.contains_key(&map.state.stripe))
        {
            return false;
        }
        while self.entries.len() <= index as usize {
            self.unused.insert(self.entries.len() as u32);
            self.entries.push(None);
        }
        self.unused.remove(&index);
        if map.counts.known().is_none() {
            self.scan.waiting.insert(index);
        }
        if map.lineage.parent.is_some() {
            map.map.share_pages(&mut self.shared_pages);
        }
        self.entries[index as usize] = Some(map);
        self.register(index);
        true
    }

    /// Indexes a map by its name. If two frozen maps have the same id, the listed one is indexed.
    pub(super) fn register(&mut self, index: u32) {
        let Some(map) = self.get(index) else { return };
        let (name, stripe, lsn) = (map.name(), map.state.stripe, map.state.applied);
        match map.frozen.as_deref().map(|frozen| (frozen.retention, frozen.cursor)) {
            None if map.removing => {}
            None if map.staging => drop(self.by_name.insert(name, index)),
            None => {
                self.recent.take();
                self.by_id.insert(stripe, index);
            }
            Some((retention, cursor)) => {
                self.frozen.insert((stripe, lsn, index));
                if cursor.is_none()
                    && (retention == Retention::Listed || !self.by_name.contains_key(&name))
                {
                    self.by_name.insert(name, index);
                }
            }
        }
    }

    /// Removes a map from the name index, so that another map may use its name.
    pub(super) fn unregister(&mut self, index: u32) {
        let Some(name) = self.get(index).map(StoredReplica::name) else { return };
        match name {
            _ if self.index(name) != Some(index) => {}
            MapId::Head(stripe) => {
                self.recent.take();
                self.by_id.remove(&stripe);
            }
            _ => drop(self.by_name.remove(&name)),
        }
    }

    /// Whether a map can be found under its name.
    pub(super) fn is_named(&self, index: u32) -> bool {
        self.get(index).is_some_and(|map| self.index(map.name()) == Some(index))
    }

    /// Moves a map below another parent, and marks it dirty.
    pub(super) fn set_parent(&mut self, index: u32, parent: Option<u32>) {
        self.unlink(index);
        let Some(map) = self.get_mut(index) else { return };
        map.lineage.parent = parent;
        self.link(index);
        self.dirty.insert(index);
    }

    /// Adds a map to its parent's list of children.
    pub(super) fn link(&mut self, index: u32) {
        if let Some(parent) = self.parent(index).and_then(|parent| self.frozen_mut(parent)) {
            parent.children.push(index);
        }
    }

    fn unlink(&mut self, index: u32) {
        if let Some(parent) = self.parent(index).and_then(|parent| self.frozen_mut(parent)) {
            parent.children.retain(|child| *child != index);
        }
    }

    /// Marks a head as being removed, so that its name may be used again.
    pub(super) fn start_removal(&mut self, head: MapId) -> Option<u32> {
        let index = self.index(head)?;
        self.unregister(index);
        self.get_mut(index)?.removing = true;
        self.dirty.insert(index);
        Some(index)
    }

    /// Forgets a map whose removal is durable.
    pub(super) fn forget(&mut self, index: u32) {
        self.unlink(index);
        if let Some(map) = self.entries[index as usize].take() {
            self.frozen.remove(&(map.state.stripe, map.state.applied, index));
        }
        self.dirty.remove(index);
        self.unused.insert(index);
    }
}
