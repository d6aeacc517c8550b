//! The space and the I/O of small writes to slots that snapshots share (ADR 0077).

use super::{
    super::{DiskStoreOptions, Event},
    pair::small_options,
    rig::{MIB, TestStore, options, range, values},
    snapshot_rig::Subject,
    snapshots::filled,
    usage::check_preview,
};
use holdfast_io::{Completion, Disk, DiskError, DiskErrorKind, IoQueue, Op};
use holdfast_testkit::pick;
use holdfast_types::{BLOCK_BYTES, Epoch, Lsn, SnapshotId};

/// Returns a disk whose volume has `slots` full slots and a snapshot of them.
fn shared(seed: u64, slots: u64) -> (TestStore, Subject, SnapshotId) {
    let mut rig = TestStore::with_log(
        seed,
        64 * MIB,
        16,
        DiskStoreOptions { unapplied_bytes_max: 16 * MIB, ..options() },
    );
    rig.disk_store.allow_redirects();
    let mut subject = filled(&mut rig, slots);
    let snapshot = subject.snapshot(&mut rig);
    rig.drain();
    (rig, subject, snapshot)
}

/// Applies the log, and returns the number of writes and of the blocks in them.
fn writes_of_drain(rig: &mut TestStore) -> (usize, usize) {
    let mut counts = (0, 0);
    rig.watch_drain(|_, op| {
        if let Op::Write { bufs, .. } = op {
            let bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
            counts = (counts.0 + 1, counts.1 + bytes / BLOCK_BYTES);
        }
    });
    counts
}

/// Fills the disk with another volume until at most `left` slots are available.
fn fill_up(rig: &mut TestStore, left: u64) -> Subject {
    let (mut other, mut slot) = (Subject::create(rig, 2), 0);
    while rig.disk_store.storage.available() > left {
        other.write(rig, slot * 16, 1);
        slot += 1;
        if rig.disk_store.storage.available() <= left {
            rig.drain();
        }
    }
    other
}

/// The log's copies of the newest blocks are damaged, so reading one back would fail the disk. The
/// oldest blocks have left the cache, and share their slots with cached ones.
#[test]
fn cached_blocks_are_redirected_without_reading_the_log() {
    let (mut rig, mut subject, _) = shared(1, 200);
    (0..400).for_each(|nth| subject.write(&mut rig, nth % 200 * 16 + nth / 200, 1));
    let newest: Vec<_> =
        (0..200).map(|slot| subject.head[&(slot * 16 + 1)].to_le_bytes()).collect();
    assert_eq!(rig.disk.damage("wal", |block| newest.iter().any(|it| block.starts_with(it))), 200);
    rig.drain();
    assert!(rig.disk_store.failure().is_none());
    rig.crash();
    subject.check(&mut rig);
}

#[test]
fn scattered_writes_after_a_snapshot_take_one_block_each_and_share_their_requests() {
    let (mut rig, mut subject, snapshot) = shared(1, 200);
    (0..200).for_each(|slot| subject.write(&mut rig, slot * 16 + slot % 16, 1));
    let (writes, blocks) = writes_of_drain(&mut rig);
    assert!(writes < 30 && (200..230).contains(&blocks), "{writes} writes of {blocks} blocks");
    assert_eq!(rig.collect().data_slots, 200 + 13);
    assert_eq!(rig.disk_store.snapshot_bytes(), 200 * BLOCK_BYTES as u64);

    subject.delete(&mut rig, snapshot);
    let (_, blocks) = writes_of_drain(&mut rig);
    assert!(blocks < 30, "the deletion wrote {blocks} blocks");
    rig.crash();
    assert_eq!(rig.collect().data_slots, 200, "the idle disk folds the blocks after a restart");
    subject.check(&mut rig);
}

#[test]
fn the_eighth_redirected_block_merges_the_slot() {
    let (mut rig, mut subject, _) = shared(2, 1);
    let blocks = [0, 2, 2, 4, 6, 8, 10, 15, 1, 3].map(|block| {
        subject.write(&mut rig, block, 1);
        rig.data_blocks() - 16
    });
    assert_eq!(blocks, [1, 2, 2, 3, 4, 5, 6, 7, 16, 16]);
    subject.check(&mut rig);
}

#[test]
fn a_rebuilt_replica_shares_as_many_blocks_as_its_source() {
    let (mut source, mut subject, _) = shared(3, 20);
    for block in 0..5 {
        (0..20).for_each(|slot| subject.write(&mut source, slot * 16 + block, 1));
        subject.snapshot(&mut source);
    }
    let mut sink = TestStore::with(4, 64 * MIB, small_options());
    sink.disk_store.allow_redirects();
    subject.add_replica(&mut sink);
    subject.fetch(&mut source, &mut sink, |_, _, _| true).unwrap();
    subject.check(&mut sink);
    assert_eq!([source.data_blocks(), sink.data_blocks()], [20 * (16 + 5); 2]);
    check_preview(&mut source, &mut [subject], || true);
}

