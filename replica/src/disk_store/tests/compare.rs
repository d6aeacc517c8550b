//! Tests of digests, holds, a source's checksum verification, and the limits that keep one volume
//! from starving the others.

use super::{
    super::{DiskStoreOptions, Event, HOLD_MS_MAX, ReadError},
    pair::{Pair, VOLUME, small_options},
    rig::{MIB, TestStore, Writer, data, write_op},
};
use holdfast_io::BufPool;
use holdfast_types::{BLOCK_BYTES, Lsn, SlotNo, StripeId, block_crc};
use holdfast_wire::{RecordOp, Refusal};

const OTHER: StripeId = StripeId::from_u128(6);
const BLOCKS: u64 = 1 << 20;

fn start(options: DiskStoreOptions) -> (TestStore, Writer) {
    let mut rig = TestStore::with(1, 96 * MIB, options);
    rig.create(VOLUME, BLOCKS);
    let writer = Writer::start(&mut rig, VOLUME, 1);
    (rig, writer)
}

fn crc(value: u64) -> u32 {
    block_crc(&data(&BufPool::new(0), value, 1))
}

/// Corrupts the blocks of `file` that are filled with `value`, and returns their number.
fn damage(rig: &mut TestStore, file: &str, value: u64) -> usize {
    rig.disk.damage(file, |page| {
        page.chunks_exact(8).all(|word| word == value.to_le_bytes()) && page.len() == BLOCK_BYTES
    })
}

fn expect_corrupt<T: std::fmt::Debug>(result: &Result<T, ReadError>, block: u64) {
    assert!(matches!(result, Err(ReadError::Corrupt { block: b }) if *b == block), "{result:?}");
}

#[test]
fn a_digest_covers_the_map_the_wal_and_fresh_slots_at_an_lsn() {
    let (mut rig, mut writer) = start(small_options());
    writer.write(&mut rig, 3, 2, 100);
    writer.write(&mut rig, 16 * 1000, 32, 500);
    writer.apply_all(&mut rig);
    // The writes above are in the map now. The following ones stay in the WAL and in fresh slots.
    writer.write(&mut rig, 4, 1, 200);
    let at = writer.write(&mut rig, 16 * 1001, 16, 900);
    writer.commit_all(&mut rig);
    rig.disk_store.hold(VOLUME, u64::MAX).unwrap();
    let after = writer.discard(&mut rig, 0, 16);
    writer.commit_write(&mut rig, 7, 1, 300);

    let digest = rig.digest(Lsn::new(at), 0, u64::MAX).unwrap();
    let found: Vec<_> = digest.iter().map(|slot| (slot.slot.get(), slot.mask)).collect();
    assert_eq!(found, [(0, 0b11000), (1000, u16::MAX), (1001, u16::MAX)]);
    assert_eq!(digest[0].crcs[..6], [0, 0, 0, crc(100), crc(200), 0]);
    assert_eq!((digest[1].crcs[5], digest[2].crcs[5]), (crc(505), crc(905)));
    let slots = rig.digest(Lsn::new(after), 0, 1000).unwrap();
    assert_eq!(slots, [], "discarded, and what lies beyond was not asked for");
    let last = writer.last;
    assert_eq!(rig.digest(Lsn::new(last), 0, 1).unwrap()[0].mask, 1 << 7);
    let behind = rig.digest(Lsn::new(last + 1), 0, 1);
    assert!(matches!(behind, Err(ReadError::Refused(Refusal::Behind { .. }))), "{behind:?}");
    rig.disk_store.release(VOLUME);
    rig.drain();
    let late = rig.digest(Lsn::new(at), 0, 1);
    assert!(matches!(late, Err(ReadError::Overwritten { applied }) if applied.get() == last));
}

#[test]
fn a_digest_finds_one_flipped_bit_in_the_data_file_and_in_the_log() {
    // The payloads are cached, so reads do not see the corruption, but digests read the disk.
    let options = DiskStoreOptions { payload_cache_bytes: 64 * MIB, ..small_options() };
    let (mut rig, mut writer) = start(options);
    writer.write(&mut rig, 10, 3, 100);
    writer.write(&mut rig, 16 * 60, 16, 500);
    writer.apply_all(&mut rig);
    writer.write(&mut rig, 40, 3, 700);
    writer.commit_write(&mut rig, 16 * 70, 16, 900);
    let at = Lsn::new(writer.commit);
    assert_eq!(rig.digest(at, 0, 100).unwrap().len(), 4);
    assert_eq!(damage(&mut rig, "wal", 701), 1);
    expect_corrupt(&rig.digest(at, 0, 100), 41);
    assert_eq!(writer.read(&mut rig, 41, 1), [701]);
    assert_eq!(rig.digest(at, 0, 2).unwrap().len(), 1, "other slots are unaffected");
    assert_eq!(damage(&mut rig, "data", 502), 1);
    expect_corrupt(&rig.digest(at, 60, 5), 16 * 60 + 2);
    assert_eq!(damage(&mut rig, "data", 903), 1);
    expect_corrupt(&rig.digest(at, 70, 1), 16 * 70 + 3);
    assert_eq!(damage(&mut rig, "data", 101), 1);
    expect_corrupt(&rig.digest(at, 0, 1), 11);
}

