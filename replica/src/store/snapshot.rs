//! Freezes maps, forks heads from frozen maps, and lists a replica's snapshots.
//!
//! Every change here is atomic with the next checkpoint. None may happen while one is running,
//! except hiding a map.

use super::{
    NotReady, SlotStore, Torn, VolumeState,
    forest::{Frozen, Lineage, MapId, Residency, Retention},
    volume::StoredReplica,
};
use holdfast_types::{Lsn, SnapshotId, StripeId};
use holdfast_wire::snapshot::{FrozenMap, Revert, SnapshotReport, SourceMaps};
use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

/// How long a catch-up's use of a frozen map keeps the collector away. It exceeds the time that a
/// sink needs to store one reply.
const PIN_MS: u64 = 10_000;

pub(super) const ALL_LSNS: RangeInclusive<Lsn> = Lsn::ZERO..=Lsn::new(u64::MAX);

/// Whether a history id and an LSN identify one state of a clone's origin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OriginLogs {
    Unique,
    /// A rollback may have left two logs with the same history id.
    Ambiguous,
}

impl SlotStore {
    pub(crate) fn distrust_origins(&mut self) {
        self.origin_logs = OriginLogs::Ambiguous;
    }

    /// Whether a clone may build on a state of its origin that it knows only by its LSN.
    pub(crate) fn trusts_origins(&self) -> bool {
        self.origin_logs == OriginLogs::Unique
    }

    /// Whether a map can be read.
    pub(crate) fn has_map(&self, map: MapId) -> bool {
        self.volumes.index(map).is_some()
    }

    /// Returns the id that the map's block checksums are bound to.
    pub(crate) fn family(&self, map: impl Into<MapId>) -> StripeId {
        let map = map.into();
        let Some(entry) = self.volumes.named(map) else {
            unreachable!("{map:?} is not on this disk")
        };
        entry.lineage.family
    }

    /// Returns the LSN of a head's last revert, or of the snapshot that it was cloned from. It is
    /// above the applied LSN while a catch-up takes the head across that revert.
    pub(crate) fn since(&self, stripe: StripeId) -> Lsn {
        self.volumes.named(stripe).map_or(Lsn::ZERO, |head| head.lineage.since)
    }

    /// Returns the LSN of a map's parent, or zero.
    pub(crate) fn parent_lsn(&self, map: impl Into<MapId>) -> Lsn {
        self.volumes
            .frozen_at(self.volumes.index(map).and_then(|index| self.volumes.parent(index)))
            .0
    }

    /// Returns the birth LSN up to which a head must copy a slot instead of overwriting it.
    pub(crate) fn copy_upto(&self, map: impl Into<MapId>) -> Lsn {
        self.volumes.named(map).map_or(Lsn::ZERO, |head| head.copy_upto)
    }

    /// Returns the most pages that a leaf of a head can have after its next update.
    pub(crate) fn leaf_pages_max(&self, stripe: StripeId) -> u64 {
        let may_have_annex = |it: &StoredReplica| it.copy_upto > Lsn::ZERO || it.redirected > 0;
        1 + u64::from(self.volumes.named(stripe).is_some_and(may_have_annex))
    }

    /// Returns the state of a frozen map, whose `applied` is the snapshot's LSN.
    pub(crate) fn frozen_state(&self, id: SnapshotId) -> Option<&VolumeState> {
        Some(&self.volumes.named(MapId::Frozen(id))?.state)
    }

    /// Records that a page of `map` is damaged. Any of its ancestors may share that page.
    pub(crate) fn note_damage(&mut self, map: MapId) {
        let Some(index) = self.volumes.index(map) else { return };
        let sharers: Vec<u32> = self.volumes.ancestors(index).chain([index]).collect();
        for index in sharers {
            if let Some(frozen) = self.volumes.frozen_mut(index) {
                frozen.may_be_damaged = true;
            }
        }
    }

    /// Whether a catch-up that builds on this frozen map could inherit a damaged page.
    pub(crate) fn may_be_damaged(&self, id: SnapshotId) -> bool {
        let frozen = self.volumes.index(MapId::Frozen(id)).and_then(|it| self.volumes.frozen(it));
        frozen.is_some_and(|it| it.may_be_damaged)
    }

