//! Writes that found no space where space was thought to be ours: on a file system that
//! copies what it overwrites, on a thin device, behind a limit of file sizes.
//!
//! That passes, so it is no failure of the disk. The write is *held*, and submitted again
//! when there is room; to all that waits for it, it is a slow write. No sync has failed: the
//! disk says so of those in another way, and they are never repeated. Meanwhile the shelf
//! promises nothing, so that engines answer writes with "no space" instead of adding more.
//!
//! Where overwriting takes space, the shelf is told how much there is left and stops
//! promising before it runs out: what is logged takes space again when it is applied.

use super::new_log::is_for_new_log;
use holdfast_io::{Completion, DiskError, IoQueue, Op, Token, Unwritten};
use std::collections::VecDeque;

/// How often one of the held writes is submitted again, to see whether there is room.
const RETRY_MS: u64 = 500;
/// Full again within this time, the disk has not been anything else.
const CALM_MS: u64 = 3000;
/// Left where overwriting takes space, beyond what is logged: discards, which free some, the
/// pages of checkpoints, and what is on its way when it runs short.
const ROOM_MIN_BYTES: u64 = 32 << 20;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Full {
    held: VecDeque<(Token, Unwritten)>,
    /// The one that was submitted again.
    trying: Option<Token>,
    tried_ms: u64,
    /// There is room: all of them go.
    go: bool,
    /// Why the last was held, and when.
    why: Option<(DiskError, u64)>,
    room_bytes: Option<u64>,
}

impl Full {
    /// Whether a write waits for room.
    pub(super) fn holds(&self) -> bool {
        !self.held.is_empty() || self.trying.is_some()
    }

    /// What a write that waits, or did a moment ago, was told.
    pub(super) fn why(&self) -> Option<&DiskError> {
        self.why.as_ref().map(|(error, _)| error)
    }

    /// Takes an ended operation before anybody else, and keeps a write that found no space.
    pub(super) fn hold_unwritten(
        &mut self,
        mut completion: Completion,
        has_failed: bool,
        now_ms: u64,
    ) -> Option<Completion> {
        let tried = self.trying.take_if(|trying| *trying == completion.token).is_some();
        let Err(error) = &completion.result else {
            self.go |= tried;
            return Some(completion);
        };
        // A log of another size is not worth a full disk: it is given up.
        let may_wait = !has_failed && !is_for_new_log(completion.token);
        let Some(write) = completion.unwritten.take().filter(|_| may_wait) else {
            return Some(completion);
        };
        self.held.push_back((completion.token, *write));
        self.why = Some((error.clone(), now_ms));
        None
    }

    /// The disk has failed: the writes that wait are never submitted again.
    pub(super) fn give_up(&mut self) -> impl Iterator<Item = Token> + use<> {
        std::mem::take(&mut self.held).into_iter().map(|(token, _)| token)
    }

    /// Submits held writes again, when it is time to.
    pub(super) fn flush(&mut self, queue: &mut IoQueue, now_ms: u64) {
        let due = self.trying.is_none() && now_ms.saturating_sub(self.tried_ms) >= RETRY_MS;
        let count = match std::mem::take(&mut self.go) {
            true => self.held.len(),
            false => usize::from(due),
        };
        for (token, Unwritten { file, offset, bufs, durable }) in self.held.drain(..count) {
            if due && self.trying.is_none() {
                self.trying = Some(token);
                self.tried_ms = now_ms;
            }
            queue.push(token, Op::Write { file, offset, bufs, durable });
        }
    }

    /// Time passed.
    pub(super) fn tick(&mut self, now_ms: u64) {
        if !self.holds() {
            self.why.take_if(|(_, since_ms)| now_ms.saturating_sub(*since_ms) >= CALM_MS);
        }
    }

    pub(super) fn set_room(&mut self, room_bytes: Option<u64>) {
        self.room_bytes = room_bytes;
    }

    /// Whether nothing may be promised, whatever slots are free.
    pub(super) fn is_starved(&self, unapplied_bytes: u64) -> bool {
        let needed = ROOM_MIN_BYTES + unapplied_bytes;
        self.holds() || self.room_bytes.is_some_and(|room| room < needed)
    }
}