#[test]
fn a_source_never_serves_corrupt_blocks() {
    let (mut rig, mut writer) = start(small_options());
    writer.write(&mut rig, 10, 3, 100);
    writer.apply_all(&mut rig);
    let first = Lsn::new(writer.last + 1);
    writer.write(&mut rig, 40, 3, 700);
    writer.commit_write(&mut rig, 16 * 70, 48, 900);
    rig.settle();
    let (records, prev_epoch, commit) = rig.records(first).unwrap();
    assert_eq!((records.len(), prev_epoch.get(), commit.get()), (2, 1, writer.last));
    let RecordOp::Write { data: found, .. } = &records[1].op else { panic!("{records:?}") };
    assert_eq!(super::rig::values(std::slice::from_ref(found)), (900..948).collect::<Vec<_>>());
    assert_eq!(damage(&mut rig, "data", 947), 1);
    expect_corrupt(&rig.records(first).map(drop), 16 * 72 + 15);
    expect_corrupt(&rig.records(first.next()).map(drop), 16 * 72 + 15);
    assert_eq!(damage(&mut rig, "wal", 702), 1);
    expect_corrupt(&rig.records(first).map(drop), 42);
    assert_eq!(damage(&mut rig, "data", 100), 1);
    expect_corrupt(&rig.slots(SlotNo::new(0), Lsn::ZERO).map(drop), 10);
}

/// An apply pass overwrites blocks in place while a source is about to read them.
#[test]
fn a_source_serves_consistent_slots_during_an_apply_pass() {
    for seed in 0..20 {
        let mut rig = TestStore::with(seed, 96 * MIB, small_options());
        let mut writer = Writer::create(&mut rig, VOLUME, BLOCKS);
        for slot in 0..20 {
            writer.write(&mut rig, slot * 16, 16, 1000 * slot);
        }
        writer.apply_all(&mut rig);
        for slot in 0..20 {
            writer.write(&mut rig, slot * 16 + 3, 9, 1000 * slot + 500);
        }
        writer.commit_all(&mut rig);
        let tags = [rig.tag(), rig.tag()];
        rig.disk_store.source_slots(tags[0], VOLUME, SlotNo::new(0), Lsn::ZERO);
        rig.disk_store.source_records(tags[1], VOLUME, Lsn::new(21));
        rig.disk_store.drain();
        let (slots, _, applied) = rig.wait(|event| match event {
            Event::SourceSlots { result, .. } => Some(result.clone().unwrap()),
            _ => None,
        });
        assert_eq!(slots.len(), 20);
        for slot in slots {
            let found = super::rig::values(&slot.data);
            let base = 1000 * slot.slot.get();
            let newer = slot.lsn.get() > 20;
            assert!(slot.lsn <= applied);
            let at = if newer { base + 500 } else { base + 3 };
            assert_eq!((found[0], found[3], found[15]), (base, at, base + 15));
        }
        let records = rig.wait(|event| match event {
            Event::SourceRecords { result, .. } => Some(result.clone().unwrap().0),
            _ => None,
        });
        assert!(records.is_empty() || records[0].lsn == Lsn::new(21));
    }
}

#[test]
fn a_hold_stops_applying_but_not_writing_and_expires() {
    let (mut rig, mut writer) = start(small_options());
    writer.commit_write(&mut rig, 0, 4, 10);
    rig.disk_store.tick(5_000);
    let held = rig.disk_store.hold(VOLUME, 8_000).unwrap();
    assert_eq!(held.get(), writer.commit);
    writer.commit_write(&mut rig, 0, 4, 20);
    assert_eq!(writer.read(&mut rig, 0, 4), [20, 21, 22, 23]);
    rig.drain();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn, held);
    // A second call changes the deadline, but not the held LSN.
    assert_eq!(rig.disk_store.hold(VOLUME, u64::MAX).unwrap(), held);
    rig.disk_store.tick(8_000);
    rig.drain();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn, held);
    assert_eq!(rig.digest(held, 0, 1).unwrap()[0].crcs[..4], [crc(10), crc(11), crc(12), crc(13)]);
    rig.disk_store.tick(5_000 + HOLD_MS_MAX);
    rig.drain();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn.get(), writer.commit);
    assert_eq!(rig.disk_store.hold(OTHER, 1), Err(Refusal::Unknown));
}

#[test]
fn a_hold_that_has_used_up_the_credits_of_its_volume_ends() {
    let (mut rig, mut writer) = start(small_options());
    rig.disk_store.hold(VOLUME, u64::MAX).unwrap();
    let fits =
        |rig: &TestStore| rig.disk_store.credits_of(VOLUME).wal_bytes >= 64 * BLOCK_BYTES as u64;
    while fits(&rig) {
        writer.commit_write(&mut rig, 1, 8, 10);
    }
    rig.disk_store.tick(1);
    rig.drain();
    assert!(fits(&rig));
}

