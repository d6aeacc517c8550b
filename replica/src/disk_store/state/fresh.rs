//! Direct writes of whole slots. The data goes to newly allocated (*fresh*) slots in the data area,
//! in parallel with a WAL entry that describes it. The WAL treats the entry as durable only once
//! the data is ([`holdfast_wal::Wal::release`]), so an acknowledgement covers both.
//!
//! The data write starts together with the frame that holds its entry, since it could not be
//! acknowledged any earlier. This batches data like entries: adjacent writes merge into one
//! operation, and all writes of a frame share the device's flushes.

use crate::disk_store::{
    meta::FreshSlots,
    state::{
        output::OutputQueues, record::LogOp, replica::ReplicaNo, replicas::ReplicaTable,
        storage::Storage,
    },
    token::{IoPurpose, token},
};
use crate::store::PhysSlot;
use holdfast_io::{Buf, FileId, Op};
use holdfast_types::{
    BlockRange, Lsn, SLOT_BLOCKS, SLOT_BYTES,
    mutant::{self, Mutant},
};
use holdfast_wal::EntryId;
use holdfast_wire::BlockCrcs;
use slab::Slab;
use std::collections::VecDeque;

/// Adjacent writes are merged until the operation reaches this size.
const JOINED_BYTES_MAX: usize = 1 << 20;

/// A write to fresh slots that has not completed.
#[derive(Debug)]
struct FreshWrite {
    replica_no: ReplicaNo,
    lsn: Lsn,
    /// Runs that are not written yet.
    ops: u32,
    /// The write's WAL entry, once it has one.
    entry: Option<EntryId>,
    /// The next write, if it was merged entirely into one of this write's operations and completes
    /// with that operation.
    merged_next: Option<usize>,
}

/// A queued part of a [`FreshWrite`] that covers consecutive slots.
#[derive(Debug)]
struct FreshRun {
    write: usize,
    location: (FileId, u64),
    data: Buf,
    /// Whether this run is the whole write.
    is_only_run: bool,
}

/// Tracks all queued and in-flight writes to fresh slots.
#[derive(Debug, Default)]
pub(crate) struct FreshWrites {
    writes: Slab<FreshWrite>,
    /// The runs that have not been submitted yet, oldest first.
    runs: VecDeque<FreshRun>,
    /// Number of fresh slots filled since the last apply pass cut the WAL.
    since_cut: u64,
}

/// A write whose data is all on stable storage.
#[must_use]
pub(crate) struct DurableFreshWrite {
    /// The WAL entry that can now be released.
    pub(crate) entry: Option<EntryId>,
    /// The next write, if it was merged into the same disk operation.
    pub(crate) merged_next: Option<usize>,
}

impl FreshWrites {
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(crate) fn writes(&self) -> usize {
        self.writes.len()
    }

    #[cfg(test)]
    pub(crate) fn runs_waiting(&self) -> usize {
        self.runs.len()
    }

    pub(crate) fn slots_since_cut(&self) -> u64 {
        self.since_cut
    }

    /// Returns and resets the number of slots filled since the previous cut.
    pub(crate) fn cut(&mut self) -> u64 {
        std::mem::take(&mut self.since_cut)
    }

    /// Associates a write with its WAL entry.
    pub(crate) fn logged(&mut self, write: usize, entry: EntryId) {
        if let Some(write) = self.writes.get_mut(write) {
            write.entry = Some(entry);
        }
    }

