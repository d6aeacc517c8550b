//! Tests of returning free space to the underlying storage and allocating it again.

use super::{
    super::{slots::SlotState, *},
    disk::TestDisk,
    rig::{ModelledStore, options},
};
use holdfast_io::Op;

const SLOTS: u64 = 1024;

fn open(disk: TestDisk) -> ModelledStore {
    let mut rig = ModelledStore::open(disk);
    rig.store.set_growth_min(16);
    rig.store.find_holes(&mut rig.disk);
    rig
}

fn formatted() -> ModelledStore {
    let mut disk = TestDisk::directory(1 << 30);
    let capacity_bytes = Some(SLOTS * SLOT_BYTES as u64);
    SlotStore::format(
        &mut disk,
        &StoreOptions { capacity_bytes, ..options() },
        &WipeConsent::default(),
    )
    .unwrap();
    open(disk)
}

/// Returns all surplus space to the disk, and then counts the punched slots.
fn reclaim_all(rig: &mut ModelledStore) -> u64 {
    let mut queue = IoQueue::new();
    loop {
        rig.store.reclaim(&mut queue, 0);
        if queue.is_empty() {
            return rig.disk.punched.len() as u64;
        }
        rig.disk.submit(&mut queue);
        rig.idle();
    }
}

#[test]
fn a_freed_slot_keeps_its_space_until_its_checkpoint_is_durable() {
    let mut rig = formatted();
    let stripe = rig.add(1);
    let mut written = Vec::new();
    while rig.store.surplus(0) > 0 {
        written.push(rig.write(stripe, written.len() as u64, 1).unwrap());
    }
    rig.checkpoint();
    for slot in 0..written.len() as u64 {
        rig.discard(stripe, slot);
    }
    let lost = |rig: &ModelledStore| written.iter().any(|slot| rig.disk.punched.contains(&slot.0));
    reclaim_all(&mut rig);
    assert!(!lost(&rig), "before the checkpoint");
    rig.store.begin_checkpoint(rig.log);
    while rig.store.checkpoint.is_some() {
        let mut queue = IoQueue::new();
        rig.store.reclaim(&mut queue, 0);
        rig.disk.submit(&mut queue);
        assert!(!lost(&rig), "while the checkpoint runs");
        rig.turn();
    }
    rig.idle();
    assert!(reclaim_all(&mut rig) > 0);
    rig.fsck();
}

#[test]
fn no_space_is_returned_until_the_earmarks_are_known() {
    let mut rig = formatted();
    rig.store.pause_reclaim(true);
    assert_eq!(reclaim_all(&mut rig), 0);
    rig.store.set_earmarked_slots(SLOTS / 4);
    rig.store.pause_reclaim(false);
    assert!(reclaim_all(&mut rig) > 0);
    assert!(rig.store.free_slots() >= SLOTS / 4);
}

#[test]
fn a_punched_slot_is_not_free_until_it_is_reallocated() {
    let mut rig = formatted();
    let (free, slots) = (rig.store.free_slots(), rig.store.slots());
    let holes = reclaim_all(&mut rig);
    assert!(holes > SLOTS / 2, "{holes}");
    assert_eq!(rig.store.slots(), slots - holes);
    assert!(rig.store.free_slots() < free - holes / 2 && rig.store.can_grow());
    // Punched slots are not persisted. The next open finds them as holes.
    rig.checkpoint();
    let mut rig = open(rig.disk);
    assert_eq!(rig.store.slots(), slots - holes);
    // All slots can be allocated again. The test disk checks that each has backing space when
    // written.
    let stripe = rig.add(1);
    let mut written = 0;
    loop {
        while rig.store.dirty_bytes() >= rig.store.dirty_limit() {
            rig.checkpoint();
        }
        match rig.write(stripe, written, 1) {
            Some(_) => written += 1,
            None if rig.store.can_grow() => rig.idle(),
            None => break,
        }
    }
    assert!(written >= free, "{written} of {free}");
    assert_eq!((rig.disk.punched.len(), rig.store.slots()), (0, slots));
    rig.checkpoint();
    rig.fsck();
}

#[test]
fn slots_stay_free_if_discard_is_unsupported() {
    let mut rig = formatted();
    let free = rig.store.free_slots();
    let mut queue = IoQueue::new();
    rig.store.reclaim(&mut queue, 0);
    let (token, op) = queue.drain().next().unwrap();
    assert!(matches!(op, Op::Discard { .. }) && rig.store.free_slots() < free);
    let result = Ok(OpResult::Ignored);
    rig.store.complete(Completion { token, result, unwritten: None }, &mut rig.events);
    assert_eq!(rig.store.free_slots(), free);
    assert_eq!(rig.store.slots.total(SlotState::Held), 0);
    rig.store.reclaim(&mut queue, 0);
    assert!(queue.is_empty(), "reclaiming is not retried until more slots are freed");
}