    /// Returns the number of pages in a map, or zero if it does not exist.
    pub(crate) fn page_count(&self, map: impl Into<MapId>) -> u64 {
        let count = |entry: &StoredReplica| {
            entry.frozen.as_ref().map_or_else(|| entry.map.page_count(), |it| it.pages)
        };
        self.volumes.named(map).map_or(0, count)
    }

    /// Makes the next checkpoint write the format that older releases refuse.
    pub(crate) fn enable_snapshots(&mut self) {
        self.has_snapshots = true;
    }

    /// Whether a head can be frozen now, because a checkpoint has stored all of it.
    pub(crate) fn is_stored(&self, head: impl Into<MapId>) -> bool {
        self.checkpoint.is_none()
            && self.volumes.named(head).is_some_and(|head| head.map.dirty_pages() == 0)
    }

    /// Whether the disk is below its limit on maps.
    pub(crate) fn can_add_map(&self) -> bool {
        self.volumes.has_index(true)
    }

    /// Whether the disk's current format has room for another head.
    pub(crate) fn can_add_head(&self) -> bool {
        self.volumes.has_index(self.has_snapshots)
    }

    /// Freezes a head as `map`, whose `parent` is ignored. A replica's head continues below the
    /// frozen map, and a staging head becomes it. The map is listed as a snapshot if it belongs to
    /// the head's volume, and is kept as an origin otherwise.
    ///
    /// # Panics
    /// Unless [`Self::is_stored`] and [`Self::can_add_map`] hold.
    pub(crate) fn freeze(&mut self, head: MapId, map: &FrozenMap) {
        assert!(self.is_stored(head), "only stored pages are frozen");
        self.enable_snapshots();
        if let Some(namesake) = self.volumes.index(MapId::Frozen(map.id)) {
            self.retain(namesake, Retention::Hidden);
            self.volumes.unregister(namesake);
        }
        let Some(index) = self.volumes.index(head) else { unreachable!("the head is stored") };
        let (_, marked_upto) = self.volumes.inherited_upto(index, 0);
        if matches!(head, MapId::Staging(_)) {
            self.volumes.unregister(index);
        }
        let Some(entry) = self.volumes.get_mut(index) else { unreachable!("the head is stored") };
        let own = entry.map.pages().filter(|(.., page)| page.generation > marked_upto);
        own.flat_map(|(.., it)| it.pages()).for_each(|page| self.frozen_pages.insert(page));
        let pages = entry.map.page_count();
        let retention =
            if map.stripe == entry.state.stripe { Retention::Listed } else { Retention::Origin };
        let mut frozen =
            Box::new(Frozen::new(map.id, self.superblock.generation, pages, retention));
        let state = VolumeState {
            stripe: map.stripe,
            history: map.history,
            blocks: map.blocks,
            applied: map.lsn,
            fetched: Lsn::ZERO,
            base: None,
            reverts: Vec::new(),
            torn: Torn::No,
            epochs: Vec::new(),
            replica_label: map.label.as_deref().unwrap_or_default().into(),
            ..entry.state.clone()
        };
        let lineage = Lineage { since: map.since, ..entry.lineage };
        self.shared_pages -= std::mem::take(&mut entry.shared_pages);
        let frozen_index = if entry.staging {
            (frozen.residency, frozen.used_ms) = (Residency::Loaded, self.now_ms);
            frozen.pinned_until_ms = self.now_ms + PIN_MS;
            (entry.state, entry.lineage, entry.staging, entry.frozen) =
                (state, lineage, false, Some(frozen));
            self.frozen_loads.resident.push(index);
            self.volumes.register(index);
            self.volumes.set_parent(index, lineage.parent);
            index
        } else {
            (entry.copy_upto, entry.shared_pages) = (map.lsn, pages);
            self.shared_pages += pages;
            let (map, frozen) = (entry.map.unloaded(), Some(frozen));
            let (counts, redirected) = (std::mem::take(&mut entry.counts), entry.redirected);
            let frozen_index = self.volumes.add(StoredReplica {
                counts,
                redirected,
                map,
                lineage,
                frozen,
                ..StoredReplica::new(state)
            });
            self.volumes.set_parent(index, Some(frozen_index));
            frozen_index
        };
        self.retain(frozen_index, retention);
    }

