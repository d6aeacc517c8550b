//! Tests of snapshots' space usage and reports, and of their behaviour on a full or damaged disk.

use super::{
    super::{
        Event, ReadError,
        apply::pace::{COPIES_IN_FLIGHT_MAX, SNAPSHOT_PASS_PAUSE_MS},
        token::{IoPurpose, is_for},
    },
    pair::small_options,
    rig::{MIB, TestStore, range},
    snapshot_rig::Subject,
};
use holdfast_io::{BufPool, Completion, Disk, DiskError, DiskErrorKind, IoQueue, Op};
use holdfast_types::{BLOCK_BYTES, BlockNo, Lsn, SLOT_BYTES, SlotNo, SnapshotId, StripeId};
use holdfast_wire::{
    Refusal,
    snapshot::{SnapshotReply, SnapshotRequest},
};

fn rig(seed: u64) -> TestStore {
    TestStore::with(seed, 64 * MIB, small_options())
}

/// A volume with data in its first `slots` slots.
pub(super) fn filled(rig: &mut TestStore, slots: u64) -> Subject {
    let mut subject = Subject::create(rig, 1);
    (0..slots).for_each(|slot| subject.write(rig, slot * 16, 16));
    subject
}

fn usage(rig: &mut TestStore, subject: &Subject, snapshot: SnapshotId) -> u64 {
    match rig.request(subject.id, SnapshotRequest::Usage { snapshot }) {
        Ok(SnapshotReply::Usage(bytes)) => bytes / SLOT_BYTES as u64,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_snapshot_holds_only_what_was_overwritten_and_deleting_it_frees_that() {
    let mut rig = rig(1);
    let mut subject = filled(&mut rig, 10);
    let first = subject.snapshot(&mut rig);
    subject.write(&mut rig, 3, 1);
    subject.discard(&mut rig, 16, 16);
    // A partial discard keeps sharing the slot.
    subject.discard(&mut rig, 33, 2);
    let second = subject.snapshot(&mut rig);
    subject.write(&mut rig, 4, 1);
    assert_eq!(rig.collect().data_slots, 12);
    assert_eq!((usage(&mut rig, &subject, first), usage(&mut rig, &subject, second)), (2, 1));
    assert_eq!(rig.disk_store.snapshot_bytes(), 3 * SLOT_BYTES as u64);

    let changes =
        SnapshotRequest::Changes { base: Some(second), target: first, from: SlotNo::new(0) };
    let runs = vec![(SlotNo::new(0), 3)];
    assert_eq!(
        rig.request(subject.id, changes).unwrap(),
        SnapshotReply::Changes { runs, next: None }
    );
    let allocated = SnapshotRequest::Changes { base: None, target: second, from: SlotNo::new(0) };
    let runs = vec![(SlotNo::new(0), 1), (SlotNo::new(2), 8)];
    assert_eq!(
        rig.request(subject.id, allocated).unwrap(),
        SnapshotReply::Changes { runs, next: None }
    );

    subject.delete(&mut rig, first);
    assert_eq!(rig.collect().data_slots, 10);
    subject.check(&mut rig);
    let gone = rig.request(subject.id, SnapshotRequest::Usage { snapshot: first });
    assert!(matches!(gone, Err(ReadError::Refused(Refusal::NoSnapshot))), "{gone:?}");
}

#[test]
fn a_catch_up_fetches_each_shared_slot_once_and_later_only_the_changes() {
    let (mut source, mut sink) = (rig(2), rig(3));
    let mut subject = filled(&mut source, 20);
    subject.add_replica(&mut sink);
    assert_eq!(subject.fetch(&mut source, &mut sink, |_, _, _| true), Some(20));
    for slot in 0..3 {
        subject.write(&mut source, slot * 16, 1);
        subject.snapshot(&mut source);
    }
    assert_eq!(subject.fetch(&mut source, &mut sink, |_, _, _| true), Some(3));
    subject.check(&mut sink);
    assert_eq!(sink.collect().data_slots, source.collect().data_slots);
}

#[test]
fn clones_that_move_to_a_disk_share_one_copy_of_their_origin_until_it_is_released() {
    let (mut source, mut sink) = (rig(4), rig(5));
    let mut origin = filled(&mut source, 20);
    let snapshot = origin.snapshot(&mut source);
    let mut fetched = Vec::new();
    let mut clones = [2, 3].map(|number| origin.clone_of(&mut source, snapshot, number));
    for clone in &mut clones {
        clone.write(&mut source, 0, 1);
        clone.add_replica(&mut sink);
        fetched.push(clone.fetch(&mut source, &mut sink, |_, _, _| true).unwrap());
        sink.collect();
    }
    assert_eq!((fetched, sink.collect().data_slots), (vec![21, 1], 22));
    assert_eq!(sink.disk_store.origins(), [snapshot]);
    sink.delete_replica(clones[0].id);
    sink.disk_store.release_origin(snapshot);
    let report = sink.collect();
    assert_eq!((report.data_slots, report.frozen_maps), (20, 0));
    clones[1].check(&mut sink);
}

#[test]
fn a_full_disk_refuses_overwrites_of_shared_slots_but_discards_and_deletes() {
    let mut rig = rig(6);
    let mut subject = filled(&mut rig, 200);
    let snapshot = subject.snapshot(&mut rig);
    let mut slot = 200;
    while rig.reserve(subject.id, range(slot * 16, 1)).1 {
        subject.write(&mut rig, slot * 16, 1);
        slot += 1;
    }
    assert!(!rig.reserve(subject.id, range(0, 1)).1, "overwriting a shared slot needs a free slot");
    assert!(!rig.disk_store.has_space_for_snapshot(subject.id));
    assert!(rig.create_clone(StripeId::from_u128(2), snapshot).unwrap_err().contains("too full"));
    subject.discard(&mut rig, 100 * 16 + 1, 100 * 16 - 2);
    subject.check(&mut rig);
    subject.delete(&mut rig, snapshot);
    assert!(rig.reserve(subject.id, range(slot * 16, 16 * 50)).1, "the deletion freed 98 slots");
    assert!(
        !rig.events
            .iter()
            .any(|event| matches!(event, Event::DiskFailed(_) | Event::Refused { .. }))
    );
}

#[test]
fn a_slot_gets_one_reservation_for_each_unapplied_snapshot_that_it_is_written_after() {
    let mut rig = rig(7);
    let mut subject = filled(&mut rig, 1);
    rig.drain();
    rig.disk_store.hold(subject.id, u64::MAX).unwrap();
    let mut reserved = Vec::new();
    for _ in 0..3 {
        subject.write(&mut rig, 0, 1);
        subject.write(&mut rig, 1, 1);
        reserved.push(rig.disk_store.storage.space.reserved());
        subject.snapshot(&mut rig);
    }
    assert_eq!(reserved, [0, 1, 2]);
    rig.disk_store.release(subject.id);
    assert_eq!((rig.collect().data_slots, rig.disk_store.storage.space.reserved()), (3, 0));
}

#[test]
fn damage_in_a_shared_slot_stays_visible_when_copied_and_is_repaired_only_with_the_right_data() {
    let mut rig = rig(8);
    let mut subject = filled(&mut rig, 1);
    let (snapshot, block) = (subject.snapshot(&mut rig), BlockNo::new(5));
    let Ok(SnapshotReply::Block(good)) =
        rig.request(subject.id, SnapshotRequest::ReadBlock { snapshot, block })
    else {
        panic!("the block is intact")
    };
    rig.drain();
    let store = &mut rig.disk_store.storage.store;
    let phys = store.frozen_record(snapshot, block.slot()).unwrap().unwrap().phys.unwrap();
    let (file, base) = store.location(phys);
    let bufs = vec![super::rig::data(&BufPool::new(0), 1, 1)];
    rig.disk
        .run(Op::Write { file, offset: base + 5 * BLOCK_BYTES as u64, bufs, durable: true })
        .unwrap();

    subject.write(&mut rig, 0, 1);
    rig.drain();
    let read = rig.read(subject.id, subject.writer.epoch, subject.writer.commit, range(5, 1));
    assert!(matches!(read, Err(ReadError::Corrupt { block: 5 })), "{read:?}");
    let digest = rig.snapshot_digest(subject.id, snapshot, Lsn::ZERO);
    assert!(matches!(digest, Err(ReadError::Corrupt { block: 5 })), "{digest:?}");

    let repair = |data| SnapshotRequest::RepairBlock { snapshot, block, data };
    assert!(rig.request(subject.id, repair(vec![7; BLOCK_BYTES])).is_err());
    assert_eq!(rig.request(subject.id, repair(good)).unwrap(), SnapshotReply::Repaired);
    subject.write(&mut rig, 5, 1);
    subject.check(&mut rig);
}

#[test]
fn a_replica_does_not_freeze_a_deleted_snapshot_whose_point_its_fetched_slots_have_passed() {
    let (mut source, mut sink) = (rig(9), rig(10));
    let (mut subject, mut is_first) = (filled(&mut source, 2), true);
    subject.add_replica(&mut sink);
    subject.fetch(&mut source, &mut sink, |subject, source, _| {
        if std::mem::take(&mut is_first) {
            let passed = subject.snapshot(source);
            subject.write(source, 0, 1);
            subject.delete(source, passed);
            source.drain();
        }
        true
    });
    subject.stream(&mut sink, 1);
    assert_eq!(sink.collect().frozen_maps, 0);
    subject.stream(&mut sink, usize::MAX);
    subject.check(&mut sink);
}

#[test]
fn a_head_overwrites_an_inherited_slot_only_once_the_deletion_is_durable() {
    let mut rig = rig(11);
    let mut subject = filled(&mut rig, 1);
    let snapshot = subject.snapshot(&mut rig);
    rig.drain();
    subject.delete(&mut rig, snapshot);
    let is_writable = |rig: &mut TestStore| {
        rig.disk_store.storage.store.is_known_writable(subject.id, SlotNo::new(0))
    };
    while !rig.disk_store.storage.store.has_collected() {
        rig.turn();
    }
    assert!(!is_writable(&mut rig), "a crash would make the slot shared again");
    rig.drain();
    assert!(is_writable(&mut rig));
}

#[test]
fn deletions_during_client_io_share_their_apply_passes() {
    let mut rig = rig(12);
    let mut subject = filled(&mut rig, 1);
    let snapshots: Vec<_> = (0..8).map(|_| subject.snapshot(&mut rig)).collect();
    rig.drain();
    let mut checkpoints = std::collections::BTreeSet::new();
    let mut snapshots = snapshots.into_iter();
    for tenth in 1..=25 {
        subject.write(&mut rig, 0, 1);
        rig.disk_store.tick(tenth * SNAPSHOT_PASS_PAUSE_MS / 10);
        snapshots.next().into_iter().for_each(|id| subject.delete(&mut rig, id));
        rig.settle();
        checkpoints.insert(rig.disk_store.apply_pass.checkpointed_ms());
    }
    // One pass applies the deletions, and the next one stores the freed space.
    assert_eq!(Vec::from_iter(checkpoints), [0, 1, 2].map(|n| n * SNAPSHOT_PASS_PAUSE_MS));
    assert_eq!(rig.disk_store.snapshot_bytes(), 0);
    subject.check(&mut rig);
}

#[test]
fn an_urgent_pass_copies_only_a_few_shared_slots_at_a_time() {
    let mut rig = rig(13);
    let mut subject = Subject::create(&mut rig, 1);
    (0..40).for_each(|slot| subject.write(&mut rig, slot * 16, 2));
    subject.snapshot(&mut rig);
    rig.drain();
    (0..40).for_each(|slot| subject.write(&mut rig, slot * 16, 1));
    rig.disk_store.drain();
    let mut most = 0;
    for _ in 0..1000 {
        rig.turn();
        most = most.max(rig.disk_store.apply_pass.tasks.len());
    }
    assert_eq!(most, COPIES_IN_FLIGHT_MAX);
    subject.check(&mut rig);
}

/// Writes block 3 of a shared slot. A read for its copy fails if `fails` says so, given whether the
/// read covers block 5.
fn copy_with_errors(mut fails: impl FnMut(bool) -> bool) -> (TestStore, Subject) {
    let mut rig = rig(1);
    let mut subject = filled(&mut rig, 1);
    subject.snapshot(&mut rig);
    rig.drain();
    // Reopening ends the drain, so the write stays in the log for now.
    rig.crash();
    subject.writer.commit_all(&mut rig);
    subject.write(&mut rig, 3, 1);
    rig.disk_store.drain();
    let (mut queue, mut done, mut bad) = (IoQueue::new(), Vec::new(), None);
    let (file, message) = ("data".to_owned(), "injected".to_owned());
    let error = DiskError { op: "read", file, offset: 0, len: 0, kind: DiskErrorKind::Io, message };
    for _ in 0..1000 {
        rig.disk.poll(&mut done);
        done.drain(..).for_each(|completion| rig.disk_store.complete(completion));
        rig.disk_store.flush(&mut queue);
        for (token, op) in queue.drain().collect::<Vec<_>>() {
            if let Op::Read { offset, buf, .. } = &op
                && is_for(IoPurpose::ApplyRead, token)
                && let bad = *bad.get_or_insert(offset + 5 * BLOCK_BYTES as u64)
                && fails((*offset..offset + buf.len() as u64).contains(&bad))
            {
                done.push(Completion { token, result: Err(error.clone()), unwritten: None });
            } else {
                queue.push(token, op);
            }
        }
        rig.disk.submit(&mut queue);
    }
    assert!(bad.is_some() && rig.disk_store.is_drained());
    (rig, subject)
}

#[test]
fn a_transient_error_while_copying_a_shared_slot_loses_no_data() {
    for is_outage in [false, true] {
        let mut errors = 0..3;
        let (mut rig, mut subject) =
            copy_with_errors(|is_bad| is_outage || is_bad && errors.next().is_some());
        assert_eq!(rig.disk_store.failure().is_some(), is_outage);
        rig.crash();
        subject.writer.commit_all(&mut rig);
        subject.check(&mut rig);
    }
}

#[test]
fn a_bad_sector_in_a_shared_slot_damages_only_its_block_of_the_copy() {
    let (mut rig, mut subject) = copy_with_errors(|is_bad| is_bad);
    assert!(rig.disk_store.failure().is_none());
    let read = rig.read(subject.id, subject.writer.epoch, subject.writer.commit, range(0, 16));
    assert!(matches!(read, Err(ReadError::Corrupt { block: 5 })), "{read:?}");
    subject.write(&mut rig, 5, 1);
    subject.check(&mut rig);
}

#[test]
fn a_digest_waits_for_the_pass_that_applies_a_revert_above_its_hold() {
    let mut rig = rig(14);
    let mut subject = filled(&mut rig, 1);
    let snapshot = subject.snapshot(&mut rig);
    subject.write(&mut rig, 16, 1);
    rig.disk_store.hold(subject.id, u64::MAX).unwrap();
    subject.revert(&mut rig, snapshot);
    let (tag, at) = (rig.tag(), Lsn::new(subject.writer.commit));
    subject.write(&mut rig, 32, 1);
    rig.disk_store.digest(tag, subject.id, at, SlotNo::new(0), 3);
    let found = rig.wait(super::snapshot_rig::digest).unwrap();
    assert_eq!(found, rig.snapshot_digest(subject.id, snapshot, Lsn::ZERO).unwrap());
}

#[test]
fn a_read_that_waits_for_a_revert_throttles_no_other_volume() {
    let mut rig = rig(14);
    let mut subject = filled(&mut rig, 1);
    let other = Subject::create(&mut rig, 2);
    let snapshot = subject.snapshot(&mut rig);
    rig.disk_store.hold(subject.id, u64::MAX).unwrap();
    subject.revert(&mut rig, snapshot);
    let (tag, at) = (rig.tag(), Lsn::new(subject.writer.commit));
    let epoch = holdfast_types::Epoch::new(subject.writer.epoch);
    rig.disk_store.read(tag, subject.id, epoch, at, range(0, 1));
    for (stripe, requests) in [(subject.id, 1), (other.id, 256)] {
        let depth = requests * holdfast_wire::REQUEST_DEPTH;
        let load = holdfast_wire::ClientLoad {
            weight: 100,
            depth,
            slowdown_percent: 100,
            has_background: false,
            wants_report: false,
        };
        assert_eq!(rig.disk_store.report_load(stripe, load, 0).depth, None);
    }
}

#[test]
fn a_full_disk_catches_up_with_overwrites() {
    let (mut source, mut sink) = (rig(15), rig(16));
    let mut subject = filled(&mut source, 20);
    subject.add_replica(&mut sink);
    subject.stream(&mut sink, usize::MAX);
    let (mut other, mut slot) = (Subject::create(&mut sink, 2), 0);
    while sink.reserve(other.id, range(slot * 16, 1)).1 {
        other.write(&mut sink, slot * 16, 1);
        slot += 1;
    }
    (0..20).for_each(|slot| subject.write(&mut source, slot * 16, 1));
    assert_eq!(subject.fetch(&mut source, &mut sink, |_, _, _| true), Some(20));
    subject.check(&mut sink);
}
