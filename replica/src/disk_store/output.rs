//! The disk store's outputs: events for the caller, and disk operations with their buffers.

use super::{Event, apply::pace::APPLY_IN_FLIGHT_MAX};
use holdfast_io::{Buf, BufPool, DiskError, IoQueue, OpResult};
use holdfast_types::SLOT_BLOCKS;

/// Number of empty buffer lists kept for reuse. It matches the worst case of writes in flight, in
/// which every slot being applied has alternating blocks written.
const SPARE_BUFS_MAX: usize = APPLY_IN_FLIGHT_MAX * SLOT_BLOCKS / 2;

/// The queues of outgoing events and disk operations.
pub(super) struct OutputQueues {
    pub(super) pool: BufPool,
    /// Operations to submit at the end of the turn.
    pub(super) ops: IoQueue,
    /// Events that the caller has not drained yet.
    events: Vec<Event>,
    spare_bufs: Vec<Vec<Buf>>,
}

impl OutputQueues {
    pub(super) fn new(pool: BufPool) -> Self {
        Self { pool, ops: IoQueue::new(), events: Vec::new(), spare_bufs: Vec::new() }
    }

    pub(super) fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    pub(super) fn drain_events(&mut self, into: &mut Vec<Event>) {
        into.append(&mut self.events);
    }

    pub(super) fn flush(&mut self, queue: &mut IoQueue) {
        for (token, op) in self.ops.drain() {
            queue.push(token, op);
        }
    }

    /// An empty list for the buffers of a write.
    pub(super) fn bufs(&mut self) -> Vec<Buf> {
        self.spare_bufs.pop().unwrap_or_default()
    }

    pub(super) fn keep_bufs(&mut self, mut bufs: Vec<Buf>) {
        bufs.clear();
        if self.spare_bufs.len() < SPARE_BUFS_MAX {
            self.spare_bufs.push(bufs);
        }
    }

    /// Checks the result of a write, and keeps its buffer list for reuse.
    pub(super) fn written(&mut self, result: Result<OpResult, DiskError>) -> Result<(), DiskError> {
        match result? {
            OpResult::Written(bufs) => self.keep_bufs(bufs),
            other => unreachable!("a write ended as {other:?}"),
        }
        Ok(())
    }
}
