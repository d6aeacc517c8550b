//! Tests that a catch-up takes time and space in proportion to what the replica has missed, and that
//! one that does not fit returns its space.

use super::{
    pair::small_options,
    rig::{MIB, TestStore, range},
    snapshot_rig::Subject,
    snapshots::filled,
};
use holdfast_types::Lsn;
use holdfast_wire::snapshot::REVERTS_MAX;

/// The volume's data, which takes more than half of the sink's disk.
const SLOTS: u64 = 200;

/// Returns a source, a sink that is in sync with it, and their volume.
fn in_sync() -> (TestStore, TestStore, Subject) {
    let mut source = TestStore::with(1, 128 * MIB, small_options());
    let mut sink = TestStore::with(2, 64 * MIB, small_options());
    let subject = filled(&mut source, SLOTS);
    subject.add_replica(&mut sink);
    subject.stream(&mut sink, usize::MAX);
    sink.drain();
    // Another volume leaves less free space than a second copy would need.
    let (mut other, mut slots) = (Subject::create(&mut sink, 9), 0);
    while sink.reserve(other.id, range(slots * 16, 16)).1 {
        other.write(&mut sink, slots * 16, 16);
        slots += 1;
    }
    other.discard(&mut sink, 0, SLOTS / 2 * 16);
    sink.collect();
    (source, sink, subject)
}

fn fetch(subject: &mut Subject, source: &mut TestStore, sink: &mut TestStore) -> Option<usize> {
    source.collect();
    subject.fetch(source, sink, |_, _, _| true)
}

/// Takes a snapshot, overwrites a slot, and reverts. It keeps the snapshot if `keeps` is set.
fn try_and_revert(subject: &mut Subject, source: &mut TestStore, keeps: bool) {
    let before = subject.snapshot(source);
    subject.write(source, 0, 16);
    subject.revert(source, before);
    if !keeps {
        subject.delete(source, before);
    }
}

#[test]
fn a_replica_that_missed_reverts_fetches_only_the_changes() {
    for (reverts, keeps) in [(1, true), (3, true), (1, false), (REVERTS_MAX, false)] {
        let (mut source, mut sink, mut subject) = in_sync();
        for slot in 1..=reverts as u64 {
            try_and_revert(&mut subject, &mut source, keeps);
            subject.write(&mut source, slot * 16, 16);
        }
        source.crash();
        subject.writer.commit_all(&mut source);
        assert_eq!(fetch(&mut subject, &mut source, &mut sink), Some(reverts));
        subject.check(&mut sink);
    }
}

#[test]
fn a_source_of_release_0_6_sends_only_the_changes_while_it_has_the_snapshot() {
    let (mut source, mut sink, mut subject) = in_sync();
    subject.hides_reverts = true;
    try_and_revert(&mut subject, &mut source, true);
    assert_eq!(fetch(&mut subject, &mut source, &mut sink), Some(0));
    subject.check(&mut sink);

    // Without the snapshot, the copy is whole, but it takes the place of the old one.
    let before = subject.snapshots.keys().copied().next().unwrap();
    subject.revert(&mut source, before);
    subject.delete(&mut source, before);
    assert_eq!(fetch(&mut subject, &mut source, &mut sink), None);
    assert_eq!(fetch(&mut subject, &mut source, &mut sink), Some(SLOTS as usize));
    subject.check(&mut sink);
}

#[test]
fn reverts_to_one_snapshot_do_not_displace_the_revert_that_led_to_it() {
    let (mut source, mut sink, mut subject) = in_sync();
    try_and_revert(&mut subject, &mut source, false);
    let again = subject.snapshot(&mut source);
    (0..2 * REVERTS_MAX).for_each(|_| subject.revert(&mut source, again));
    subject.delete(&mut source, again);
    assert_eq!(fetch(&mut subject, &mut source, &mut sink), Some(0));
    subject.check(&mut sink);
}

#[test]
fn the_writes_that_a_revert_has_undone_make_room_for_later_ones() {
    let (mut source, mut sink, mut subject) = in_sync();
    let before = subject.snapshot(&mut source);
    (0..70).for_each(|slot| subject.write(&mut source, slot * 16, 16));
    subject.stream(&mut sink, usize::MAX);
    subject.revert(&mut source, before);
    subject.delete(&mut source, before);
    (70..140).for_each(|slot| subject.write(&mut source, slot * 16, 16));
    assert_eq!(fetch(&mut subject, &mut source, &mut sink), Some(70));
    subject.check(&mut sink);
}

