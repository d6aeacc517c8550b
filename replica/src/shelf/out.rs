//! What goes out of the shelf: events for its caller, operations for its disk, and their buffers.

use super::{Event, pace::APPLY_IN_FLIGHT_MAX};
use holdfast_io::{Buf, BufPool, DiskError, IoQueue, OpResult};
use holdfast_types::SLOT_BLOCKS;

/// Emptied lists of buffers kept for the next writes: as many as are in flight, when every slot
/// that is being applied has blocks written in half as many places as it has blocks.
const SPARE_BUFS_MAX: usize = APPLY_IN_FLIGHT_MAX * SLOT_BLOCKS / 2;

/// See the module's documentation.
pub(super) struct Out {
    pub(super) pool: BufPool,
    /// To be started at the end of the turn.
    pub(super) ops: IoQueue,
    /// To be drained by the caller.
    events: Vec<Event>,
    spare_bufs: Vec<Vec<Buf>>,
}

impl Out {
    pub(super) fn new(pool: BufPool) -> Self {
        Self { pool, ops: IoQueue::new(), events: Vec::new(), spare_bufs: Vec::new() }
    }

    pub(super) fn say(&mut self, event: Event) {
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

    /// Takes the end of a write, and keeps its list.
    pub(super) fn written(&mut self, result: Result<OpResult, DiskError>) -> Result<(), DiskError> {
        match result? {
            OpResult::Written(bufs) => self.keep_bufs(bufs),
            other => unreachable!("a write ended as {other:?}"),
        }
        Ok(())
    }
}
