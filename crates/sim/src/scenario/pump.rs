//! Drives one disk store on one disk by itself, outside of any other time.

use crate::{
    disk::SimDisk,
    invariants::{Violation, i10_bounded},
};
use holdfast_io::{Disk, IoQueue};
use holdfast_replica::{DiskStore, Event};

/// Operations of a disk until one question to a disk store is answered.
const PUMPS_MAX: u32 = 200_000;

/// Lets disk store and disk go on until `reached`, which may take the disk store's events.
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