#[test]
fn a_replica_that_is_crossing_a_revert_is_incomplete_and_resumes_after_a_crash() {
    let (mut source, mut sink, mut subject) = in_sync();
    try_and_revert(&mut subject, &mut source, false);
    subject.write(&mut source, 16, 16);
    source.collect();
    let mut steps = 0..1;
    assert_eq!(subject.fetch(&mut source, &mut sink, |_, _, _| steps.next().is_some()), None);
    sink.drain();
    sink.crash();
    let report = sink.disk_store.volume_report(subject.id).unwrap();
    assert!(report.fetched_lsn > report.last_lsn);
    assert!(!subject.stream(&mut sink, usize::MAX), "the records need the deleted snapshot");
    assert_eq!(fetch(&mut subject, &mut source, &mut sink), Some(1));
    subject.check(&mut sink);
}

#[test]
fn a_clone_shares_the_data_of_an_origin_that_missed_its_snapshot() {
    let (mut source, mut sink, mut origin) = in_sync();
    origin.write(&mut source, 0, 16);
    let snapshot = origin.snapshot(&mut source);
    let mut clone = origin.clone_of(&mut source, snapshot, 2);
    clone.write(&mut source, 16, 16);
    clone.add_replica(&mut sink);
    assert_eq!(fetch(&mut clone, &mut source, &mut sink), Some(2));
    clone.check(&mut sink);
    assert_eq!(fetch(&mut origin, &mut source, &mut sink), Some(0));
    origin.check(&mut sink);
    assert_eq!(sink.collect().frozen_maps, 1);
}

#[test]
fn a_clone_waits_only_briefly_for_an_origin_that_no_engine_reaches() {
    for has_engine in [true, false] {
        let [mut source, mut sink] =
            [1, 2].map(|it| TestStore::with(it, 64 * MIB, small_options()));
        let mut origin = filled(&mut source, 4);
        origin.add_replica(&mut sink);
        origin.stream(&mut sink, usize::MAX);
        sink.drain();
        origin.write(&mut source, 0, 16);
        let snapshot = origin.snapshot(&mut source);
        let mut clone = origin.clone_of(&mut source, snapshot, 2);
        if !has_engine {
            sink.crash();
        }
        // A grant keeps the origin's head from being frozen.
        assert!(sink.reserve(origin.id, range(5 * 16, 1)).1);
        clone.add_replica(&mut sink);
        assert_eq!(fetch(&mut clone, &mut source, &mut sink), None);
        sink.disk_store.tick(sink.disk_store.clock.now_ms() + 11_000);
        assert_eq!(fetch(&mut clone, &mut source, &mut sink).is_none(), has_engine);
    }
}

#[test]
fn a_rebuild_that_does_not_fit_returns_its_space_and_pauses() {
    let (mut source, mut sink, subject) = in_sync();
    let used = sink.collect().data_slots;
    let mut large = Subject::create(&mut source, 2);
    (0..SLOTS).for_each(|slot| {
        large.write(&mut source, slot * 16, 16);
        if slot == 10 {
            large.snapshot(&mut source);
        }
    });
    large.add_replica(&mut sink);
    let takes_time = |_: &mut Subject, _: &mut TestStore, sink: &mut TestStore| {
        sink.disk_store.tick(sink.disk_store.clock.now_ms() + 10_000);
        true
    };
    assert_eq!(large.fetch(&mut source, &mut sink, takes_time), None);
    assert_eq!(sink.collect().data_slots, used);
    assert_eq!(sink.disk_store.volume_report(large.id).unwrap().fetched_lsn, Lsn::ZERO);

    sink.delete_replica(subject.id);
    assert_eq!(fetch(&mut large, &mut source, &mut sink), None, "the rebuild is paused");
    sink.disk_store.tick(sink.disk_store.clock.now_ms() + 600_000);
    assert_eq!(fetch(&mut large, &mut source, &mut sink), Some(SLOTS as usize));
    large.check(&mut sink);
}
