//! Tests of full and nearly full disks.

use super::rig::{MIB, TestStore, Writer, options, range};
use holdfast_types::{DISCARD_SLOTS_MAX, SLOT_BLOCKS, StripeId};
use holdfast_wire::Refusal;

const VOLUME: StripeId = StripeId::from_u128(5);
const OTHER: StripeId = StripeId::from_u128(6);

/// Blocks that one map leaf covers.
const LEAF_BLOCKS: u64 = 46 * 16;

/// Writes whole slots until at most `left` slot credits remain. Returns the first unwritten slot.
fn filled(left: u64) -> (TestStore, Writer, u64) {
    let mut rig = TestStore::with(7, 14 * MIB, options());
    let (mut writer, mut slot) = (Writer::create(&mut rig, VOLUME, 1 << 20), 0);
    while rig.disk_store.credits().slots > left {
        writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 16, slot);
        writer.apply_all(&mut rig);
        slot += 1;
    }
    (rig, writer, slot)
}

/// Each mapped slot has its own map leaf, so one discard dirties hundreds of pages. The checkpoint
/// must succeed even though the disk is full.
#[test]
fn a_discard_of_scattered_slots_succeeds_on_a_full_disk() {
    let mut rig = TestStore::with(5, 64 * MIB, options());
    let mut writer = Writer::create(&mut rig, VOLUME, 1 << 24);
    let mut leaves = 0;
    while rig.disk_store.credits().slots > 0 {
        writer.write(&mut rig, leaves * LEAF_BLOCKS, 1, leaves);
        leaves += 1;
        if leaves % 64 == 0 || rig.disk_store.credits().slots == 0 {
            writer.apply_all(&mut rig);
        }
    }
    let blocks = DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64;
    assert!(leaves * LEAF_BLOCKS > blocks, "only {leaves} slots");
    writer.discard(&mut rig, 0, blocks);
    rig.settle();
    writer.apply_all(&mut rig);
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert!(rig.disk_store.credits().slots > 0);
}

/// Reservations for uncommitted writes can cover all free slots. The data area must then grow for
/// other volumes.
#[test]
fn the_data_area_grows_when_all_free_slots_are_reserved() {
    let mut rig = TestStore::with(6, 1024 * MIB, options());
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

/// An engine sends a record to every replica if a quorum has space for it. A full replica rejects
/// the record, and its disk keeps working.
#[test]
fn a_full_disk_rejects_writes_to_unmapped_slots() {
    let (mut rig, mut writer, slot) = filled(0);
    // No pending work would free a slot.
    assert!(!rig.reserve(VOLUME, range(slot * SLOT_BLOCKS as u64, 1)).1);
    let before = (writer.last, writer.last_epoch);
    for blocks in [1, 16] {
        writer.write(&mut rig, slot * SLOT_BLOCKS as u64, blocks, 1);
        assert_eq!(rig.refused(), Refusal::Full);
        (writer.last, writer.last_epoch) = before;
        rig.events.clear();
    }
    // Overwrites of mapped slots are accepted, including overwrites of whole slots.
    writer.write(&mut rig, 0, 16, 500);
    writer.write(&mut rig, 16, 3, 600);
    writer.apply_all(&mut rig);
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert_eq!(writer.read(&mut rig, 0, 1), [500]);
    assert_eq!(writer.read(&mut rig, 16, 1), [600]);
    // Freed space can be reused.
    writer.discard(&mut rig, 32, 32);
    writer.apply_all(&mut rig);
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 700);
    writer.apply_all(&mut rig);
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert_eq!(rig.disk_store.storage.space.reserved(), 0);
}

/// A rejection triggers an apply pass, so an engine that retries need not wait for an idle disk.
#[test]
fn a_rejected_append_triggers_a_pass_that_frees_slots() {
    let (mut rig, mut writer, slot) = filled(0);
    writer.discard(&mut rig, 0, 32);
    writer.commit_all(&mut rig);
    rig.settle();
    let before = (writer.last, writer.last_epoch);
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    assert_eq!(rig.refused(), Refusal::Full);
    rig.settle();
    (writer.last, writer.last_epoch) = before;
    writer.commit_write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
}

/// After a restart, uncommitted overwrites of mapped slots reserve free slots as a precaution.
/// These reservations are released as soon as the space is needed.
#[test]
fn a_restart_does_not_reduce_the_usable_space_of_a_full_disk() {
    const FREE: u64 = 4;
    let (mut rig, mut writer, slot) = filled(FREE);
    let free = rig.disk_store.credits().slots;
    for slot in 0..free {
        writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    }
    rig.acked(VOLUME, writer.last);
    assert_eq!(rig.disk_store.credits().slots, free, "overwrites of mapped slots use no credits");
    rig.crash();
    assert_eq!(
        rig.disk_store.credits().slots,
        0,
        "recovery reserves slots for uncommitted overwrites"
    );
    let mut writer = Writer::attach(&mut rig, VOLUME, 2);
    let before = (writer.last, writer.last_epoch);
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    assert_eq!(rig.refused(), Refusal::Full);
    rig.settle();
    (writer.last, writer.last_epoch) = before;
    writer.write(&mut rig, slot * SLOT_BLOCKS as u64, 1, 1);
    rig.acked(VOLUME, writer.last);
    // An explicit reservation releases them too.
    rig.crash();
    let elsewhere = range((slot + 1) * SLOT_BLOCKS as u64, 1);
    let granted = (0..2).any(|_| {
        let granted = rig.reserve(VOLUME, elsewhere).1;
        rig.settle();
        granted
    });
    assert!(granted);
}

/// Engines overwrite mapped slots even without slot credits. They may resend those overwrites
/// together with records that use up all credits, so overwrites must leave the free slots alone.
#[test]
fn overwrites_do_not_use_slots_promised_to_new_data() {
    const FREE: u64 = 4;
    let (mut rig, mut writer, slot) = filled(FREE);
    let free = rig.disk_store.credits().slots;
    for old in 0..free {
        writer.write(&mut rig, old * SLOT_BLOCKS as u64, 16, 1000 + old);
    }
    for new in slot..slot + free {
        writer.write(&mut rig, new * SLOT_BLOCKS as u64, 16, 1000 + new);
    }
    writer.apply_all(&mut rig);
    assert_eq!(writer.read(&mut rig, 0, 1), [1000]);
}