#[test]
fn a_disk_whose_free_slots_are_all_reserved_still_redirects() {
    let (mut rig, mut subject, _) = shared(5, 200);
    fill_up(&mut rig, 200);
    let slots = rig.disk_store.storage.available();
    (0..slots).for_each(|slot| subject.write(&mut rig, slot * 16, 1));
    assert_eq!((rig.disk_store.storage.available(), rig.collect().pool_blocks), (0, slots));
}

#[test]
fn redirects_leave_the_reservations_that_later_records_need() {
    let (mut rig, mut subject, _) = shared(6, 200);
    fill_up(&mut rig, 200);
    let slots = rig.disk_store.storage.available();
    for slot in (0..slots).chain(0..slots) {
        assert!(rig.reserve(subject.id, range(slot * 16, 1)).1);
    }
    (0..slots).for_each(|slot| subject.write(&mut rig, slot * 16, 7));
    rig.drain();
    (0..slots).for_each(|slot| subject.write(&mut rig, slot * 16 + 7, 1));
    subject.check(&mut rig);
    assert!(!rig.events.iter().any(|event| matches!(event, Event::DiskFailed(_))));
}

#[test]
fn a_write_that_lacks_space_waits_for_the_fold_after_a_deletion() {
    let (mut rig, mut subject, snapshot) = shared(7, 100);
    (0..100).for_each(|slot| subject.write(&mut rig, slot * 16, 7));
    let other = fill_up(&mut rig, 0);
    let wanted = range(5000 * 16, 30 * 16);
    assert!(!rig.reserve(other.id, wanted).1);
    subject.delete(&mut rig, snapshot);
    assert!(rig.reserve(other.id, wanted).1);
    subject.check(&mut rig);
}

#[test]
fn a_pass_borrows_space_to_write_each_map_page_once() {
    let options =
        DiskStoreOptions { unapplied_bytes_max: 16 * MIB, map_cache_bytes: 16 * MIB, ..options() };
    let mut rig = TestStore::with_log(8, 64 * MIB, 16, options);
    let mut subject = Subject::create(&mut rig, 1);
    assert!(rig.disk_store.storage.store.dirty_limit() < 200 * BLOCK_BYTES as u64);
    (0..400).for_each(|nth| subject.write(&mut rig, nth % 200 * 46 * 16, 1));
    let (_, blocks) = writes_of_drain(&mut rig);
    assert!((400..420).contains(&blocks), "{blocks} blocks for 200 blocks and their 200 leaves");
}

#[test]
fn a_read_spans_replaced_blocks_unless_that_fails() {
    let (mut rig, mut subject, _) = shared(9, 1);
    [3, 9, 12].into_iter().for_each(|block| subject.write(&mut rig, block, 1));
    rig.drain();
    let expected = Vec::from_iter(subject.head.values().copied());
    assert_eq!(subject.writer.read(&mut rig, 0, 16), expected);

    let (tag, mut queue, mut sizes) = (rig.tag(), IoQueue::new(), Vec::new());
    let (epoch, at) = (Epoch::new(subject.writer.epoch), Lsn::new(subject.writer.commit));
    rig.disk_store.read(tag, subject.id, epoch, at, range(0, 16));
    rig.disk_store.flush_reads(&mut queue);
    let (file, message) = ("data".to_owned(), "injected".to_owned());
    let error = DiskError { op: "read", file, offset: 0, len: 0, kind: DiskErrorKind::Io, message };
    for (token, op) in queue.drain() {
        let Op::Read { buf, .. } = &op else { panic!("{op:?}") };
        sizes.push(buf.len() / BLOCK_BYTES);
        let result = if buf.len() > BLOCK_BYTES { Err(error.clone()) } else { rig.disk.run(op) };
        rig.disk_store.complete(Completion { token, result, unwritten: None });
    }
    assert!(sizes.len() <= 2 && sizes.iter().sum::<usize>() == 16 + 3, "{sizes:?}");
    let read = rig.wait(pick!(Event::Read { result, .. } => values(result.as_ref().unwrap())));
    assert_eq!(read, expected);
}

#[test]
fn a_scan_fetches_the_redirected_blocks_of_many_slots_together() {
    let (mut rig, mut subject, _) = shared(10, 16);
    (0..64).for_each(|nth| subject.write(&mut rig, nth * 37 % 64 * 4 + 1, 1));
    rig.drain();
    let expected = Vec::from_iter(subject.head.values().copied());
    assert_eq!(subject.writer.read(&mut rig, 0, 256), expected);

    let (tag, mut queue) = (rig.tag(), IoQueue::new());
    let (epoch, at) = (Epoch::new(subject.writer.epoch), Lsn::new(subject.writer.commit));
    rig.disk_store.read(tag, subject.id, epoch, at, range(0, 256));
    rig.disk_store.flush_reads(&mut queue);
    let requests = queue.drain().count();
    assert!((5..=10).contains(&requests), "{requests} requests for 1 MiB with 64 redirects");
}