    /// Succeeds if a head can be forked from a frozen map now, and starts loading it otherwise.
    ///
    /// # Panics
    /// If the map is not here.
    pub(crate) fn prepare_fork(&mut self, origin: SnapshotId) -> Result<(), NotReady> {
        let Some(index) = self.volumes.index(MapId::Frozen(origin)) else {
            unreachable!("the caller checked that the origin exists")
        };
        self.pin_frozen(origin);
        self.tree_of(index)
    }

    /// Builds a head below a prepared frozen map, or an empty one.
    fn fork(
        &mut self,
        state: VolumeState,
        origin: Option<SnapshotId>,
        since: Lsn,
    ) -> StoredReplica {
        assert!(self.checkpoint.is_none(), "a map cannot be forked during a checkpoint");
        self.enable_snapshots();
        let mut head = StoredReplica::new(state);
        head.lineage.since = since;
        let Some(origin) = origin else { return head };
        let index =
            self.volumes.index(MapId::Frozen(origin)).filter(|index| self.is_loaded(*index));
        let Some(parent) = index.and_then(|index| self.volumes.get_mut(index)) else {
            unreachable!("`prepare_fork` loaded the origin")
        };
        (head.map, head.redirected) = (parent.map.fork(), parent.redirected);
        head.lineage = Lineage { family: parent.lineage.family, parent: index, since };
        (head.copy_upto, head.shared_pages) = (parent.state.applied, head.map.page_count());
        self.shared_pages += head.shared_pages;
        // The map now has its child, so it no longer needs the pin.
        if let Some(frozen) = &mut parent.frozen {
            frozen.pinned_until_ms = 0;
        }
        self.collector.rescan();
        head
    }

    /// Adds a replica with the content of a prepared frozen map. Returns `false` if the replica
    /// exists or the disk is at its limit.
    pub(crate) fn add_clone(&mut self, state: VolumeState, origin: SnapshotId) -> bool {
        let accepts = self.volumes.accepts(state.stripe, true);
        if accepts {
            let since = state.applied;
            let head = self.fork(state, Some(origin), since);
            self.volumes.add(head);
        }
        accepts
    }

    /// Replaces a volume's staging head with a new one, below a prepared frozen map or empty.
    ///
    /// # Panics
    /// Unless the replica is here and [`Self::can_add_map`] holds.
    pub(crate) fn add_staging(&mut self, stripe: StripeId, origin: Option<SnapshotId>) {
        self.remove_head(MapId::Staging(stripe));
        let Some(state) = self.volume(stripe).cloned() else {
            unreachable!("the caller checked that the replica exists")
        };
        let head = self.fork(state, origin, Lsn::ZERO);
        self.volumes.add(StoredReplica { staging: true, ..head });
    }

    /// Makes the staging head the replica's head, as of a revert at `since`. The old head is
    /// removed in the background.
    ///
    /// # Panics
    /// Unless both heads exist.
    pub(crate) fn switch_to_staging(&mut self, stripe: StripeId, since: Lsn) {
        let (Some(state), Some(index)) =
            (self.volume(stripe).cloned(), self.volumes.index(MapId::Staging(stripe)))
        else {
            unreachable!("the caller has staged a head")
        };
        self.remove_head(MapId::Head(stripe));
        self.volumes.unregister(index);
        let Some(head) = self.volumes.get_mut(index) else {
            unreachable!("the staged head was looked up above")
        };
        (head.state, head.staging, head.lineage.since) = (state, false, since);
        self.volumes.register(index);
        self.volumes.dirty.insert(index);
        self.scan_for_folds(index);
    }

    /// Replaces a replica's head with a new one, below a prepared frozen map or empty.
    ///
    /// # Panics
    /// Unless the replica is here and [`Self::can_add_map`] holds.
    pub(crate) fn replace_head(
        &mut self,
        stripe: StripeId,
        origin: Option<SnapshotId>,
        since: Lsn,
    ) {
        self.add_staging(stripe, origin);
        self.switch_to_staging(stripe, since);
    }

