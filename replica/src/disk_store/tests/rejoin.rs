//! Tests that a replica with a damaged WAL can be reset and becomes an exact copy again.

use super::{
    pair::{Pair, VOLUME},
    rig::{TestStore, Writer},
};
use holdfast_types::{Epoch, Lsn, StripeId};
use holdfast_wire::{RecordOp, Refusal};
use std::cell::RefCell;

const SOLE: StripeId = StripeId::from_u128(6);

/// Corrupts the WAL block that is filled with `value`.
fn damage(rig: &mut TestStore, value: u64) {
    assert_eq!(rig.disk.damage("wal", |page| page[..8] == value.to_le_bytes()), 1);
}

/// Commits eight records, and corrupts the fourth.
fn write_and_damage(rig: &mut TestStore) {
    let mut writer = Writer::attach(rig, VOLUME, 1);
    for value in 1..9 {
        writer.commit_write(rig, value, 1, 100 + value);
    }
    rig.settle();
    damage(rig, 104);
}

/// Cuts the power and reopens the disk, and returns whether its replicas are suspect. The store is
/// not checked, because it may hold blocks of lost records.
fn reopen(rig: &mut TestStore) -> bool {
    rig.disk.power_cut();
    rig.open_again()
}

/// Corrupts a WAL frame below the durable mark. Returns `false` if there is none.
fn damage_some_frame(rig: &mut TestStore, pick: u64) -> bool {
    let (start, mark) = (
        rig.disk_store.apply_pass.start().position.get(),
        rig.disk_store.journal.wal.recorded_mark().get(),
    );
    let frames = RefCell::new(Vec::new());
    let position = |page: &[u8]| {
        let at = page[32..40].try_into().map(u64::from_le_bytes).unwrap();
        (page[..8] == *b"HFwalfrm" && at >= start && at < mark).then_some(at)
    };
    rig.disk.damage("wal", |page| {
        frames.borrow_mut().extend(position(page));
        false
    });
    let frames = frames.into_inner();
    if frames.is_empty() {
        return false;
    }
    let chosen = frames[pick as usize % frames.len()];
    rig.disk.damage("wal", |page| position(page) == Some(chosen)) == 1
}

#[test]
fn a_replica_with_a_damaged_log_is_reset_and_catches_up() {
    let mut damaged = 0;
    for seed in 0..16 {
        let mut pair = Pair::new(300 + seed, if seed % 2 == 0 { 4096 } else { 1 << 24 });
        pair.write_some(30);
        pair.pull(&mut None, |_| ()).unwrap();
        pair.compare();
        // Write more records, small enough to stay in the source's log. The sink's apply pass over
        // them is interrupted at a random point.
        pair.source.crash();
        pair.sink.crash();
        pair.reattach();
        pair.write_small(12);
        let turns = pair.rng.below(60);
        pair.pull(&mut None, |_| ()).unwrap();
        let commit = Lsn::new(pair.writer.commit);
        pair.sink.disk_store.advance_commit(VOLUME, commit);
        pair.sink.disk_store.drain();
        pair.sink.turns(turns);
        let pick = pair.rng.next_u64();
        if !damage_some_frame(&mut pair.sink, pick) {
            continue;
        }
        if !reopen(&mut pair.sink) {
            // Recovery no longer needed the damaged frame.
            continue;
        }
        damaged += 1;
        assert_eq!(pair.sink.fence(VOLUME, 2), Err(Refusal::Suspect));
        pair.sink.floor(VOLUME, 2);
        assert!(
            pair.sink.reset(VOLUME, 2).is_err_and(|error| error.contains("no engine of epoch 2"))
        );
        let applied = pair.sink.fence(VOLUME, 2).unwrap().applied_lsn;
        // Up to two power losses interrupt the reset.
        for _ in 0..pair.rng.below(3) {
            let tag = pair.sink.tag();
            let replica = pair.sink.disk_store.volumes()[0].replica;
            pair.sink.disk_store.reset(tag, VOLUME, replica, Epoch::new(2));
            pair.sink.turns(pair.rng.below(40));
            reopen(&mut pair.sink);
            pair.sink.floor(VOLUME, 2);
            pair.sink.fence(VOLUME, 2).unwrap();
        }
        pair.sink.reset(VOLUME, 2).unwrap();
        let promise = pair.sink.fence(VOLUME, 2).unwrap();
        assert!(!promise.suspect);
        assert_eq!(promise.last_lsn, promise.applied_lsn);
        assert!(promise.applied_lsn >= applied, "a reset keeps the applied records");
        let is_incomplete = |rig: &TestStore| {
            let (_, last, fetched) = rig.marks();
            fetched > last
        };
        reopen(&mut pair.sink);
        pair.sink.disk_store.tick(1);
        assert!(is_incomplete(&pair.sink), "the slots may hold blocks of the lost records");
        pair.reattach();
        if pair.rng.one_in(2) {
            pair.apply_some(10);
        }
        pair.pull(&mut None, |_| ()).unwrap();
        pair.compare();
        pair.sink.disk_store.tick(2);
        pair.sink.drain();
        pair.sink.crash();
        assert!(!is_incomplete(&pair.sink));
        pair.sink.fence(VOLUME, pair.writer.epoch).unwrap();
        pair.compare();
    }
    assert!(damaged >= 8, "{damaged} of 16");
}

