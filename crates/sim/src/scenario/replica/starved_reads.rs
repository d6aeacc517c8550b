//! Reads that a disk leaves waiting until what they ask for has been overwritten: a segment of the log is
//! reused, or a slot written in place. Chance alone hardly ever takes so long.

use crate::{
    counters::Counts,
    rng::SimRng,
    scenario::observe::{is_client_read, is_of_log},
};
use holdfast_io::{FileId, IoQueue, Op, Token};
use std::ops::Range;

/// Reads that wait at a time; the others of a node's eight go on.
const STARVED_MAX: usize = 3;
/// Reads that are made to wait, among a hundred.
const STARVED_PERCENT: u32 = 20;
/// Turns after which one goes on whose place nobody writes: a ring comes round in fewer.
const TURNS_MAX: u32 = 600;

struct StarvedRead {
    token: Token,
    read: Op,
    turns: u32,
    /// The first write to its place since.
    behind: Option<Token>,
}

/// The reads that wait.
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
    /// Passes an operation on to the disk's `queue`, or keeps it.
    pub(super) fn submit(&mut self, token: Token, op: Op, rng: &mut SimRng, queue: &mut IoQueue) {
        if is_client_read(token) && self.0.len() < STARVED_MAX && rng.percent(STARVED_PERCENT) {
            return self.0.push(StarvedRead { token, read: op, turns: 0, behind: None });
        }
        for waiting in self.0.iter_mut().filter(|waiting| overwrites(&op, &waiting.read)) {
            waiting.behind.get_or_insert(token);
        }
        queue.push(token, op);
    }

    /// An operation has ended: reads go on that it has overtaken, or that have waited for long enough.
    pub(super) fn completed(&mut self, token: Token, queue: &mut IoQueue, counts: &mut Counts) {
        let is_due = |waiting: &mut StarvedRead| {
            waiting.turns += 1;
            waiting.behind == Some(token) || waiting.turns > TURNS_MAX
        };
        for waiting in self.0.extract_if(.., is_due) {
            let overtaken = u64::from(waiting.behind == Some(token));
            match is_of_log(token) {
                true => counts.log_reads_overtaken += overtaken,
                false => counts.slot_reads_overtaken += overtaken,
            }
            queue.push(waiting.token, waiting.read);
        }
    }

    /// All go on.
    pub(super) fn end(self, queue: &mut IoQueue) {
        for waiting in self.0 {
            queue.push(waiting.token, waiting.read);
        }
    }
}
