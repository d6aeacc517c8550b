//! The disk store's outputs: events for the caller, and disk operations with their buffers.

use crate::disk_store::Event;
use holdfast_io::{Buf, BufPool, DiskError, IoQueue, OpResult};
use holdfast_types::SLOT_BLOCKS;

/// Maximum number of slots applied concurrently, which is deep enough for any device.
pub(crate) const APPLY_IN_FLIGHT_MAX: usize = 64;

/// Number of empty buffer lists kept for reuse. It matches the worst case of writes in flight, in
/// which every slot being applied has alternating blocks written.
const SPARE_BUFS_MAX: usize = APPLY_IN_FLIGHT_MAX * SLOT_BLOCKS / 2;

/// The queues of outgoing events and disk operations.
pub(crate) struct OutputQueues {
    pub(crate) pool: BufPool,
    /// Operations to submit at the end of the turn.
    pub(crate) ops: IoQueue,
    /// Events that the caller has not drained yet.
    events: Vec<Event>,
    spare_bufs: Vec<Vec<Buf>>,
}

impl OutputQueues {
    pub(crate) fn new(pool: BufPool) -> Self {
        Self { pool, ops: IoQueue::new(), events: Vec::new(), spare_bufs: Vec::new() }
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn drain_events(&mut self, into: &mut Vec<Event>) {
        into.append(&mut self.events);
    }

    pub(crate) fn flush(&mut self, queue: &mut IoQueue) {
        queue.append(&mut self.ops);
    }

    /// An empty list for the buffers of a write.
    pub(crate) fn bufs(&mut self) -> Vec<Buf> {
        self.spare_bufs.pop().unwrap_or_default()
    }

    pub(crate) fn keep_bufs(&mut self, mut bufs: Vec<Buf>) {
        bufs.clear();
        if self.spare_bufs.len() < SPARE_BUFS_MAX {
            self.spare_bufs.push(bufs);
        }
    }

    /// Checks the result of a write, and keeps its buffer list for reuse.
    pub(crate) fn written(&mut self, result: Result<OpResult, DiskError>) -> Result<(), DiskError> {
        match result? {
            OpResult::Written(bufs) => self.keep_bufs(bufs),
            other => unreachable!("a write ended as {other:?}"),
        }
        Ok(())
    }
}
