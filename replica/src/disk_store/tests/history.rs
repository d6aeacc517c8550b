//! Tests of starting a new history from one surviving replica.

use super::{
    pair::small_options,
    rig::{MIB, TestStore, Writer, history},
    snapshot_rig::Subject,
};
use holdfast_types::{Epoch, HistoryId, SnapshotId, StripeId};
use holdfast_wire::{RecordOp, Refusal};

const VOLUME: StripeId = StripeId::from_u128(5);
const NEXT: HistoryId = HistoryId::from_u128(78);

/// An engine of epoch 1 has written two blocks, and knows the first to be committed.
fn written(seed: u64) -> (TestStore, Writer) {
    let mut rig = TestStore::new(seed);
    rig.create(VOLUME, 4096);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    writer.commit_write(&mut rig, 1, 1, 101);
    let last = writer.write(&mut rig, 2, 1, 102);
    rig.acked(VOLUME, last);
    (rig, writer)
}

fn begin(rig: &mut TestStore, epoch: u64, history: HistoryId) -> Result<(), String> {
    let (tag, replica) = (rig.tag(), rig.disk_store.volumes()[0].replica);
    rig.disk_store.begin_history(tag, VOLUME, replica, Epoch::new(epoch), history);
    rig.changed(tag)
}

/// Checks that an engine of the new history finds all of the replica's records.
fn expect_all_records(rig: &mut TestStore, epoch: u64) {
    rig.history = NEXT;
    let mut writer = Writer::attach(rig, VOLUME, epoch);
    assert_eq!((writer.last, writer.last_epoch), (3, 1));
    writer.append(rig, vec![RecordOp::EpochStart]);
    writer.commit_all(rig);
    assert_eq!(writer.read(rig, 1, 2), [101, 102]);
}

#[test]
fn a_new_history_rejects_the_old_engine_and_keeps_all_records() {
    let (mut rig, mut old) = written(1);
    begin(&mut rig, 4, NEXT).unwrap();
    old.write(&mut rig, 1, 1, 900);
    assert_eq!(rig.refused(), Refusal::History { held: NEXT });
    let promised = Epoch::new(4);
    assert_eq!(rig.truncate(VOLUME, 1, 2), Err(Refusal::Fenced { promised }));
    assert!(rig.read(VOLUME, 1, 2, super::rig::range(1, 1)).is_err());
    // An engine of the old history is rejected however high its epoch is.
    assert_eq!(rig.fence(VOLUME, 9), Err(Refusal::History { held: NEXT }));
    expect_all_records(&mut rig, 4);
}

#[test]
fn a_new_history_below_the_promised_epoch_is_rejected() {
    let (mut rig, _) = written(2);
    rig.fence(VOLUME, 5).unwrap();
    assert!(begin(&mut rig, 4, NEXT).unwrap_err().contains("has promised epoch 5"));
    assert_eq!(rig.disk_store.volumes()[0].history, history());
    begin(&mut rig, 5, NEXT).unwrap();
    // The call is idempotent, so it can be retried after a lost reply.
    begin(&mut rig, 5, NEXT).unwrap();
    expect_all_records(&mut rig, 5);
}

/// Once acknowledged, the new history survives a power loss at any moment, including after a
/// checkpoint has cut its entry from the WAL.
#[test]
fn an_acknowledged_history_survives_power_loss() {
    let (mut cut, mut kept) = (0, 0);
    for turns in 0..40 {
        let (mut rig, _) = written(100 + turns);
        let (tag, replica) = (rig.tag(), rig.disk_store.volumes()[0].replica);
        rig.disk_store.begin_history(tag, VOLUME, replica, Epoch::new(3), NEXT);
        if turns % 2 == 0 {
            rig.disk_store.drain();
        }
        (0..turns / 4).for_each(|_| rig.turn());
        let answered = rig.events.iter().any(
            |event| matches!(event, super::super::Event::VolumeChanged { tag: t, .. } if *t == tag),
        );
        rig.crash();
        let held = rig.disk_store.volumes()[0].clone();
        let begun = held.history == NEXT;
        assert!(begun || !answered, "an acknowledged history was lost after {turns} turns");
        assert_eq!(
            begun,
            held.promised == Epoch::new(3),
            "one log entry records both the history and the promise"
        );
        cut += u64::from(!begun);
        kept += u64::from(answered);
        if begun {
            expect_all_records(&mut rig, 3);
            rig.drain();
            rig.crash();
            assert_eq!(
                rig.disk_store.volumes()[0].history,
                NEXT,
                "the history is stored in the checkpoint"
            );
        }
    }
    assert!(cut > 0 && kept > 0, "{cut} cut, {kept} kept");
}