    /// Empties the head of a replica that has applied no record, and forgets what it has fetched.
    /// Unlike a fork, this does not change the disk's format.
    ///
    /// # Panics
    /// During a checkpoint, or unless [`Self::can_add_head`] holds.
    pub(crate) fn clear_head(&mut self, stripe: StripeId) {
        let Some(state) = self.volume(stripe).cloned() else { return };
        assert!(self.checkpoint.is_none(), "a head cannot be replaced during a checkpoint");
        self.remove_head(MapId::Head(stripe));
        self.volumes.add(StoredReplica::new(VolumeState {
            fetched: Lsn::ZERO,
            base: None,
            ..state
        }));
    }

    /// Performs the revert at `at` to a prepared snapshot, and remembers it.
    pub(crate) fn revert(&mut self, stripe: StripeId, id: SnapshotId, at: Lsn) {
        self.replace_head(stripe, Some(id), at);
        let snapshot = self.volumes.named(MapId::Frozen(id));
        let revert =
            snapshot.map(|it| Revert { at, to: it.state.applied, since: it.lineage.since });
        if let Some((state, revert)) = self.volume_mut(stripe).zip(revert) {
            state.add_revert(revert);
        }
    }

    /// Records that a catch-up takes a head, which has every change up to `base`, across the revert
    /// at `since`.
    pub(crate) fn cross_revert(&mut self, stripe: StripeId, base: Lsn, since: Lsn) {
        let Some(index) = self.volumes.index(stripe) else { return };
        self.enable_snapshots();
        self.volumes.dirty.insert(index);
        if let Some(head) = self.volumes.get_mut(index) {
            (head.state.base, head.lineage.since) = (Some(base), since);
        }
    }

    /// Keeps a frozen map from being collected for a while, even if it is deleted. Otherwise a
    /// schedule that deletes the oldest snapshot could keep a long rebuild from ever ending.
    pub(crate) fn pin_frozen(&mut self, id: SnapshotId) {
        let index = self.volumes.index(MapId::Frozen(id));
        if let Some(frozen) = index.and_then(|index| self.volumes.frozen_mut(index)) {
            frozen.pinned_until_ms = self.now_ms + PIN_MS;
        }
    }

    fn listed_index(&self, stripe: StripeId, id: SnapshotId) -> Option<u32> {
        let index = self.volumes.index(MapId::Frozen(id))?;
        self.volumes.is_listed(index, stripe).then_some(index)
    }

    /// Whether `id` is a snapshot of the replica of `volume`.
    pub(crate) fn is_listed(&self, stripe: StripeId, id: SnapshotId) -> bool {
        self.listed_index(stripe, id).is_some()
    }

    /// Deletes a snapshot of `volume`, if it has it. The collector frees its space.
    pub(crate) fn delete_snapshot(&mut self, stripe: StripeId, id: SnapshotId) {
        if let Some(index) = self.listed_index(stripe, id) {
            self.retain(index, Retention::Hidden);
        }
    }

    /// Makes a frozen map that is already on this disk a snapshot of the replica of its volume.
    pub(crate) fn adopt_snapshot(&mut self, map: &FrozenMap) {
        let Some(replica) = self.volume(map.stripe).map(|state| state.replica) else { return };
        let index = self
            .volumes
            .index(MapId::Frozen(map.id))
            .filter(|index| !self.volumes.is_listed(*index, map.stripe));
        let Some((index, entry)) =
            index.and_then(|index| Some((index, self.volumes.get_mut(index)?)))
        else {
            return;
        };
        entry.state.replica = replica;
        entry.state.replica_label = Arc::from(map.label.as_deref().unwrap_or_default());
        self.retain(index, Retention::Listed);
    }

    /// Whether a deleted snapshot of `volume` still holds space, and its label begins with `prefix`.
    pub(crate) fn has_uncollected(&self, stripe: StripeId, prefix: &[u8]) -> bool {
        let mut unlisted = self.collector.unlisted().filter_map(|index| self.volumes.get(index));
        unlisted.any(|it| it.state.stripe == stripe && it.state.replica_label.starts_with(prefix))
    }

    /// Lists the frozen maps that are kept only as the origin of clones.
    pub(crate) fn origins(&self) -> Vec<SnapshotId> {
        let unlisted = self.collector.unlisted().filter_map(|index| self.volumes.frozen(index));
        unlisted
            .filter(|frozen| frozen.retention == Retention::Origin)
            .map(|frozen| frozen.id)
            .collect()
    }