/// The disk has two replicas, one of which is its volume's only copy. That replica keeps the
/// records that the WAL marks as committed when the other one is reset.
#[test]
fn a_replica_that_is_not_reset_stays_suspect_and_keeps_committed_data() {
    let mut rig = TestStore::new(7);
    rig.create(VOLUME, 4096);
    rig.create(SOLE, 4096);
    let mut one = Writer::attach(&mut rig, VOLUME, 1);
    let mut sole = Writer::attach(&mut rig, SOLE, 4);
    for writer in [&mut one, &mut sole] {
        writer.append(&mut rig, vec![RecordOp::EpochStart]);
    }
    for value in 1..12 {
        sole.commit_write(&mut rig, value, 1, 100 + value);
        one.commit_write(&mut rig, value, 1, 500 + value);
    }
    rig.settle();
    damage(&mut rig, 508);
    rig.disk.power_cut();
    rig.reopen_suspect();
    rig.floor(VOLUME, 1);
    rig.fence(VOLUME, 1).unwrap();
    rig.reset(VOLUME, 1).unwrap();
    let report = |rig: &TestStore, stripe| rig.disk_store.volume_report(stripe).unwrap();
    assert!(!report(&rig, VOLUME).suspect && report(&rig, SOLE).suspect);
    // The sole replica acknowledged 12 records. Only those that the WAL marks as committed remain.
    assert_eq!(report(&rig, SOLE).applied_lsn.get(), 8);
    assert_eq!(report(&rig, SOLE).last_lsn.get(), 8);
    assert_eq!(rig.fence(SOLE, 4), Err(Refusal::Suspect));
    rig.floor(SOLE, 4);
    assert!(rig.fence(SOLE, 4).unwrap().suspect);

    // The WAL accepts entries again, and the suspect flags survive a restart.
    Writer::serve(&mut rig, VOLUME, 2);
    rig.crash();
    assert!(!report(&rig, VOLUME).suspect && report(&rig, VOLUME).floored);
    assert!(report(&rig, SOLE).suspect && !report(&rig, SOLE).floored);
    rig.floor(SOLE, 4);
    rig.fence(SOLE, 5).unwrap();
    rig.reset(SOLE, 5).unwrap();
    rig.crash();
    let sole = Writer::attach(&mut rig, SOLE, 6);
    assert_eq!(sole.read(&mut rig, 1, 3), [101, 102, 103]);
}

/// A damaged WAL stays unchanged until a replica is reset, so every restart recovers the same log.
#[test]
fn a_promise_on_a_damaged_log_leaves_the_log_as_it_is() {
    let mut rig = TestStore::new(8);
    rig.create(VOLUME, 4096);
    write_and_damage(&mut rig);
    for epoch in 2..5 {
        rig.disk.power_cut();
        rig.reopen_suspect();
        rig.floor(VOLUME, epoch);
        let promise = rig.fence(VOLUME, epoch).unwrap();
        assert_eq!((promise.suspect, promise.last_lsn.get()), (true, 3));
        rig.drain();
    }
}

/// No engine will fence the replica of a deleted volume, and a damaged WAL cannot log its deletion.
#[test]
fn a_suspect_replica_of_a_deleted_volume_is_removed_without_a_fence() {
    let mut rig = TestStore::new(9);
    rig.create(VOLUME, 4096);
    rig.create(SOLE, 4096);
    write_and_damage(&mut rig);
    rig.disk.power_cut();
    rig.reopen_suspect();
    assert!(rig.delete(VOLUME).is_err(), "a damaged log accepts no entries");
    assert!(rig.reset(VOLUME, 1).is_err(), "a reset needs a fence first");
    rig.abandon(VOLUME);
    rig.delete(VOLUME).unwrap();
    rig.crash();
    let left = rig.disk_store.volumes();
    assert_eq!(left.len(), 1);
    assert!(
        left[0].stripe == SOLE && left[0].suspect,
        "a replica that was not reset stays suspect"
    );
    rig.create(VOLUME, 4096);
}
