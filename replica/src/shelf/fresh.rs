//! Writes of whole slots go straight into *fresh* slots of the data area, at the same time as their
//! description goes into the WAL; the WAL counts the entry as durable only once
//! the data is ([`holdfast_wal::Wal::release`]), so an acknowledgement is of both.
//!
//! Data starts when the frame with its entry does. It could not count before, and so it is grouped as
//! entries are: neighbours become one operation, and all of a frame share the device's flushes.

use super::{
    meta::FreshSlots,
    out::Out,
    record::LogOp,
    replica::VolIx,
    replicas::Replicas,
    slab::Slab,
    storage::Storage,
    token::{Kind, token},
};
use crate::store::PhysSlot;
use holdfast_io::{Buf, FileId, Op};
use holdfast_types::{
    BlockRange, Lsn, SLOT_BLOCKS, SLOT_BYTES,
    mutant::{self, Mutant},
};
use holdfast_wal::EntryId;
use holdfast_wire::BlockCrcs;
use std::collections::VecDeque;

/// Neighbours are joined up to this.
const JOINED_BYTES_MAX: usize = 1 << 20;

/// Data on its way into fresh slots.
#[derive(Debug)]
struct FreshWrite {
    volume: VolIx,
    lsn: Lsn,
    /// Runs that are not written yet.
    ops: u32,
    /// Once it is in the WAL.
    entry: Option<EntryId>,
    /// The next write, if all of it is in an operation of this one: it has ended when this has.
    rider: Option<u32>,
}

/// A part of a [`FreshWrite`] for slots in a row, which has not started.
#[derive(Debug)]
struct FreshRun {
    write: u32,
    place: (FileId, u64),
    data: Buf,
    /// The write has no other part.
    is_whole: bool,
}

/// All data on its way into fresh slots.
#[derive(Debug, Default)]
pub(super) struct Fresh {
    writes: Slab<FreshWrite>,
    /// Data that has not started, oldest first.
    runs: VecDeque<FreshRun>,
    /// Fresh slots that data was put into, since the last round's cut.
    since_cut: u64,
}

/// A write whose data is all on stable storage.
#[must_use]
pub(super) struct Written {
    /// Its entry, which the WAL may count now.
    pub(super) entry: Option<EntryId>,
    /// The next write, which was in the same operation.
    pub(super) rider: Option<u32>,
}

impl Fresh {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    #[cfg(test)]
    pub(super) fn writes(&self) -> usize {
        self.writes.len()
    }

    #[cfg(test)]
    pub(super) fn runs_waiting(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn slots_since_cut(&self) -> u64 {
        self.since_cut
    }

    /// The log was cut; the slots that were filled since the cut before.
    pub(super) fn cut(&mut self) -> u64 {
        std::mem::take(&mut self.since_cut)
    }

    /// The write's record is in the WAL.
    pub(super) fn logged(&mut self, write: u32, entry: EntryId) {
        if let Some(write) = self.writes.get_mut(write) {
            write.entry = Some(entry);
        }
    }

    /// Decides where a write's data goes.
    pub(super) fn place_write(
        &mut self,
        storage: &mut Storage,
        at: VolIx,
        lsn: Lsn,
        range: BlockRange,
        data: Buf,
        crcs: BlockCrcs,
    ) -> LogOp {
        let Some(slots) = take_fresh_slots(storage, range) else {
            return LogOp::Write { range, crcs, payload: Some(data) };
        };
        self.since_cut += slots.len() as u64;
        let write =
            self.writes.insert(FreshWrite { volume: at, lsn, ops: 0, entry: None, rider: None });
        let mut first = 0;
        while first < slots.len() {
            let mut end = first + 1;
            while end < slots.len() && slots[end] == slots[end - 1] + 1 {
                end += 1;
            }
            self.runs.push_back(FreshRun {
                write,
                place: storage.store.place(PhysSlot(slots[first])),
                data: data.slice(first * SLOT_BYTES..end * SLOT_BYTES),
                is_whole: end - first == slots.len(),
            });
            if let Some(write) = self.writes.get_mut(write) {
                write.ops += 1;
            }
            first = end;
        }
        LogOp::Fresh { range, crcs, slots, payload: Some(data), writing: Some(write) }
    }

    /// Starts all data but that whose entry waits for a frame: it is above `framed`. `None`: the
    /// disk has failed, and no frame will come.
    pub(super) fn start(&mut self, framed: Option<EntryId>, out: &mut Out) {
        while let Some(first) = self.next_run(framed, |_| true) {
            let (file, offset) = first.place;
            let (mut last, mut bytes) = (first.write, first.data.len());
            let mut bufs = out.bufs();
            bufs.push(first.data);
            while bytes < JOINED_BYTES_MAX
                && let Some(next) = self.next_run(framed, |next| {
                    next.is_whole && next.place == (file, offset + bytes as u64)
                })
            {
                let Some(before) = self.writes.get_mut(last) else {
                    unreachable!("it has not ended")
                };
                before.rider = Some(next.write);
                (last, bytes) = (next.write, bytes + next.data.len());
                bufs.push(next.data);
            }
            let durable = !mutant::active(Mutant::FreshNotSynced);
            out.ops.push(
                token(Kind::Fresh, first.write, 0),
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

    /// A run of the write is on stable storage; `None` if others are not.
    pub(super) fn run_written(&mut self, write: u32, replicas: &mut Replicas) -> Option<Written> {
        let Some(state) = self.writes.get_mut(write) else {
            unreachable!("an unknown write ended")
        };
        state.ops -= 1;
        if state.ops > 0 {
            return None;
        }
        let state = self.writes.remove(write)?;
        if let Some(volume) = replicas.get_mut(state.volume)
            && let Some(record) = volume.log.record_mut(state.lsn)
            && let LogOp::Fresh { payload, writing, .. } = &mut record.op
            && *writing == Some(write)
        {
            *payload = None;
            *writing = None;
        }
        Some(Written { entry: state.entry, rider: state.rider })
    }
}

/// Fresh slots for a write of whole slots, if there are any to spare.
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
