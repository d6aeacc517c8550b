//! Allocation status: which blocks hold data, from the index and the maps.

use crate::disk_store::{
    Event, Extents, ReadError, Tag,
    state::{
        output::OutputQueues, replica::ReplicaNo, replicas::ReplicaTable, storage::Storage,
        waiters::Waiter,
    },
};
use crate::store::MapLookup;
use holdfast_io::DiskError;
use holdfast_types::{BlockMask, BlockNo, BlockRange, Epoch, Lsn, SLOT_BLOCKS, SlotNo, StripeId};
use holdfast_wire::Refusal;
use slab::Slab;

/// Maximum number of extents in one reply, which bounds its memory for fragmented ranges. A longer
/// reply is cut short, and the caller asks again for the rest.
pub(crate) const EXTENTS_MAX: usize = 8192;

/// An allocation query in progress.
#[derive(Debug)]
struct StatusTask {
    tag: Tag,
    replica_no: ReplicaNo,
    at: Lsn,
    range: BlockRange,
    /// The number of blocks looked up so far.
    resolved: u64,
    extents: Extents,
}

/// The queries that are waiting for a map leaf.
#[derive(Debug, Default)]
pub(crate) struct Statuses {
    tasks: Slab<StatusTask>,
}

/// Answers allocation queries.
pub(crate) struct StatusReader<'a> {
    pub(crate) statuses: &'a mut Statuses,
    pub(crate) storage: &'a mut Storage,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) replicas: &'a ReplicaTable,
}

impl StatusReader<'_> {
    pub(crate) fn take_status(
        &mut self,
        tag: Tag,
        stripe: StripeId,
        epoch: Epoch,
        at: Lsn,
        range: BlockRange,
    ) {
        match self.replicas.may_read(stripe, epoch, at) {
            Err(refusal) => self.out.emit(Event::Status { tag, result: Err(refusal.into()) }),
            Ok(replica_no) => {
                let extents = Extents::new();
                let task = StatusTask { tag, replica_no, at, range, resolved: 0, extents };
                let task = self.statuses.tasks.insert(task);
                self.resolve_status(task);
            }
        }
    }

    pub(crate) fn resolve_status(&mut self, number: usize) {
        let Some(mut task) = self.statuses.tasks.try_remove(number) else { return };
        while task.resolved < task.range.count && task.extents.len() < EXTENTS_MAX {
            let block = BlockNo::new(task.range.start.get() + task.resolved);
            let first = block.index_in_slot();
            let count = (SLOT_BLOCKS - first).min((task.range.count - task.resolved) as usize);
            let Some(held) = self.held_blocks(task.replica_no, task.at, block.slot()) else {
                if self.replicas.get(task.replica_no).is_none() {
                    let result = Err(Refusal::Unknown.into());
                    self.out.emit(Event::Status { tag: task.tag, result });
                    return;
                }
                let replica_no = task.replica_no;
                // A slab reuses the key that was freed last.
                let again = self.statuses.tasks.insert(task);
                assert_eq!(again, number, "a reinserted task keeps its slab key");
                return self.storage.wait_for_leaf(
                    self.replicas,
                    replica_no,
                    block.slot(),
                    Waiter::Status(number),
                );
            };
            for i in first..first + count {
                add(&mut task.extents, held & (1 << i) != 0);
            }
            task.resolved += count as u64;
        }
        self.out.emit(Event::Status { tag: task.tag, result: Ok(task.extents) });
    }

    /// Returns the blocks of a slot that hold data, or `None` if its map leaf is not cached or the
    /// replica has been removed.
    fn held_blocks(&mut self, replica_no: ReplicaNo, lsn: Lsn, slot: SlotNo) -> Option<BlockMask> {
        let replica = self.replicas.get(replica_no)?;
        let seen = lsn.max(replica.log.floor());
        let (mut wanted, mut held) = (BlockMask::MAX, 0);
        for (lsn, covers) in self.replicas.chain(replica, slot, seen) {
            let take = wanted & covers;
            if take == 0 {
                continue;
            }
            wanted &= !take;
            if replica.log.record(lsn).is_some_and(|record| record.op.stores_data()) {
                held |= take;
            }
        }
        if wanted == 0 {
            return Some(held);
        }
        match self.storage.store.lookup(replica.stripe, slot) {
            MapLookup::Miss => None,
            MapLookup::Absent => Some(held),
            MapLookup::Record(map) => Some(held | (map.mask & wanted)),
        }
    }

    pub(crate) fn fail_status(&mut self, number: usize, slot: SlotNo, error: Option<DiskError>) {
        let Some(task) = self.statuses.tasks.try_remove(number) else { return };
        let gone = self.replicas.get(task.replica_no).is_none();
        let error = match error {
            Some(error) => error.into(),
            None if gone => Refusal::Unknown.into(),
            None => ReadError::Corrupt { block: slot.first_block().get() },
        };
        self.out.emit(Event::Status { tag: task.tag, result: Err(error) });
    }
}

fn add(extents: &mut Extents, held: bool) {
    match extents.last_mut() {
        Some((blocks, last)) if *last == held => *blocks += 1,
        _ => extents.push((1, held)),
    }
}