    /// Turns a deleted snapshot that a catch-up has fetched into an origin, for clones that follow.
    pub(crate) fn keep_as_origin(&mut self, stripe: StripeId, id: SnapshotId) {
        if let Some(index) = self.listed_index(stripe, id) {
            self.retain(index, Retention::Origin);
        }
    }

    /// Turns the hidden fork points above a replica that is being removed into origins. If the
    /// replica has moved, the last clone to follow it needs them to find the shared data there.
    pub(super) fn keep_fork_points(&mut self, stripe: StripeId) {
        let maps = &self.volumes;
        let is_hidden_fork = |index: &u32| {
            maps.is_named(*index)
                && maps
                    .frozen(*index)
                    .is_some_and(|it| it.retention == Retention::Hidden && it.is_kept())
        };
        let ancestors = maps.index(stripe).into_iter().flat_map(|head| maps.ancestors(head));
        let found: Vec<u32> = ancestors.filter(is_hidden_fork).collect();
        found.into_iter().for_each(|index| self.retain(index, Retention::Origin));
    }

    /// Lets an origin be merged into its clone.
    pub(crate) fn release_origin(&mut self, id: SnapshotId) {
        let is_it = |index: &u32| {
            self.volumes
                .frozen(*index)
                .is_some_and(|it| it.id == id && it.retention == Retention::Origin)
        };
        let found: Vec<u32> = self.collector.unlisted().filter(is_it).collect();
        found.into_iter().for_each(|index| self.retain(index, Retention::Hidden));
    }

    fn retain(&mut self, index: u32, retention: Retention) {
        if let Some(frozen) = self.volumes.frozen_mut(index) {
            frozen.retention = retention;
            self.volumes.dirty.insert(index);
            self.collector.set_listed(index, retention == Retention::Listed);
        }
    }

    /// Unlists the snapshots of a replica that is being removed. Their pages need not be written,
    /// because opening the disk does the same. The maps of a damaged replica are never reused.
    pub(super) fn unlist_all(&mut self, stripe: StripeId, damaged: bool) {
        let mut maps: Vec<u32> = self.volumes.frozen_of(stripe, ALL_LSNS).collect();
        for index in &maps {
            if self.volumes.unlist(*index) {
                self.collector.set_listed(*index, false);
            }
        }
        if damaged {
            maps.extend(
                self.volumes
                    .index(stripe)
                    .into_iter()
                    .flat_map(|head| self.volumes.ancestors(head)),
            );
            maps.retain(|index| {
                self.volumes.frozen(*index).is_some_and(|it| it.retention != Retention::Listed)
            });
            maps.into_iter().for_each(|index| self.volumes.unregister(index));
        }
    }

    /// Lists a replica's snapshots up to an LSN, oldest first.
    pub(crate) fn snapshots(&self, stripe: StripeId, upto: Lsn) -> Vec<SnapshotReport> {
        self.volumes.snapshots(stripe, upto)
    }

    /// Returns the oldest snapshot above `lsn` that the head descends from, with its LSN.
    pub(crate) fn snapshot_after(&self, stripe: StripeId, lsn: Lsn) -> Option<(SnapshotId, Lsn)> {
        let lsn_of = |index: u32| self.volumes.frozen_at(Some(index)).0;
        let newer = self
            .volumes
            .ancestors(self.volumes.index(stripe)?)
            .take_while(|index| lsn_of(*index) > lsn);
        let oldest = newer.filter(|index| self.volumes.is_listed(*index, stripe)).last()?;
        Some((self.volumes.frozen(oldest)?.id, lsn_of(oldest)))
    }

    /// Returns the newest usable frozen map of a volume in a range of LSNs whose state is `wanted`.
    pub(crate) fn newest_frozen(
        &self,
        stripe: StripeId,
        lsns: RangeInclusive<Lsn>,
        wanted: impl Fn(&VolumeState) -> bool,
    ) -> Option<SnapshotId> {
        let fits = |index: &u32| {
            self.volumes.is_named(*index)
                && self.volumes.get(*index).is_some_and(|it| wanted(&it.state))
        };
        Some(self.volumes.frozen(self.volumes.frozen_of(stripe, lsns).rfind(fits)?)?.id)
    }

