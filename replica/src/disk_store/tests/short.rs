//! Tests of writes that run out of space in an already allocated range.

use super::rig::{MIB, TestStore, Writer, range};
use holdfast_testkit::disk::Fail;
use holdfast_types::StripeId;

const VOLUME: StripeId = StripeId::from_u128(5);

fn start() -> (TestStore, Writer) {
    let mut rig = TestStore::new(9);
    let mut writer = Writer::create(&mut rig, VOLUME, 4096);
    writer.commit_write(&mut rig, 0, 40, 1);
    (rig, writer)
}

fn advance_clock(rig: &mut TestStore, now_ms: &mut u64) {
    *now_ms += 600;
    rig.disk_store.tick(*now_ms);
    rig.settle();
}

#[test]
fn wal_writes_wait_for_free_space_and_then_become_durable() {
    let (mut rig, mut writer) = start();
    let mut now_ms = 1000;
    rig.disk.lacks_space = true;
    let before = rig.acked_lsn(VOLUME);
    for i in 0..10 {
        writer.write(&mut rig, 100 + i, 1, 500 + i);
        advance_clock(&mut rig, &mut now_ms);
    }
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert!(rig.disk_store.lacks_space().is_some());
    assert_eq!(rig.acked_lsn(VOLUME), before, "only durable records are acknowledged");
    assert_eq!(writer.read(&mut rig, 0, 2), [1, 2], "reads still succeed");
    // No space is granted, not even for a mapped slot.
    assert_eq!(rig.disk_store.credits().slots, 0);
    assert!(!rig.reserve(VOLUME, range(0, 1)).1);
    rig.disk.lacks_space = false;
    advance_clock(&mut rig, &mut now_ms);
    rig.acked(VOLUME, writer.last);
    assert!(rig.disk_store.credits().slots > 0);
    assert!(rig.reserve(VOLUME, range(0, 1)).1);
    now_ms += 10_000;
    advance_clock(&mut rig, &mut now_ms);
    assert!(rig.disk_store.lacks_space().is_none());
    writer.commit_all(&mut rig);
    rig.crash();
    let mut writer = Writer::attach(&mut rig, VOLUME, 2);
    writer.commit_all(&mut rig);
    assert_eq!(writer.read(&mut rig, 100, 10), (500..510).collect::<Vec<_>>());
}

/// Space runs out during each kind of write: fresh slots, applied data, map pages and superblocks.
#[test]
fn apply_passes_and_checkpoints_resume_when_space_returns() {
    let (mut rig, mut writer) = start();
    let mut now_ms = 1000;
    for round in 0..60 {
        writer.write(&mut rig, 16 * (round % 7), 16, 1000 * round);
        writer.commit_write(&mut rig, 200 + round, 1, round);
        rig.disk_store.drain();
        // Let the apply pass get one turn further in each iteration.
        rig.turns(round);
        rig.disk.lacks_space = true;
        rig.settle();
        advance_clock(&mut rig, &mut now_ms);
        if round % 3 == 0 {
            rig.disk.lacks_space = false;
            rig.crash();
            let attached = Writer::attach(&mut rig, VOLUME, 2 + round);
            writer = attached;
            writer.commit_all(&mut rig);
        }
        rig.disk.lacks_space = false;
        advance_clock(&mut rig, &mut now_ms);
        rig.drain();
        assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
        assert_eq!(writer.read(&mut rig, 16 * (round % 7), 1), [1000 * round]);
        assert_eq!(writer.read(&mut rig, 200 + round, 1), [round]);
    }
    rig.reopen();
}

/// Writes that are waiting for space must complete with an error when the disk fails.
#[test]
fn held_writes_end_when_the_disk_fails() {
    let (mut rig, mut writer) = start();
    rig.disk.lacks_space = true;
    writer.write(&mut rig, 100, 1, 7);
    rig.settle();
    rig.disk.lacks_space = false;
    rig.disk.fail = Some(Fail::WriteTo("wal"));
    let mut now_ms = 1000;
    advance_clock(&mut rig, &mut now_ms);
    assert!(rig.disk_store.failure().is_some());
    rig.settle();
    assert!(!rig.disk_store.health.full.holds());
}

/// If overwrites consume space, credits stop before the space runs out. Discards are still
/// accepted.
#[test]
fn no_slots_are_granted_on_a_nearly_full_copy_on_write_file_system() {
    let (mut rig, mut writer) = start();
    rig.disk_store.set_free_space(Some(1000 * MIB));
    let slots = rig.disk_store.credits().slots;
    assert!(slots > 0);
    rig.disk_store.set_free_space(Some(8 * MIB));
    assert_eq!(rig.disk_store.credits().slots, 0);
    assert!(!rig.reserve(VOLUME, range(0, 1)).1);
    writer.discard(&mut rig, 0, 16);
    writer.apply_all(&mut rig);
    rig.disk_store.set_free_space(Some(1000 * MIB));
    assert!(rig.disk_store.credits().slots >= slots);
    assert!(rig.reserve(VOLUME, range(0, 1)).1);
}
