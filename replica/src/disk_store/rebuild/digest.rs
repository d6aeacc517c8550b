//! Digests for comparing replicas: the checksums of a replica's contents at a given LSN, read back
//! from the device. A hold (`hold`) keeps that state from being overwritten in the meantime.

use crate::disk_store::{
    ReadError, Tag,
    api::{DIGEST_SLOTS_MAX, SlotDigest},
    read::copy_run::CopyRun,
    read::view::{SlotItem, ViewError},
    rebuild::copy::{Copier, CopyKind},
    rebuild::source::bytes_of,
    state::replica::{Replica, ReplicaNo},
};
use crate::store::MapId;
use holdfast_types::{BLOCK_BYTES, Lsn, SLOT_BLOCKS, SLOT_BYTES, SlotNo, SnapshotId};
use holdfast_wire::Refusal;

/// A digest request, processed in batches of slots.
#[derive(Debug)]
pub(crate) struct DigestTask {
    /// The snapshot to read, or `None` for the volume as of `at`.
    snapshot: Option<SnapshotId>,
    at: Lsn,
    /// Slots up to this LSN are left out.
    above: Lsn,
    /// The first slot of the current batch.
    from: u64,
    next: u64,
    end: u64,
    /// The slots in the index, in ascending order. The map may have no leaf for them.
    indexed: Vec<SlotNo>,
    items: Vec<SlotItem>,
    found: Vec<SlotDigest>,
}

impl DigestTask {
    fn new(at: Lsn, from: SlotNo, count: u64) -> Self {
        let (from, end) = (from.get(), from.get().saturating_add(count.min(DIGEST_SLOTS_MAX)));
        let (indexed, items, found) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            snapshot: None,
            at,
            above: Lsn::ZERO,
            from,
            next: from,
            end: end.min(crate::store::MAP_SLOTS_MAX),
            indexed,
            items,
            found,
        }
    }

    pub(crate) fn of_head(replica: &Replica, at: Lsn, from: SlotNo, count: u64) -> Self {
        let mut task = Self::new(at, from, count);
        let slots = replica.index.slots().map(|(slot, _)| slot);
        task.indexed = slots.filter(|slot| (task.from..task.end).contains(&slot.get())).collect();
        task.indexed.sort_unstable();
        task
    }

    pub(crate) fn of_snapshot(snapshot: SnapshotId, above: Lsn, from: SlotNo, count: u64) -> Self {
        Self { snapshot: Some(snapshot), above, ..Self::new(Lsn::ZERO, from, count) }
    }

    pub(crate) fn frozen_map(&self) -> Option<MapId> {
        self.snapshot.map(MapId::Frozen)
    }

    pub(crate) fn rewind(&mut self) {
        self.next = self.from;
        self.items.clear();
    }

    /// Adds the digests of a batch that has been read and verified.
    pub(crate) fn add_batch(&mut self, runs: &[CopyRun]) {
        let mut read = runs.iter().flat_map(|run| run.crcs.iter().copied());
        for SlotItem { slot, mask, auth: auths, .. } in self.items.drain(..) {
            let mut auths = auths.iter();
            let mut crcs = [0; SLOT_BLOCKS];
            for (i, crc) in crcs.iter_mut().enumerate().filter(|(i, _)| mask & (1 << i) != 0) {
                let Some(found) = read.next() else { unreachable!("every block was read ({i})") };
                *crc = auths.next().map_or(found, |block_auth| block_auth.digest(found));
            }
            self.found.push(SlotDigest { slot, mask, crcs });
        }
        self.from = self.next;
    }

    /// Returns the result if the last batch has been processed.
    pub(crate) fn take_answer(&mut self) -> Option<Vec<SlotDigest>> {
        (self.next >= self.end).then(|| std::mem::take(&mut self.found))
    }
}

impl Copier<'_> {
    pub(crate) fn start_digest(&mut self, tag: Tag, replica_no: ReplicaNo, task: DigestTask) {
        self.start_copy(tag, replica_no, CopyKind::Digest(task));
    }

    /// Looks up the next batch. Returns a slot if its map leaf must be loaded first.
    pub(crate) fn look_up_digest(
        &mut self,
        replica_no: ReplicaNo,
        task: &mut DigestTask,
        runs: &mut Vec<CopyRun>,
        bytes_max: usize,
    ) -> Result<Option<SlotNo>, ReadError> {
        let Some(replica) = self.replicas.get(replica_no) else {
            return Err(Refusal::Unknown.into());
        };
        let (id, log) = (replica.stripe, &replica.log);
        let behind = log.settled_and_durable() < task.at
            || !replica.is_exact_at(task.at)
            || replica.snapshot_ops.reverts_upto(task.at);
        let map = match task.snapshot {
            Some(snapshot) if self.storage.store.is_listed(id, snapshot) => MapId::Frozen(snapshot),
            Some(_) => return Err(Refusal::NoSnapshot.into()),
            None if task.at < log.floor() => {
                return Err(ReadError::Overwritten { applied: log.floor() });
            }
            None if behind => {
                return Err(Refusal::Behind { wanted: task.at.max(replica.fetched) }.into());
            }
            None => MapId::Head(id),
        };
        let known = self.storage.store.generation_at(map, task.above);
        let mut bytes = bytes_of(runs);
        while task.next < task.end {
            let from = SlotNo::new(task.next);
            if bytes + SLOT_BYTES > bytes_max {
                break;
            }
            let mapped = self.storage.store.next_leaf_after(map, from, known);
            let nth = task.indexed.partition_point(|slot| *slot < from);
            let next = mapped.into_iter().chain(task.indexed.get(nth).copied()).min();
            let Some(slot) = next.filter(|slot| slot.get() < task.end) else {
                task.next = task.end;
                break;
            };
            task.next = slot.get();
            let view = match task.snapshot {
                Some(snapshot) => self.finder().view_frozen(snapshot, slot),
                None => self.finder().view_slot(replica_no, task.at, slot),
            };
            match view {
                Err(ViewError::Gone) => return Err(Refusal::Unknown.into()),
                Err(ViewError::Miss) => return Ok(Some(slot)),
                Ok(Some(view)) if !view.is_empty() && view.lsn > task.above => {
                    let item = view.item(slot, task.items.len() as u32, runs);
                    bytes += item.mask.count_ones() as usize * BLOCK_BYTES;
                    task.items.push(item);
                }
                Ok(_) => {}
            }
            task.next += 1;
        }
        Ok(None)
    }
}