    /// Routes a write to fresh slots if it is slot-aligned and slots are free, otherwise to the
    /// WAL.
    pub(crate) fn route_write(
        &mut self,
        storage: &mut Storage,
        replica_no: ReplicaNo,
        lsn: Lsn,
        range: BlockRange,
        data: Buf,
        crcs: BlockCrcs,
    ) -> LogOp {
        let Some(slots) = take_fresh_slots(storage, range) else {
            return LogOp::Write { range, crcs, payload: Some(data) };
        };
        self.since_cut += slots.len() as u64;
        let write = self.writes.insert(FreshWrite {
            replica_no,
            lsn,
            ops: 0,
            entry: None,
            merged_next: None,
        });
        let mut first = 0;
        while first < slots.len() {
            let mut end = first + 1;
            while end < slots.len() && slots[end] == slots[end - 1] + 1 {
                end += 1;
            }
            self.runs.push_back(FreshRun {
                write,
                location: storage.store.location(PhysSlot(slots[first])),
                data: data.slice(first * SLOT_BYTES..end * SLOT_BYTES),
                is_only_run: end - first == slots.len(),
            });
            if let Some(write) = self.writes.get_mut(write) {
                write.ops += 1;
            }
            first = end;
        }
        LogOp::Fresh { range, crcs, slots, payload: Some(data), writing: Some(write as u32) }
    }

    /// Starts the queued data writes, stopping at one whose entry is above `framed` and so not yet
    /// in a frame. `None` starts them all, because the disk has failed and no frame will follow.
    pub(crate) fn start(&mut self, framed: Option<EntryId>, out: &mut OutputQueues) {
        while let Some(first) = self.next_run(framed, |_| true) {
            let (file, offset) = first.location;
            let (mut last, mut bytes) = (first.write, first.data.len());
            let mut bufs = out.bufs();
            bufs.push(first.data);
            while bytes < JOINED_BYTES_MAX
                && let Some(next) = self.next_run(framed, |next| {
                    next.is_only_run && next.location == (file, offset + bytes as u64)
                })
            {
                let Some(before) = self.writes.get_mut(last) else {
                    unreachable!("the previous write is still pending")
                };
                before.merged_next = Some(next.write);
                (last, bytes) = (next.write, bytes + next.data.len());
                bufs.push(next.data);
            }
            let durable = !mutant::active(Mutant::FreshNotSynced);
            out.ops.push(
                token(IoPurpose::Fresh, first.write, 0),
                Op::Write { file, offset, bufs, durable },
            );
        }
    }

    fn next_run(
        &mut self,
        framed: Option<EntryId>,
        fits: impl Fn(&FreshRun) -> bool,
    ) -> Option<FreshRun> {
        self.runs.pop_front_if(|run| {
            let entry = self.writes.get_mut(run.write).and_then(|write| write.entry);
            fits(run) && entry.zip(framed).is_none_or(|(entry, framed)| entry <= framed)
        })
    }

    /// Records that one run of a write is durable. Returns `None` while other runs are outstanding.
    pub(crate) fn run_written(
        &mut self,
        write: usize,
        replicas: &mut ReplicaTable,
    ) -> Option<DurableFreshWrite> {
        let Some(state) = self.writes.get_mut(write) else {
            unreachable!("an unknown write completed")
        };
        state.ops -= 1;
        if state.ops > 0 {
            return None;
        }
        let state = self.writes.try_remove(write)?;
        if let Some(replica) = replicas.get_mut(state.replica_no)
            && let Some(record) = replica.log.record_mut(state.lsn)
            && let LogOp::Fresh { payload, writing, .. } = &mut record.op
            && *writing == Some(write as u32)
        {
            *payload = None;
            *writing = None;
        }
        Some(DurableFreshWrite { entry: state.entry, merged_next: state.merged_next })
    }
}

/// Allocates fresh slots for a slot-aligned write, if enough are available.
fn take_fresh_slots(storage: &mut Storage, range: BlockRange) -> Option<FreshSlots> {
    let wanted = range.count / SLOT_BLOCKS as u64;
    if !range.is_slot_aligned() || storage.available() < wanted {
        return None;
    }
    let mut slots = FreshSlots::new();
    while (slots.len() as u64) < wanted {
        let Some(run) = storage.store.alloc_run((wanted - slots.len() as u64) as u32) else {
            for slot in slots {
                storage.store.free_unused(PhysSlot(slot));
            }
            return None;
        };
        slots.extend((0..u64::from(run.count)).map(|i| run.start.0 + i));
    }
    Some(slots)
}
