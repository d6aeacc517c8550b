//! Drives a single disk store and its disk, independently of the scenario's clock.

use crate::{
    disk::SimDisk,
    invariants::{Violation, i10_bounded},
};
use holdfast_io::{Disk, IoQueue};
use holdfast_replica::{DiskStore, Event};

/// The limit on disk operations before the disk store is considered stalled.
const PUMPS_MAX: u32 = 200_000;

/// Runs the disk store and disk until `reached` returns true. It may consume the disk store's
/// events.
pub(super) fn pump(
    disk_store: &mut DiskStore,
    disk: &mut SimDisk,
    what: &str,
    mut reached: impl FnMut(&DiskStore, &SimDisk, &mut Vec<Event>) -> bool,
) -> Result<(), Violation> {
    let (mut queue, mut done, mut events) = (IoQueue::new(), Vec::new(), Vec::new());
    for _ in 0..PUMPS_MAX {
        disk_store.background_due_ms().map(|due_ms| disk_store.pace_background(due_ms));
        disk_store.flush(&mut queue);
        disk.submit(&mut queue);
        disk.wait(&mut done);
        for completion in done.drain(..) {
            disk_store.complete(completion);
        }
        disk_store.drain_events(&mut events);
        if reached(disk_store, disk, &mut events) {
            return Ok(());
        }
        events.clear();
    }
    Err(i10_bounded::stalled(what))
}