#[test]
fn a_hold_ends_when_it_blocks_a_catch_up() {
    let (mut rig, mut writer) = start(small_options());
    writer.apply_all(&mut rig);
    rig.disk_store.hold(VOLUME, u64::MAX).unwrap();
    let last = Lsn::new(writer.write(&mut rig, 0, 4, 10));
    writer.commit_all(&mut rig);
    assert_eq!(rig.open_source(Lsn::ZERO, last).unwrap().applied, last);
}

#[test]
fn a_hold_can_be_renewed_after_a_catch_up_has_passed_it() {
    let mut pair = Pair::new(1, BLOCKS);
    pair.write_some(20);
    pair.writer.apply_all(&mut pair.source);
    let before = pair.sink.disk_store.hold(VOLUME, u64::MAX).unwrap();
    pair.pull(&mut None, |_| {}).unwrap();
    assert!(pair.sink.disk_store.hold(VOLUME, u64::MAX).unwrap() > before);
}

/// A hold on one volume must not stall the others.
#[test]
fn a_hold_ends_when_it_fills_the_wal() {
    let (mut rig, mut writer) = start(small_options());
    let mut other = Writer::create(&mut rig, OTHER, BLOCKS);
    writer.commit_write(&mut rig, 0, 40, 10);
    let held = rig.disk_store.hold(VOLUME, u64::MAX).unwrap();
    for n in 0..200 {
        // The held volume ignores its credits for its first 40 writes.
        for (who, id) in [(&mut writer, VOLUME), (&mut other, OTHER)] {
            let left = rig.disk_store.credits_of(id).wal_bytes;
            if id == VOLUME && n < 40 || left >= 40 * BLOCK_BYTES as u64 {
                who.commit_write(&mut rig, 100 * (n % 50) + 1, 40, n);
            }
            rig.settle();
        }
    }
    assert!(other.commit > 150, "{}", other.commit);
    assert!(writer.commit > 40, "{}", writer.commit);
    assert!(rig.disk_store.volumes()[0].applied_lsn > held, "the hold has ended");
    assert_eq!(rig.disk_store.failure().map(ToString::to_string), None);
    rig.disk_store.release(VOLUME);
    rig.drain();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn.get(), writer.commit);
    assert_eq!(rig.disk_store.volumes()[1].applied_lsn.get(), other.commit);
}

#[test]
fn a_volume_whose_engine_commits_nothing_leaves_credits_to_others() {
    let (mut rig, mut writer) = start(small_options());
    let mut other = Writer::create(&mut rig, OTHER, BLOCKS);
    writer.commit_all(&mut rig);
    let all = rig.disk_store.credits_of(OTHER).wal_bytes;
    let mut written = 0;
    while rig.disk_store.credits_of(VOLUME).wal_bytes >= BLOCK_BYTES as u64 {
        writer.write(&mut rig, written, 1, written);
        rig.settle();
        written += 1;
    }
    let left = rig.disk_store.credits_of(OTHER).wal_bytes;
    assert!(left > all / 4, "{left} of {all}");
    for n in 0..200 {
        other.commit_write(&mut rig, n, 1, n);
        rig.settle();
    }
    assert!(rig.disk_store.credits_of(OTHER).wal_bytes >= BLOCK_BYTES as u64);
    // The disk store reports more credits once the stalled engine commits.
    rig.events.clear();
    writer.commit_all(&mut rig);
    rig.wait(|event| matches!(event, Event::CreditsGrew).then_some(()));
    assert!(rig.disk_store.credits_of(VOLUME).wal_bytes >= BLOCK_BYTES as u64);
}

#[test]
fn appends_beyond_the_credits_are_refused_except_for_an_epoch_start() {
    let (mut rig, mut writer) = start(small_options());
    writer.commit_all(&mut rig);
    let mut refused = None;
    for n in 0..2000 {
        let before = (writer.last, writer.last_epoch);
        writer.append(&mut rig, vec![write_op(&BufPool::new(0), 17, 63, n)]);
        rig.disk_store.drain_events(&mut rig.events);
        if rig.events.iter().any(|event| matches!(event, Event::Refused { .. })) {
            (writer.last, writer.last_epoch) = before;
            refused = Some(rig.refused());
            break;
        }
    }
    assert_eq!(refused, Some(Refusal::Full));
    assert_eq!(rig.disk_store.volumes()[0].last_lsn.get(), writer.last, "nothing of it was logged");
    // Records that do not fit in the ring wait in memory until a new engine settles them.
    assert!(rig.disk_store.journal.wal_queue.has_outgoing());
    rig.fence(VOLUME, 2).unwrap();
    writer.epoch = 2;
    writer.session = 2;
    writer.append(&mut rig, vec![RecordOp::EpochStart]);
    writer.commit = writer.last;
    rig.disk_store.advance_commit(VOLUME, Lsn::new(writer.commit));
    rig.acked(VOLUME, writer.last);
    rig.drain();
    assert_eq!(writer.read(&mut rig, 17, 1).len(), 1);
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn.get(), writer.last);
}
