//! Writes of whole slots go straight into *fresh* slots of the data area, at the same time as their
//! description goes into the WAL; the WAL counts the entry as durable only once
//! the data is ([`holdfast_wal::Wal::release`]), so an acknowledgement is of both.
//!
//! Data starts when the frame with its entry does. It could not count before, and so it is grouped as
//! entries are: neighbours become one operation, and all of a frame share the device's flushes.

use super::{Kind, Shelf, log::LogOp, meta::FreshSlots, replica::VolIx, token};
use crate::store::PhysSlot;
use holdfast_io::{Buf, DiskError, FileId, Op, OpResult};
use holdfast_types::{
    BlockRange, Lsn, SLOT_BLOCKS, SLOT_BYTES,
    mutant::{self, Mutant},
};
use holdfast_wal::EntryId;
use holdfast_wire::BlockCrcs;

/// Neighbours are joined up to this.
const JOINED_BYTES_MAX: usize = 1 << 20;

/// Data on its way into fresh slots.
#[derive(Debug)]
pub(super) struct FreshWrite {
    volume: VolIx,
    lsn: Lsn,
    /// Runs that are not written yet.
    ops: u32,
    /// Once it is in the WAL.
    pub(super) entry: Option<EntryId>,
    /// The next write, if all of it is in an operation of this one: it has ended when this has.
    rider: Option<u32>,
}

/// A part of a [`FreshWrite`] for slots in a row, which has not started.
#[derive(Debug)]
pub(super) struct FreshRun {
    write: u32,
    place: (FileId, u64),
    data: Buf,
    /// The write has no other part.
    is_whole: bool,
}

impl Shelf {
    /// Decides where a write's data goes.
    pub(super) fn place_write(
        &mut self,
        at: VolIx,
        lsn: Lsn,
        range: BlockRange,
        data: Buf,
        crcs: BlockCrcs,
    ) -> LogOp {
        let Some(slots) = self.take_fresh_slots(range) else {
            return LogOp::Write { range, crcs, payload: Some(data) };
        };
        self.intake.fresh_since_cut += slots.len() as u64;
        let write =
            self.fresh.insert(FreshWrite { volume: at, lsn, ops: 0, entry: None, rider: None });
        let mut first = 0;
        while first < slots.len() {
            let mut end = first + 1;
            while end < slots.len() && slots[end] == slots[end - 1] + 1 {
                end += 1;
            }
            self.intake.fresh_runs.push_back(FreshRun {
                write,
                place: self.store.place(PhysSlot(slots[first])),
                data: data.slice(first * SLOT_BYTES..end * SLOT_BYTES),
                is_whole: end - first == slots.len(),
            });
            if let Some(write) = self.fresh.get_mut(write) {
                write.ops += 1;
            }
            first = end;
        }
        LogOp::Fresh { range, crcs, slots, payload: Some(data), writing: Some(write) }
    }

    /// Fresh slots for a write of whole slots, if there are any to spare.
    fn take_fresh_slots(&mut self, range: BlockRange) -> Option<FreshSlots> {
        let wanted = range.count / SLOT_BLOCKS as u64;
        if !range.is_slot_aligned() || self.space.available(&self.store) < wanted {
            return None;
        }
        let mut slots = FreshSlots::new();
        while (slots.len() as u64) < wanted {
            let Some(run) = self.store.alloc_run((wanted - slots.len() as u64) as u32) else {
                for slot in slots {
                    self.store.free_unused(PhysSlot(slot));
                }
                return None;
            };
            slots.extend((0..u64::from(run.count)).map(|i| run.start.0 + i));
        }
        Some(slots)
    }

    /// Starts all data but that whose entry waits for a frame.
    pub(super) fn start_fresh(&mut self) {
        while let Some(first) = self.next_run(|_| true) {
            let (file, offset) = first.place;
            let (mut last, mut bytes) = (first.write, first.data.len());
            let mut bufs = self.spare_bufs.pop().unwrap_or_default();
            bufs.push(first.data);
            while bytes < JOINED_BYTES_MAX
                && let Some(next) = self
                    .next_run(|next| next.is_whole && next.place == (file, offset + bytes as u64))
            {
                let Some(before) = self.fresh.get_mut(last) else {
                    unreachable!("it has not ended")
                };
                before.rider = Some(next.write);
                (last, bytes) = (next.write, bytes + next.data.len());
                bufs.push(next.data);
            }
            let durable = !mutant::active(Mutant::FreshNotSynced);
            self.ops.push(
                token(Kind::Fresh, first.write, 0),
                Op::Write { file, offset, bufs, durable },
            );
        }
    }

    fn next_run(&mut self, fits: impl Fn(&FreshRun) -> bool) -> Option<FreshRun> {
        let (framed, is_sound) = (self.intake.placed_upto, self.failed.is_none());
        self.intake.fresh_runs.pop_front_if(|run| {
            let entry = self.fresh.get_mut(run.write).and_then(|write| write.entry);
            fits(run) && !(is_sound && entry.is_some_and(|entry| entry > framed))
        })
    }

    pub(super) fn fresh_written(&mut self, write: u32, result: Result<OpResult, DiskError>) {
        match result {
            Ok(OpResult::Written(bufs)) => self.keep_bufs(bufs),
            Ok(other) => unreachable!("a write ended as {other:?}"),
            Err(error) => return self.fail(error),
        }
        let mut next = Some(write);
        while let Some(write) = next {
            next = self.run_written(write);
        }
    }

    /// Returns the write's rider, if this has ended it.
    fn run_written(&mut self, write: u32) -> Option<u32> {
        let Some(state) = self.fresh.get_mut(write) else { unreachable!("an unknown write ended") };
        state.ops -= 1;
        if state.ops > 0 {
            return None;
        }
        let state = self.fresh.remove(write)?;
        if let Some(volume) = self.replicas.get_mut(state.volume)
            && let Some(record) = volume.log.record_mut(state.lsn)
            && let LogOp::Fresh { payload, writing, .. } = &mut record.op
            && *writing == Some(write)
        {
            *payload = None;
            *writing = None;
        }
        if let Some(entry) = state.entry {
            self.wal.release(entry);
            self.durable_advanced();
        }
        state.rider
    }
}
