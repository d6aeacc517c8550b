//! Handles writes that run out of space in an already allocated range, as happens on a
//! copy-on-write file system, on a thin device, or under a file size limit.
//!
//! The condition is temporary, so it does not fail the disk. The write is *held* and retried, and
//! its waiters see only a slow write. Failed syncs are reported differently and are never retried.
//! While a write is held, the disk store grants no slot credits, so engines fail new writes with
//! "no space" instead of adding more.
//!
//! Where overwrites consume space, the caller reports how much is left. The disk store stops
//! granting credits before it runs out, because logged data needs space again when it is applied.

use crate::disk_store::token::{IoPurpose, is_for};
use holdfast_io::{Completion, DiskError, IoQueue, Op, Token, UnfinishedWrite};
use std::collections::VecDeque;

/// The interval at which one held write is retried to probe for free space.
const RETRY_MS: u64 = 500;
/// How long the disk is still reported as full after the last write was held, to avoid flapping.
const FULL_HYSTERESIS_MS: u64 = 3000;
/// Free space to keep, beyond the unapplied data, where overwrites consume space. It covers
/// discards, checkpoint pages and writes already in flight.
const FREE_SPACE_MIN_BYTES: u64 = 32 << 20;

/// The writes that are waiting for free space.
#[derive(Debug, Default)]
pub(crate) struct OutOfSpace {
    held: VecDeque<(Token, UnfinishedWrite)>,
    /// The write that is being retried as a probe.
    probe: Option<Token>,
    tried_ms: u64,
    /// The probe succeeded, so all held writes can be retried.
    retry_all: bool,
    /// The error and time of the most recently held write.
    why: Option<(DiskError, u64)>,
    free_space_bytes: Option<u64>,
}

impl OutOfSpace {
    /// Whether any write is waiting for free space.
    pub(crate) fn holds(&self) -> bool {
        !self.held.is_empty() || self.probe.is_some()
    }

    /// Returns the error of a write that is held or was held recently.
    pub(crate) fn why(&self) -> Option<&DiskError> {
        self.why.as_ref().map(|(error, _)| error)
    }

    /// Intercepts a completion. Holds a write that ran out of space, and returns anything else.
    pub(crate) fn hold_unwritten(
        &mut self,
        mut completion: Completion,
        has_failed: bool,
        now_ms: u64,
    ) -> Option<Completion> {
        let tried = self.probe.take_if(|probe| *probe == completion.token).is_some();
        let Err(error) = &completion.result else {
            self.retry_all |= tried;
            return Some(completion);
        };
        // A WAL migration is abandoned instead of retried, so that it does not keep the disk full.
        let may_wait = !has_failed && !is_for(IoPurpose::NewLog, completion.token);
        let Some(write) = completion.unwritten.take().filter(|_| may_wait) else {
            return Some(completion);
        };
        self.held.push_back((completion.token, *write));
        self.why = Some((error.clone(), now_ms));
        None
    }

    /// Abandons the held writes after a disk failure, and returns their tokens.
    pub(crate) fn give_up(&mut self) -> impl Iterator<Item = Token> + use<> {
        std::mem::take(&mut self.held).into_iter().map(|(token, _)| token)
    }

    /// Submits held writes again, when it is time to.
    pub(crate) fn flush(&mut self, queue: &mut IoQueue, now_ms: u64) {
        let due = self.probe.is_none() && now_ms.saturating_sub(self.tried_ms) >= RETRY_MS;
        let count = match std::mem::take(&mut self.retry_all) {
            true => self.held.len(),
            false => usize::from(due),
        };
        for (token, UnfinishedWrite { file, offset, bufs, durable }) in self.held.drain(..count) {
            if due && self.probe.is_none() {
                self.probe = Some(token);
                self.tried_ms = now_ms;
            }
            queue.push(token, Op::Write { file, offset, bufs, durable });
        }
    }

    /// Clears the reported error once it has expired.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if !self.holds() {
            self.why
                .take_if(|(_, since_ms)| now_ms.saturating_sub(*since_ms) >= FULL_HYSTERESIS_MS);
        }
    }

    pub(crate) fn set_free_space(&mut self, free_bytes: Option<u64>) {
        self.free_space_bytes = free_bytes;
    }

    /// Whether no space may be promised, regardless of how many slots are free.
    pub(crate) fn is_starved(&self, unapplied_bytes: u64) -> bool {
        let needed = FREE_SPACE_MIN_BYTES + unapplied_bytes;
        self.holds() || self.free_space_bytes.is_some_and(|room| room < needed)
    }
}