#[test]
fn a_damaged_log_must_be_reset_before_a_new_history() {
    let (mut rig, mut writer) = written(3);
    for value in 3..9 {
        writer.commit_write(&mut rig, value, 1, 100 + value);
    }
    rig.settle();
    assert_eq!(rig.disk.damage("wal", |page| page[..8] == 106u64.to_le_bytes()), 1);
    rig.disk.power_cut();
    rig.reopen_suspect();
    assert!(begin(&mut rig, 4, NEXT).unwrap_err().contains("damaged"));
    rig.floor(VOLUME, 4);
    rig.abandon(VOLUME);
    begin(&mut rig, 4, NEXT).unwrap();
    rig.history = NEXT;
    let writer = Writer::serve(&mut rig, VOLUME, 4);
    assert_eq!(writer.read(&mut rig, 1, 3), [101, 102, 103]);
}

#[test]
fn a_new_history_caps_the_commit_lsn_at_the_end_of_the_log() {
    let (mut rig, old) = written(4);
    // Other replicas have committed up to LSN 5, but this replica's log ends at 3.
    Writer { commit: 5, ..old }.append(&mut rig, Vec::new());
    begin(&mut rig, 4, NEXT).unwrap();
    rig.history = NEXT;
    let mut writer = Writer::start(&mut rig, VOLUME, 4);
    let last = writer.write(&mut rig, 1, 1, 900);
    rig.acked(VOLUME, last);
    rig.settle();
    let held = &rig.disk_store.volumes()[0];
    assert!(
        held.commit_lsn.get() <= 3,
        "the commit LSN {} is beyond the end of the log",
        held.commit_lsn
    );
    assert!(held.applied_lsn.get() <= 3);
}

/// A disk whose replica has written these slots, and then taken a snapshot.
fn with_snapshot(seed: u64, slots: &[u64]) -> (TestStore, Subject, SnapshotId) {
    let mut rig = TestStore::with(seed, 64 * MIB, small_options());
    let mut subject = Subject::create(&mut rig, 5);
    for slot in slots {
        subject.write(&mut rig, slot * 16, 16);
    }
    let snapshot = subject.snapshot(&mut rig);
    rig.drain();
    (rig, subject, snapshot)
}

#[test]
fn a_rebuild_does_not_build_on_a_snapshot_of_the_log_that_was_given_up() {
    let (mut source, mut chosen, _) = with_snapshot(5, &[0, 1, 2, 3]);
    let (mut sink, given_up, snapshot) = with_snapshot(6, &[0, 4]);
    // The clone keeps the snapshot's map on the disk.
    let clone = given_up.clone_of(&mut sink, snapshot, 2);
    sink.delete_replica(given_up.id);
    chosen.add_replica(&mut sink);
    assert_eq!(chosen.fetch(&mut source, &mut sink, |_, _, _| true), Some(4));
    chosen.check(&mut sink);
    clone.check(&mut sink);
}

#[test]
fn a_clone_of_the_log_that_was_given_up_does_not_build_on_a_snapshot_of_the_chosen_one() {
    let (mut source, given_up, snapshot) = with_snapshot(7, &[0, 1, 2, 3]);
    let (mut sink, ..) = with_snapshot(8, &[0, 4]);
    begin(&mut sink, 4, NEXT).unwrap();
    sink.drain();
    let mut clone = given_up.clone_of(&mut source, snapshot, 2);
    clone.add_replica(&mut sink);
    assert_eq!(clone.fetch(&mut source, &mut sink, |_, _, _| true), Some(4));
    clone.check(&mut sink);
}

#[test]
fn after_a_rollback_a_clone_builds_on_nothing_that_the_other_log_of_its_origin_has_left() {
    for (is_head_newer, is_origin_deleted) in [(false, false), (true, false), (false, true)] {
        let (mut source, origin, snapshot) = with_snapshot(9, &[0, 1, 2, 3, 0, 1]);
        let (mut sink, mut other, other_snapshot) = with_snapshot(10, &[0, 4]);
        if is_head_newer {
            other.write(&mut sink, 5 * 16, 16);
            sink.drain();
        }
        let other_clone = other.clone_of(&mut sink, other_snapshot, 3);
        if is_origin_deleted {
            sink.delete_replica(other.id);
        }
        sink.disk_store.distrust_origins();
        let mut clone = origin.clone_of(&mut source, snapshot, 2);
        clone.add_replica(&mut sink);
        assert_eq!(clone.fetch(&mut source, &mut sink, |_, _, _| true), Some(4));
        clone.check(&mut sink);
        other_clone.check(&mut sink);
    }
}
