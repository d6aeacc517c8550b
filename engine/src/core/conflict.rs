//! Writes that depend on what is there. A block that is covered in part is read, filled in and
//! written whole; a compare-and-write reads all its blocks. Between that read and the commit of
//! that write nothing else may write the block, and the read must see all that was written before.
//!
//! One rule does both. Two writes conflict if one of them reads a block that the
//! other writes; of two that conflict, the one that came later waits until the
//! earlier is committed or gone. Whole-block writes never conflict with each
//! other: the log orders them. Later ones never overtake a waiting write that
//! they conflict with, so none starves.

use super::Admission;
use super::ops::{Kind, OpId, Ops, Part, Stage, Write};
use std::collections::VecDeque;

/// Waiting writes looked at in one turn: bounds the work that a client can cause
/// by sub-block writes that all conflict.
const UNPARK_MAX: usize = 64;

/// The writes that others may have to wait for, and those that do wait.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// Writes under way that depend on what is there.
    partial: Vec<OpId>,
    /// Writes that wait behind earlier ones.
    parked: VecDeque<OpId>,
    /// A write ended since the parked ones were last looked at.
    unpark: bool,
}

impl Conflicts {
    pub(super) fn is_empty(&self) -> bool {
        self.parked.is_empty() && self.partial.is_empty()
    }

    /// A write is committed or gone.
    pub(super) fn ended(&mut self, id: OpId, write: &Write) {
        self.unpark = true;
        if write.reads()
            && let Some(at) = self.partial.iter().position(|partial| *partial == id)
        {
            self.partial.swap_remove(at);
        }
    }

    /// A write is given up: it waits no more.
    pub(super) fn withdraw(&mut self, id: OpId) {
        self.parked.retain(|parked| *parked != id);
    }

    /// No write waits any more.
    pub(super) fn clear(&mut self) {
        self.parked.clear();
    }

    /// Whether a new write may go on. If not, it is parked.
    fn admit(&mut self, ops: &mut Ops, id: OpId) -> bool {
        let Some(write) = ops.write(id) else { return false };
        let waits = self.waits(ops, id, write, self.parked.len());
        if write.reads() {
            self.partial.push(id);
        }
        if waits && let Some(write) = ops.write_mut(id) {
            write.stage = Stage::Parked;
            self.parked.push_back(id);
        }
        !waits
    }

    /// Takes the next parked write that may go on; those before `at` were looked at.
    fn next_free(&mut self, ops: &Ops, at: &mut usize) -> Option<OpId> {
        while *at < self.parked.len().min(UNPARK_MAX) {
            let id = self.parked[*at];
            match ops.write(id) {
                Some(write) if self.waits(ops, id, write, *at) => *at += 1,
                _ => return self.parked.remove(*at),
            }
        }
        None
    }

    /// Whether `write` conflicts with one that was let go on, or with one of
    /// the first `before` parked.
    fn waits(&self, ops: &Ops, id: OpId, write: &Write, before: usize) -> bool {
        let conflicts = |other: &Write| other.conflicts(write);
        let running = if write.reads() {
            ops.iter().any(|(other, op)| match &op.kind {
                Kind::Write(w) => other != id && w.stage != Stage::Parked && conflicts(w),
                Kind::Read(_) | Kind::Status { .. } | Kind::Flush(_) => false,
            })
        } else {
            self.partial
                .iter()
                .filter_map(|other| ops.write(*other))
                .any(|other| other.stage != Stage::Parked && conflicts(other))
        };
        let ahead = self.parked.iter().take(before).filter_map(|other| ops.write(*other));
        running || ahead.into_iter().any(conflicts)
    }
}

impl Admission<'_> {
    /// Lets a new write go on, or parks it behind those that it conflicts with.
    pub(super) fn admit_write(&mut self, id: OpId) {
        if self.requests.conflicts.admit(&mut self.requests.ops, id) {
            self.proceed(id);
        }
    }

    /// Looks at the parked writes again, in the order of their arrival.
    pub(super) fn unpark(&mut self) {
        if !std::mem::take(&mut self.requests.conflicts.unpark) {
            return;
        }
        let mut at = 0;
        while let Some(id) = self.requests.conflicts.next_free(&self.requests.ops, &mut at) {
            self.proceed(id);
        }
    }

    /// Nothing stands in the way: read what it depends on, if anything, then wait for LSNs.
    fn proceed(&mut self, id: OpId) {
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        let parts = [
            write.compare.as_ref().map(|_| Part::Whole),
            write.head.as_ref().map(|_| Part::Head),
            write.tail.as_ref().map(|_| Part::Tail),
        ];
        write.reading = parts.iter().flatten().count() as u8;
        if write.reading == 0 {
            self.requests.make_ready(id);
            return;
        }
        write.stage = Stage::Reading;
        for part in parts.into_iter().flatten() {
            self.reader().fetch(id, part);
        }
    }
}
