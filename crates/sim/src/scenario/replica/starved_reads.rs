//! Delays disk reads until their data has been overwritten, by the reuse of a log segment or an
//! in-place write to a slot. Random latencies are almost never that long.

use crate::{
    counters::Counts,
    rng::SimRng,
    scenario::observe::{is_client_read, is_of_log},
};
use holdfast_io::{FileId, IoQueue, Op, Token};
use std::ops::Range;

/// The maximum number of delayed reads. The rest of a node's eight reads proceed.
const STARVED_MAX: usize = 3;
/// The percentage of reads that are delayed.
const STARVED_PERCENT: u32 = 20;
/// The turns after which a read is released even without an overwrite. The ring wraps around
/// sooner.
const TURNS_MAX: u32 = 600;

struct StarvedRead {
    token: Token,
    read: Op,
    turns: u32,
    /// The first later write that overlaps the read.
    overwrite: Option<Token>,
}

#[derive(Default)]
pub(super) struct StarvedReads(Vec<StarvedRead>);

fn file_range(op: &Op) -> Option<(FileId, Range<u64>)> {
    let (file, offset, len) = match op {
        Op::Read { file, offset, buf } => (file, offset, buf.len()),
        Op::Write { file, offset, bufs, .. } => (file, offset, bufs.iter().map(|b| b.len()).sum()),
        _ => return None,
    };
    Some((*file, *offset..offset + len as u64))
}

fn overwrites(op: &Op, read: &Op) -> bool {
    let meet = |((file, a), (other, b)): ((FileId, Range<u64>), (FileId, Range<u64>))| {
        file == other && a.start < b.end && b.start < a.end
    };
    matches!(op, Op::Write { .. }) && file_range(op).zip(file_range(read)).is_some_and(meet)
}

impl StarvedReads {
    /// Passes an operation to the disk's `queue`, unless it is a read that gets delayed.
    pub(super) fn submit(&mut self, token: Token, op: Op, rng: &mut SimRng, queue: &mut IoQueue) {
        if is_client_read(token) && self.0.len() < STARVED_MAX && rng.percent(STARVED_PERCENT) {
            return self.0.push(StarvedRead { token, read: op, turns: 0, overwrite: None });
        }
        for waiting in self.0.iter_mut().filter(|waiting| overwrites(&op, &waiting.read)) {
            waiting.overwrite.get_or_insert(token);
        }
        queue.push(token, op);
    }

    /// Releases the reads that the completed operation has overwritten, or that have timed out.
    pub(super) fn completed(&mut self, token: Token, queue: &mut IoQueue, counts: &mut Counts) {
        let is_due = |waiting: &mut StarvedRead| {
            waiting.turns += 1;
            waiting.overwrite == Some(token) || waiting.turns > TURNS_MAX
        };
        for waiting in self.0.extract_if(.., is_due) {
            let overtaken = u64::from(waiting.overwrite == Some(token));
            match is_of_log(token) {
                true => counts.log_reads_overtaken += overtaken,
                false => counts.slot_reads_overtaken += overtaken,
            }
            queue.push(waiting.token, waiting.read);
        }
    }

    /// Releases all delayed reads.
    pub(super) fn end(self, queue: &mut IoQueue) {
        for waiting in self.0 {
            queue.push(waiting.token, waiting.read);
        }
    }
}
