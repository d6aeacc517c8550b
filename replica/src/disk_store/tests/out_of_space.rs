//! Disks that are full, or nearly.

use super::rig::{MIB, Rig, Writer, options, range};
use holdfast_types::{DISCARD_SLOTS_MAX, SLOT_BLOCKS, VolumeId};
use holdfast_wire::Refusal;

const VOLUME: VolumeId = VolumeId::from_u128(5);
const OTHER: VolumeId = VolumeId::from_u128(6);

/// Blocks that one map leaf covers.
const LEAF_BLOCKS: u64 = 46 * 16;

/// Writes whole slots until so many are left; the first that was not written.
fn fill(rig: &mut Rig, writer: &mut Writer, left: u64) -> u64 {
    let mut slot = 0;
    while rig.disk_store.credits().slots > left {
        writer.write(rig, slot * SLOT_BLOCKS as u64, 16, slot);
        writer.commit_all(rig);
        rig.drain();
        slot += 1;
    }
    slot
}

/// Every slot that is mapped has a map page of its own: one discard changes more
/// of them than a checkpoint of a full disk has room for.
#[test]
fn a_discard_of_scattered_slots_does_not_need_what_a_full_disk_has_not() {
    let mut rig = Rig::with(5, 64 * MIB, options());
    rig.create(VOLUME, 1 << 24);
    let mut writer = Writer::attach(&mut rig, VOLUME, 1);
    let mut leaves = 0;
    while rig.disk_store.credits().slots > 0 {
        writer.write(&mut rig, leaves * LEAF_BLOCKS, 1, leaves);
        leaves += 1;
        if leaves % 64 == 0 || rig.disk_store.credits().slots == 0 {
            writer.commit_all(&mut rig);
            rig.drain();
        }
    }
    let blocks = DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64;
    assert!(leaves * LEAF_BLOCKS > blocks, "only {leaves} slots");
    writer.discard(&mut rig, 0, blocks);
    rig.settle();
    writer.commit_all(&mut rig);
    rig.drain();
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert!(rig.disk_store.credits().slots > 0);
}

/// Slots set aside for what is not committed leave none for others, though the
/// data area has many free: it has to grow.
#[test]
fn the_disk_grows_when_all_that_is_free_is_set_aside() {
    let mut rig = Rig::with(6, 1024 * MIB, options());
    rig.create(VOLUME, 1 << 24);
    rig.create(OTHER, 1 << 24);
    Writer::attach(&mut rig, VOLUME, 1);
    rig.settle();
    for slot in 0..rig.disk_store.storage.store.slots() {
        assert!(rig.reserve(VOLUME, range(slot * SLOT_BLOCKS as u64, 1)).1);
    }
    rig.settle();
    assert!(rig.reserve(OTHER, range(0, 1)).1);
}

/// An engine whose other members have room sends what they can take to all: one that has
/// none refuses it, and its disk goes on.
#[test]
fn what_there_are_no_slots_for_is_refused() {
    let mut rig = Rig::with(7, 14 * MIB, options());
    rig.create(VOLUME, 1 << 20);
    let mut writer = Writer::attach(&mut rig, VOLUME, 1);
    let slot = fill(&mut rig, &mut writer, 0);
    // Nothing is on the way that would bring more.
    assert!(!rig.reserve(VOLUME, range(slot * SLOT_BLOCKS as u64, 1)).1);
    let before = (writer.last, writer.last_epoch);
    for blocks in [1, 16] {
        writer.write(&mut rig, slot * SLOT_BLOCKS as u64, blocks, 1);
        assert_eq!(rig.refused(), Refusal::Full);
        (writer.last, writer.last_epoch) = before;
        rig.events.clear();
    }
    // What has its place is taken, in whole slots too.
    writer.write(&mut rig, 0, 16, 500);
    writer.write(&mut rig, 16, 3, 600);
    writer.commit_all(&mut rig);
    rig.drain();
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert_eq!(writer.read(&mut rig, 0, 1), [500]);
    assert_eq!(writer.read(&mut rig, 16, 1), [600]);
    // What is freed can be used again.
    writer.discard(&mut rig, 32, 32);
    writer.commit_all(&mut rig);
    rig.drain();
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 700);
    writer.commit_all(&mut rig);
    rig.drain();
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert_eq!(rig.disk_store.storage.space.reserved(), 0);
}

/// Whoever sends what was refused again, as an engine does, needs not wait for a quiet disk.
#[test]
fn what_is_refused_for_want_of_slots_has_those_that_were_freed_come_back() {
    let mut rig = Rig::with(7, 14 * MIB, options());
    rig.create(VOLUME, 1 << 20);
    let mut writer = Writer::attach(&mut rig, VOLUME, 1);
    let slot = fill(&mut rig, &mut writer, 0);
    writer.discard(&mut rig, 0, 32);
    writer.commit_all(&mut rig);
    rig.settle();
    let before = (writer.last, writer.last_epoch);
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    assert_eq!(rig.refused(), Refusal::Full);
    rig.settle();
    (writer.last, writer.last_epoch) = before;
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    writer.commit_all(&mut rig);
}

/// Records that are not committed, whose slots have places, hold back what is free after a restart
/// only until it is needed.
#[test]
fn a_full_disk_that_started_anew_takes_what_it_took_before() {
    const FREE: u64 = 4;
    let mut rig = Rig::with(7, 14 * MIB, options());
    rig.create(VOLUME, 1 << 20);
    let mut writer = Writer::attach(&mut rig, VOLUME, 1);
    let slot = fill(&mut rig, &mut writer, FREE);
    let free = rig.disk_store.credits().slots;
    for slot in 0..free {
        writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    }
    rig.acked(VOLUME, writer.last);
    assert_eq!(rig.disk_store.credits().slots, free, "they have their places");
    rig.crash();
    assert_eq!(rig.disk_store.credits().slots, 0, "nobody knows");
    let mut writer = Writer::attach(&mut rig, VOLUME, 2);
    let before = (writer.last, writer.last_epoch);
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    assert_eq!(rig.refused(), Refusal::Full);
    rig.settle();
    (writer.last, writer.last_epoch) = before;
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    rig.acked(VOLUME, writer.last);
    // The same when someone asks for space first.
    rig.crash();
    let elsewhere = range((slot + 1) * SLOT_BLOCKS as u64, 1);
    let granted = (0..2).any(|_| {
        let granted = rig.reserve(VOLUME, elsewhere).1;
        rig.settle();
        granted
    });
    assert!(granted);
}

/// Engines overwrite what has its place also where they know of no slots; and whoever has
/// to send its records again sends those as well that were paid for with what there is.
#[test]
fn what_is_overwritten_takes_no_slots_that_are_promised_to_what_is_new() {
    const FREE: u64 = 4;
    let mut rig = Rig::with(7, 14 * MIB, options());
    rig.create(VOLUME, 1 << 20);
    let mut writer = Writer::attach(&mut rig, VOLUME, 1);
    let slot = fill(&mut rig, &mut writer, FREE);
    let free = rig.disk_store.credits().slots;
    for old in 0..free {
        writer.write(&mut rig, old * SLOT_BLOCKS as u64, 16, 1000 + old);
    }
    for new in slot..slot + free {
        writer.write(&mut rig, new * SLOT_BLOCKS as u64, 16, 1000 + new);
    }
    writer.commit_all(&mut rig);
    rig.drain();
    assert_eq!(writer.read(&mut rig, 0, 1), [1000]);
}