    /// Describes a replica's snapshots and fork points as of `applied` for a catch-up.
    pub(crate) fn source_maps(&self, stripe: StripeId, applied: Lsn) -> SourceMaps {
        let volumes = &self.volumes;
        let Some(head) = volumes.index(stripe) else { return SourceMaps::default() };
        let key = |index: u32| (volumes.frozen_at(Some(index)).0, index);
        let is_usable = |index: &u32| {
            volumes.is_named(*index)
                && key(*index).0 <= applied
                && (volumes.is_listed(*index, stripe) || volumes.is_fork_point(*index))
        };
        let parent = |index: u32| volumes.ancestors(index).find(is_usable);
        // A parent has a lower LSN than its children, so this order puts it first.
        let mut positions = BTreeMap::new();
        let listed = volumes
            .frozen_of(stripe, Lsn::ZERO..=applied)
            .filter(|index| volumes.is_listed(*index, stripe));
        for newest in listed.chain(parent(head)) {
            let mut next = Some(newest);
            while let Some(index) = next.filter(|index| positions.insert(key(*index), 0).is_none())
            {
                next = parent(index);
            }
        }
        positions.values_mut().zip(0..).for_each(|(position, nth)| *position = nth);
        let position = |index: u32| positions.get(&key(index)).copied();
        let describe = |(lsn, index): &(Lsn, u32)| {
            let (entry, id) = (volumes.get(*index)?, volumes.frozen(*index)?.id);
            Some(FrozenMap {
                id,
                stripe: entry.state.stripe,
                history: entry.state.history,
                lsn: *lsn,
                since: entry.lineage.since,
                blocks: entry.state.blocks,
                parent: parent(*index).and_then(position),
                label: volumes
                    .is_listed(*index, stripe)
                    .then(|| entry.state.replica_label.to_vec()),
            })
        };
        SourceMaps {
            // A head that is crossing a revert serves no slots, and its LSN would be out of range.
            since: self.since(stripe).min(applied),
            parent: parent(head).and_then(position),
            frozen: positions.keys().filter_map(describe).collect(),
            reverts: self.volume(stripe).map(|it| it.reverts.clone()).unwrap_or_default(),
        }
    }
}

impl super::forest::Volumes {
    fn is_listed(&self, index: u32, stripe: StripeId) -> bool {
        self.frozen(index).is_some_and(|frozen| frozen.retention == Retention::Listed)
            && self.get(index).is_some_and(|entry| entry.state.stripe == stripe)
    }

    /// Unlists a snapshot whose replica is gone. Returns whether it was listed.
    pub(super) fn unlist(&mut self, index: u32) -> bool {
        let Some(stripe) = self.get(index).map(|entry| entry.state.stripe) else { return false };
        let Some(frozen) = self.frozen(index).filter(|it| it.retention == Retention::Listed) else {
            return false;
        };
        let is_clone =
            |child: &u32| self.get(*child).is_some_and(|child| child.state.stripe != stripe);
        let retention = if frozen.children.iter().any(is_clone) {
            Retention::Origin
        } else {
            Retention::Hidden
        };
        self.frozen_mut(index).map(|frozen| frozen.retention = retention).is_some()
    }

    /// Lists a replica's snapshots up to an LSN, oldest first.
    pub(super) fn snapshots(&self, stripe: StripeId, upto: Lsn) -> Vec<SnapshotReport> {
        let is_listed = |index: &u32| self.is_listed(*index, stripe);
        let report = |index: u32| {
            let state = &self.get(index)?.state;
            let own = self
                .ancestors(index)
                .take_while(|it| self.get(*it).is_some_and(|it| it.state.stripe == stripe));
            let parent = own.into_iter().find(is_listed).and_then(|parent| self.frozen(parent));
            Some(SnapshotReport {
                id: self.frozen(index)?.id,
                lsn: state.applied,
                history: state.history,
                blocks: state.blocks,
                label: state.replica_label.to_vec(),
                parent: parent.map(|parent| parent.id),
                applied: true,
            })
        };
        self.frozen_of(stripe, Lsn::ZERO..=upto).filter(is_listed).filter_map(report).collect()
    }
}
