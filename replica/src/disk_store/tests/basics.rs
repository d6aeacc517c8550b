//! Basic behaviour of the disk store: writes can be read before and after an apply pass and after a
//! restart, and invalid requests are rejected.

use super::{
    disk::TestDisk,
    rig::{MIB, TestStore, Writer, data, history, options, range, write_op},
};
use crate::disk_store::{
    DiskStore, Event, FormatOptions, ReadError, StoreError, read::status::EXTENTS_MAX,
    state::apply_phase::ApplyPhase,
};
use holdfast_io::{BufPool, Disk, IoQueue};
use holdfast_testkit::disk::Fail;
use holdfast_testkit::pick;
use holdfast_testkit::records::{append, fence};
use holdfast_types::{Epoch, HistoryId, Lsn, SLOT_BYTES, StripeId};
use holdfast_wire::{Append, Record, RecordOp, Refusal, StreamSession};

const VOLUME: StripeId = StripeId::from_u128(5);

fn start() -> (TestStore, Writer) {
    let mut rig = TestStore::new(1);
    rig.create(VOLUME, 4096);
    let writer = Writer::start(&mut rig, VOLUME, 1);
    (rig, writer)
}

#[test]
fn a_new_volume_reads_as_zeroes_and_survives_a_restart() {
    let (mut rig, writer) = start();
    assert_eq!(writer.read(&mut rig, 0, 40), vec![0; 40]);
    rig.settle();
    rig.crash();
    let volumes = rig.disk_store.volumes();
    assert_eq!(volumes.len(), 1);
    assert_eq!(
        (volumes[0].stripe, volumes[0].blocks, volumes[0].promised.get()),
        (VOLUME, 4096, 1)
    );
}

#[test]
fn writes_are_read_back_from_memory_log_and_map() {
    let (mut rig, mut writer) = start();
    writer.write(&mut rig, 3, 2, 100);
    writer.write(&mut rig, 14, 4, 200);
    writer.commit_write(&mut rig, 4, 1, 300);
    let expected = [0, 0, 0, 100, 300, 0, 0, 0, 0, 0, 0, 0, 0, 0, 200, 201, 202, 203, 0];
    assert_eq!(writer.read(&mut rig, 0, 19), expected, "from memory");
    rig.settle();
    rig.crash();
    let mut writer = Writer::attach(&mut rig, VOLUME, 2);
    assert_eq!((writer.last, writer.last_epoch), (4, 1));
    writer.append(&mut rig, vec![RecordOp::EpochStart]);
    writer.commit_all(&mut rig);
    assert_eq!(writer.read(&mut rig, 0, 19), expected, "from the log");
    rig.drain();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn, Lsn::new(5));
    assert_eq!(writer.read(&mut rig, 0, 19), expected, "from the map");
    rig.crash();
    let writer = Writer::attach(&mut rig, VOLUME, 3);
    assert_eq!(writer.read(&mut rig, 0, 19), expected, "from the map after a restart");
    let status = rig.status(VOLUME, 3, 0, range(0, 40));
    assert_eq!(status, [(3, false), (2, true), (9, false), (4, true), (22, false)]);
}

#[test]
fn whole_slots_go_into_fresh_slots_and_never_through_the_log() {
    let (mut rig, mut writer) = start();
    writer.write(&mut rig, 32, 48, 1000);
    assert_eq!(rig.disk_store.journal.fresh.writes(), 1);
    writer.commit_all(&mut rig);
    assert_eq!(rig.disk_store.replicas.totals().unapplied, 2 * 4096, "no payload is charged");
    let expected: Vec<u64> = (1000..1048).collect();
    assert_eq!(writer.read(&mut rig, 32, 48), expected);
    // A small write on top, then one that replaces a slot.
    writer.write(&mut rig, 40, 1, 7);
    writer.commit_write(&mut rig, 48, 16, 2000);
    let mut expected = expected;
    expected[8] = 7;
    expected[16..32].copy_from_slice(&(2000..2016).collect::<Vec<_>>());
    assert_eq!(writer.read(&mut rig, 32, 48), expected);
    let free = rig.disk_store.storage.store.free_slots();
    rig.drain();
    assert_eq!(writer.read(&mut rig, 32, 48), expected);
    assert!(
        rig.disk_store.storage.store.free_slots() + 2 > free,
        "the slot that was replaced is free again"
    );
    rig.crash();
    let writer = Writer::attach(&mut rig, VOLUME, 2);
    assert_eq!(writer.read(&mut rig, 32, 48), expected);
}

#[test]
fn fresh_slot_writes_wait_for_their_frame_and_adjacent_ones_are_merged() {
    let (mut rig, mut writer) = start();
    let mut queue = IoQueue::new();
    rig.disk_store.journal.wal.set_window(1);
    for nth in 0..4 {
        writer.write(&mut rig, 64 * nth, 16, 100 * nth + 1);
        rig.disk_store.flush(&mut queue);
    }
    assert_eq!(rig.disk_store.journal.fresh.runs_waiting(), 3, "one frame is in flight");
    rig.disk.submit(&mut queue);
    rig.disk_store.journal.wal.set_window(2);
    rig.disk_store.flush(&mut queue);
    assert_eq!(queue.len(), 2, "the next frame is submitted with all its data");
    assert_eq!(rig.disk_store.journal.fresh.writes(), 4, "no fresh write has completed yet");
    rig.disk.submit(&mut queue);
    writer.commit_all(&mut rig);
    rig.crash();
    let writer = Writer::serve(&mut rig, VOLUME, 2);
    for nth in 0..4 {
        assert_eq!(writer.read(&mut rig, 64 * nth + 15, 1), [100 * nth + 16]);
    }
}

#[test]
fn a_discard_frees_what_it_covers_and_leaves_no_trace_where_nothing_was() {
    let (mut rig, mut writer) = start();
    writer.write(&mut rig, 0, 64, 1);
    writer.apply_all(&mut rig);
    let free = rig.disk_store.storage.store.free_slots();
    writer.discard(&mut rig, 8, 40);
    writer.discard(&mut rig, 1000, 3000);
    writer.commit_all(&mut rig);
    let mut expected: Vec<u64> = (1..65).collect();
    expected[8..48].fill(0);
    assert_eq!(writer.read(&mut rig, 0, 64), expected);
    rig.drain();
    assert_eq!(writer.read(&mut rig, 0, 64), expected);
    assert!(rig.disk_store.storage.store.free_slots() >= free + 2, "slots 1 and 2 are free");
    assert_eq!(rig.status(VOLUME, 1, 0, range(0, 64)), [(8, true), (40, false), (16, true)]);
}

#[test]
fn an_acknowledgement_comes_after_the_log_is_durable_and_names_the_stream() {
    let (mut rig, mut writer) = start();
    writer.session = 9;
    let last = writer.write(&mut rig, 0, 1, 5);
    rig.disk_store.drain_events(&mut rig.events);
    let early = |event: &Event| matches!(event, Event::Ack(ack) if ack.durable_lsn.get() > 0);
    assert!(!rig.events.iter().any(early), "nothing is durable before a flush");
    let ack = rig.acked(VOLUME, last);
    assert_eq!((ack.epoch.get(), ack.session, ack.durable_lsn.get()), (1, StreamSession(9), last));
}

fn append_of(prev: (u64, u64), epoch: u64, records: Vec<Record>) -> Append {
    Append { records, commit_lsn: Lsn::ZERO, ..append(VOLUME, epoch, prev, Vec::new()) }
}

#[test]
fn mismatched_appends_are_refused_and_change_nothing() {
    let (mut rig, mut writer) = start();
    writer.write(&mut rig, 0, 1, 5);
    let record = |lsn, epoch| Record {
        lsn: Lsn::new(lsn),
        epoch: Epoch::new(epoch),
        op: write_op(&BufPool::new(0), 1, 1, 9),
    };
    let mismatch = Refusal::Mismatch { last: Lsn::new(2), last_epoch: Epoch::new(1) };
    let fenced = Refusal::Fenced { promised: Epoch::new(1) };
    let next = |epoch| append_of((2, 1), epoch, vec![record(3, 1)]);
    let (stripe, history, held) = (StripeId::from_u128(99), HistoryId::from_u128(1), history());
    let cases = [
        ("a gap", append_of((3, 1), 1, vec![record(4, 1)]), mismatch),
        ("another epoch before", append_of((2, 0), 1, vec![record(3, 1)]), mismatch),
        ("not consecutive", append_of((2, 1), 1, vec![record(4, 1)]), mismatch),
        ("from the future", append_of((2, 1), 1, vec![record(3, 2)]), mismatch),
        ("an old engine", next(0), fenced),
        ("one that was not promised", next(2), fenced),
        ("another history", Append { history, ..next(1) }, Refusal::History { held }),
        ("another volume", Append { stripe, ..next(1) }, Refusal::Unknown),
    ];
    for (what, append, refusal) in cases {
        rig.disk_store.append(append);
        assert_eq!(rig.refused(), refusal, "{what}");
        assert_eq!(rig.disk_store.volumes()[0].last_lsn.get(), 2, "{what}");
    }
    // Resending a record that the log already holds is idempotent.
    rig.disk_store.append(append_of((1, 1), 1, vec![record(2, 1), record(3, 1)]));
    assert_eq!(rig.acked(VOLUME, 3).durable_lsn.get(), 3);
}

#[test]
fn the_mutant_that_ignores_the_previous_epoch_is_caught() {
    use holdfast_types::mutant::{Mutant, assert_caught};
    assert_caught(Mutant::PrevEpochIgnored, mismatched_appends_are_refused_and_change_nothing);
}

#[test]
fn malformed_records_are_rejected() {
    let (mut rig, mut writer) = start();
    let pool = BufPool::new(0);
    let RecordOp::Write { data: one, crcs, .. } = write_op(&pool, 0, 1, 1) else { unreachable!() };
    let ops = [
        write_op(&pool, 4095, 2, 1),
        RecordOp::Write { range: range(0, 2), data: one.clone(), crcs: crcs.clone() },
        RecordOp::Write { range: range(0, 1), data: data(&pool, 1, 1), crcs: Default::default() },
        RecordOp::Discard { range: range(0, 0) },
        RecordOp::Discard { range: range(u64::MAX, 2) },
        RecordOp::Resize { blocks: 10 },
    ];
    for op in ops {
        let (last, last_epoch) = (writer.last, writer.last_epoch);
        writer.append(&mut rig, vec![op]);
        assert!(matches!(rig.refused(), Refusal::Mismatch { .. }));
        (writer.last, writer.last_epoch) = (last, last_epoch);
    }
}

#[test]
fn a_promise_fences_at_once_and_survives_a_restart() {
    let (mut rig, mut writer) = start();
    let tag = rig.tag();
    rig.disk_store.fence(tag, &fence(VOLUME, 4));
    writer.write(&mut rig, 0, 1, 1);
    assert_eq!(rig.refused(), Refusal::Fenced { promised: Epoch::new(4) });
    let promised = rig.wait(result_of!(Promised, tag)).unwrap();
    assert_eq!((promised.epoch.get(), promised.last_lsn.get(), promised.suspect), (4, 1, false));
    rig.crash();
    assert_eq!(rig.fence(VOLUME, 3), Err(Refusal::Fenced { promised: Epoch::new(4) }));
    assert!(matches!(
        rig.read(VOLUME, 3, 0, range(0, 1)),
        Err(ReadError::Refused(Refusal::Fenced { .. }))
    ));
    assert!(rig.fence(VOLUME, 4).is_ok(), "the same engine may ask again");
    assert_eq!(
        rig.read(VOLUME, 4, 1, range(0, 1)).map_err(|error| error.to_string()),
        Err("replica lags behind LSN 1".to_owned()),
        "nothing is matched yet in this epoch"
    );
}

#[test]
fn truncation_drops_the_tail_permanently() {
    let (mut rig, mut writer) = start();
    writer.commit_write(&mut rig, 0, 1, 10);
    writer.write(&mut rig, 0, 1, 11);
    writer.write(&mut rig, 16, 32, 50);
    writer.append(&mut rig, Vec::new());
    rig.acked(VOLUME, 4);
    let reserved = rig.disk_store.storage.space.reserved();
    let mut writer = Writer::attach(&mut rig, VOLUME, 2);
    assert_eq!(writer.last, 4);
    assert!(
        matches!(rig.truncate(VOLUME, 2, 1), Err(Refusal::Mismatch { .. })),
        "a committed record cannot be truncated"
    );
    assert!(matches!(rig.truncate(VOLUME, 1, 2), Err(Refusal::Fenced { .. })));
    rig.truncate(VOLUME, 2, 2).unwrap();
    assert_eq!(
        rig.disk_store.storage.space.reserved(),
        reserved,
        "slot 0 still waits to be written"
    );
    (writer.last, writer.last_epoch) = (2, 1);
    writer.append(&mut rig, vec![RecordOp::EpochStart]);
    writer.commit_write(&mut rig, 20, 1, 60);
    let mut expected = vec![0; 48];
    (expected[0], expected[20]) = (10, 60);
    assert_eq!(writer.read(&mut rig, 0, 48), expected);
    rig.settle();
    rig.crash();
    let mut writer = Writer::attach(&mut rig, VOLUME, 3);
    assert_eq!((writer.last, writer.last_epoch), (4, 2));
    writer.append(&mut rig, vec![RecordOp::EpochStart]);
    writer.commit_all(&mut rig);
    assert_eq!(writer.read(&mut rig, 0, 48), expected);
    let free = rig.disk_store.storage.store.free_slots();
    rig.drain();
    assert!(
        rig.disk_store.storage.store.free_slots() + 1 >= free,
        "the fresh slots of the tail are free again"
    );
    assert!(!rig.disk_store.storage.space.holds());
    assert_eq!(writer.read(&mut rig, 0, 48), expected);
}

#[test]
fn a_read_never_sees_what_is_not_committed() {
    let (mut rig, mut writer) = start();
    writer.commit_write(&mut rig, 0, 1, 1);
    let committed = writer.commit;
    writer.write(&mut rig, 0, 1, 2);
    rig.acked(VOLUME, writer.last);
    assert_eq!(writer.read(&mut rig, 0, 1), [1]);
    rig.drain();
    assert_eq!(
        rig.disk_store.volumes()[0].applied_lsn.get(),
        committed,
        "only settled records are applied"
    );
    assert_eq!(writer.read(&mut rig, 0, 1), [1]);
    assert!(matches!(
        rig.read(VOLUME, 1, writer.last + 1, range(0, 1)),
        Err(ReadError::Refused(Refusal::Behind { .. }))
    ));
    writer.commit_all(&mut rig);
    assert_eq!(writer.read(&mut rig, 0, 1), [2]);
}

#[test]
fn unsettled_records_are_carried_forward_and_do_not_pin_the_wal() {
    let (mut rig, mut writer) = start();
    let stuck = StripeId::from_u128(6);
    rig.create(stuck, 4096);
    let mut idle = Writer::start(&mut rig, stuck, 1);
    for i in 0..20 {
        idle.write(&mut rig, i * 3, 2, 1000 * i + 1);
    }
    rig.acked(stuck, idle.last);
    // Write at least four times the size of the ring.
    for i in 0..96 {
        writer.commit_write(&mut rig, 100 + i * 7, 63, i * 64 + 1);
    }
    assert_eq!(rig.disk_store.volumes()[1].applied_lsn.get(), 0);
    rig.settle();
    rig.crash();
    let mut idle = Writer::attach(&mut rig, stuck, 2);
    assert_eq!(idle.last, 21);
    idle.append(&mut rig, vec![RecordOp::EpochStart]);
    idle.commit_all(&mut rig);
    for i in 0..20 {
        assert_eq!(idle.read(&mut rig, i * 3, 2), [1000 * i + 1, 1000 * i + 2]);
    }
    rig.drain();
    assert_eq!(idle.read(&mut rig, 3, 2), [1001, 1002]);
}

#[test]
fn deleting_a_volume_frees_its_space() {
    let (mut rig, mut writer) = start();
    let free = rig.disk_store.credits().slots;
    for i in 0..16 {
        writer.write(&mut rig, i * 64, 64, 1 + i);
    }
    writer.apply_all(&mut rig);
    assert!(rig.disk_store.credits().slots < free);
    writer.write(&mut rig, 7, 1, 1);
    rig.delete(VOLUME).unwrap();
    assert!(rig.disk_store.volumes().is_empty());
    assert_eq!(rig.fence(VOLUME, 5), Err(Refusal::Unknown));
    let writer = Writer::create(&mut rig, VOLUME, 64);
    assert_eq!((writer.last, writer.read(&mut rig, 0, 64)), (0, vec![0; 64]));
    rig.crash();
    assert_eq!(rig.disk_store.volumes()[0].blocks, 64);
    rig.drain();
    rig.drain();
    assert!(
        rig.disk_store.credits().slots >= free - 2,
        "{} {free}",
        rig.disk_store.credits().slots
    );
    assert!(rig.delete(StripeId::from_u128(1)).is_err());
}

#[test]
fn a_resize_takes_effect_at_its_record() {
    let (mut rig, mut writer) = start();
    writer.append(&mut rig, vec![RecordOp::Resize { blocks: 8192 }]);
    writer.commit_write(&mut rig, 8000, 1, 4);
    assert_eq!(writer.read(&mut rig, 8000, 1), [4]);
    rig.crash();
    Writer::serve(&mut rig, VOLUME, 2);
    rig.drain();
    rig.crash();
    assert_eq!(rig.disk_store.volumes()[0].blocks, 8192);
    let writer = Writer::attach(&mut rig, VOLUME, 3);
    assert_eq!(writer.read(&mut rig, 8000, 1), [4]);
}

/// A replica that is created late must start with size 0. Any other size could be ahead of or
/// behind the resize records in its log.
#[test]
fn a_replica_of_size_zero_learns_its_size_from_the_log() {
    let mut rig = TestStore::new(1);
    let mut writer = Writer::create(&mut rig, VOLUME, 0);
    writer.append(&mut rig, vec![RecordOp::EpochStart, RecordOp::Resize { blocks: 64 }]);
    writer.commit_write(&mut rig, 60, 4, 7);
    writer.append(&mut rig, vec![RecordOp::Resize { blocks: 128 }]);
    writer.commit_write(&mut rig, 127, 1, 9);
    rig.crash();
    Writer::serve(&mut rig, VOLUME, 2);
    rig.drain();
    rig.crash();
    assert_eq!(rig.disk_store.volumes()[0].blocks, 128);
    let writer = Writer::attach(&mut rig, VOLUME, 3);
    assert_eq!(writer.read(&mut rig, 60, 1), [7]);
    assert_eq!(writer.read(&mut rig, 127, 1), [9]);
}

#[test]
fn a_flipped_bit_is_never_served() {
    let (mut rig, mut writer) = start();
    writer.write(&mut rig, 0, 4, 0xabcd_0000);
    writer.apply_all(&mut rig);
    let hits = rig.disk.damage("data", |page| page[..8] == 0xabcd_0002u64.to_le_bytes());
    assert_eq!(hits, 1);
    let result = rig.read(VOLUME, 1, writer.commit, range(0, 4));
    assert!(matches!(result, Err(ReadError::Corrupt { block: 2 })), "{result:?}");
    assert_eq!(writer.read(&mut rig, 0, 2), [0xabcd_0000, 0xabcd_0001]);
}

#[test]
fn the_first_failed_write_fails_the_disk() {
    let (mut rig, mut writer) = start();
    writer.commit_write(&mut rig, 0, 1, 1);
    rig.disk.fail = Some(Fail::WriteTo("wal"));
    writer.write(&mut rig, 1, 1, 2);
    let error = rig.wait(pick!(Event::DiskFailed(error) => error.clone()));
    assert_eq!(error.op, "write");
    assert_eq!(rig.refused(), Refusal::DiskFailed);
    assert_eq!(rig.fence(VOLUME, 9), Err(Refusal::DiskFailed));
    assert!(rig.disk_store.failure().is_some() && rig.disk_store.is_drained());
    assert_eq!(writer.read(&mut rig, 0, 1), [1], "stored data stays readable");
    assert_eq!(rig.disk_store.credits().slots, 0);
}

#[test]
fn a_damaged_log_does_not_vote_but_its_promises_count() {
    let (mut rig, mut writer) = start();
    writer.commit_all(&mut rig);
    writer.commit_write(&mut rig, 0, 1, 0xd00d);
    for block in 1..9 {
        writer.commit_write(&mut rig, block, 1, 1);
    }
    rig.settle();
    let hits = rig.disk.damage("wal", |page| page[..8] == 0xd00du64.to_le_bytes());
    assert_eq!(hits, 1);
    rig.reopen_suspect();
    assert_eq!(
        rig.fence(VOLUME, 5),
        Err(Refusal::Suspect),
        "a damaged log may have lost a higher promise"
    );
    rig.floor(VOLUME, 3);
    assert_eq!(rig.fence(VOLUME, 2), Err(Refusal::Fenced { promised: Epoch::new(3) }));
    let promise = rig.fence(VOLUME, 5).unwrap();
    assert!(promise.suspect);
    assert_eq!(
        (promise.epoch.get(), promise.last_lsn.get()),
        (5, 1),
        "the log ends before the damaged frame"
    );
    let refused = rig.read(VOLUME, 5, 0, range(0, 1));
    assert!(matches!(refused, Err(ReadError::Refused(Refusal::Suspect))));
    assert_eq!(rig.truncate(VOLUME, 5, 1), Err(Refusal::Suspect));
    let mut writer = Writer { epoch: 5, last: 1, last_epoch: 1, ..writer };
    writer.append(&mut rig, vec![RecordOp::EpochStart]);
    assert_eq!(rig.refused(), Refusal::Suspect);
    rig.disk.power_cut();
    rig.reopen_suspect();
    rig.floor(VOLUME, 3);
    assert_eq!(rig.fence(VOLUME, 4), Err(Refusal::Fenced { promised: Epoch::new(5) }));
    assert!(rig.delete(VOLUME).is_err_and(|error| error.contains("damaged")));
    rig.drain();
}

#[test]
fn a_read_below_what_is_being_applied_sees_the_newer_version() {
    let (mut rig, mut writer) = start();
    writer.write(&mut rig, 0, 1, 10);
    writer.apply_all(&mut rig);
    let before = writer.commit;
    writer.commit_write(&mut rig, 0, 1, 11);
    rig.disk.hold_writes = true;
    rig.disk_store.drain();
    rig.turns(1000);
    assert!(rig.disk.is_writing_in_place(), "block 0 is half overwritten");
    assert_eq!(rig.read(VOLUME, 1, before, range(0, 1)).unwrap(), [11]);
    rig.disk.hold_writes = false;
    rig.drain();
    assert_eq!(rig.read(VOLUME, 1, before, range(0, 1)).unwrap(), [11]);
}

#[test]
fn a_read_that_races_with_an_apply_pass_is_retried() {
    let (mut rig, mut writer) = start();
    writer.write(&mut rig, 0, 1, 10);
    writer.apply_all(&mut rig);
    let tag = rig.tag();
    // The read is looked up in the map, but its disk operation is delayed.
    rig.disk_store.read(tag, VOLUME, Epoch::new(1), Lsn::new(writer.commit), range(0, 1));
    writer.write(&mut rig, 0, 1, 11);
    writer.append(&mut rig, Vec::new());
    let read = rig.hold_read();
    rig.acked(VOLUME, writer.last);
    writer.commit_all(&mut rig);
    rig.drain_but_for_reads();
    // By the time that the operation runs, the block has been overwritten in place.
    rig.end(read);
    let result = rig.wait(result_of!(Read, tag));
    assert_eq!(super::rig::values(&result.unwrap()), [11]);
}

#[test]
fn an_idle_disk_applies_everything() {
    let (mut rig, mut writer) = start();
    writer.commit_write(&mut rig, 0, 1, 1);
    rig.disk_store.tick(1000);
    rig.settle();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn.get(), 0);
    rig.disk_store.tick(2999);
    rig.settle();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn.get(), 0);
    rig.disk_store.tick(3000);
    rig.settle();
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn.get(), 2);
    assert!(rig.disk_store.is_drained());
}

#[test]
fn an_entry_logged_in_the_turn_of_a_cut_is_left_to_the_next_pass() {
    let (mut rig, mut writer) = start();
    writer.apply_all(&mut rig);
    let tag = rig.tag();
    let epoch = Epoch::new(7);
    rig.disk_store.fence(tag, &fence(VOLUME, 7));
    rig.drain();
    rig.crash();
    assert_eq!(rig.disk_store.journal.wal_queue.entries_since_cut(), 0, "the log was left empty");
    assert_eq!(rig.disk_store.volumes()[0].promised, epoch);
}

#[test]
fn payload_beyond_the_cache_is_read_back_from_the_log() {
    let options = super::super::DiskStoreOptions { payload_cache_bytes: 0, ..options() };
    let mut rig = TestStore::with(3, 64 * MIB, options);
    let mut writer = Writer::create(&mut rig, VOLUME, 4096);
    writer.write(&mut rig, 3, 5, 10);
    writer.commit_write(&mut rig, 5, 1, 90);
    rig.settle();
    assert_eq!(rig.disk_store.replicas.totals().cached, 0);
    assert_eq!(writer.read(&mut rig, 2, 7), [0, 10, 11, 90, 13, 14, 0]);
    rig.drain();
    assert_eq!(writer.read(&mut rig, 2, 7), [0, 10, 11, 90, 13, 14, 0]);
}

#[test]
fn a_full_disk_grants_new_slots_only_after_some_are_freed() {
    let mut rig = TestStore::with(4, 14 * MIB, options());
    let mut writer = Writer::create(&mut rig, VOLUME, 1 << 20);
    let mut slot = 0;
    while rig.disk_store.credits().slots > 0 {
        writer.commit_write(&mut rig, slot * 16, 16, 1 + slot * 16);
        slot += 1;
        assert!(slot < 1000);
    }
    assert!(slot > 20, "only {slot} slots on a disk of 8 MiB");
    // An explicit reservation can still obtain slots that were reserved only as a precaution.
    while rig.reserve(VOLUME, range(slot * 16, 16)).1 {
        writer.commit_write(&mut rig, slot * 16, 16, 1 + slot * 16);
        slot += 1;
        assert!(slot < 1000, "the disk never becomes full");
    }
    assert!(rig.reserve(VOLUME, range(16, 3)).1, "mapped slots can still be overwritten");
    writer.commit_write(&mut rig, 16, 3, 777);
    writer.discard(&mut rig, 32, 64);
    writer.commit_all(&mut rig);
    let (tag, granted) = rig.reserve(VOLUME, range(slot * 16, 16));
    assert!(granted, "four slots were freed");
    rig.disk_store.unreserve(tag, VOLUME, range(slot * 16, 16));
    let (_, granted) = rig.reserve(VOLUME, range(slot * 16, 16));
    assert!(granted);
    writer.write(&mut rig, slot * 16, 16, 5);
    writer.apply_all(&mut rig);
    assert_eq!(writer.read(&mut rig, 16, 4)[..3], [777, 778, 779]);
    assert_eq!(writer.read(&mut rig, slot * 16, 1), [5]);
    assert_eq!(rig.disk_store.storage.space.reserved(), 0);
}

#[test]
fn credits_shrink_with_appends_and_their_growth_is_reported() {
    let (mut rig, mut writer) = start();
    writer.commit_all(&mut rig);
    let before = rig.disk_store.credits();
    for i in 0..4 {
        writer.write(&mut rig, i * 16, 1, i);
    }
    let after = rig.disk_store.credits();
    assert_eq!(after.slots, before.slots - 4);
    assert!(after.wal_bytes <= before.wal_bytes - 4 * 4096);
    writer.commit_all(&mut rig);
    rig.events.clear();
    rig.drain();
    assert!(rig.events.iter().any(|event| matches!(event, Event::CreditsGrew)));
    assert!(rig.disk_store.credits().wal_bytes >= after.wal_bytes);
}

#[test]
fn a_disk_reports_the_space_of_each_replica() {
    let mut rig = TestStore::new(6);
    let other = StripeId::from_u128(6);
    let empty = rig.disk_store.disk_space();
    for (stripe, slots) in [(VOLUME, 192), (other, 64)] {
        rig.create(stripe, 1 << 14);
        let mut writer = Writer::start(&mut rig, stripe, 1);
        for slot in 0..slots {
            writer.write(&mut rig, slot * 16, 16, slot);
        }
        writer.apply_all(&mut rig);
    }
    let space = rig.disk_store.disk_space();
    let slots = |bytes: u64| bytes / SLOT_BYTES as u64;
    assert!(slots(space.used_bytes - empty.used_bytes) >= 256, "{space:?}");
    let [large, small] = [0, 1].map(|at| slots(space.replicas[at].1));
    assert_eq!((large, small), (192, 64));
}

#[test]
fn a_large_discard_is_charged_by_its_size_and_indexed_in_bitmaps() {
    let mut rig = TestStore::new(5);
    let mut writer = Writer::create(&mut rig, VOLUME, 1 << 24);
    writer.discard(&mut rig, 0, 16384 * 16);
    assert!(rig.disk_store.replicas.totals().unapplied > 16384 * 64);
    assert_eq!(rig.disk_store.replicas.nodes_used(), 16384 / 64);
    writer.apply_all(&mut rig);
    assert_eq!(rig.disk_store.replicas.totals().unapplied, 0);
    assert_eq!(rig.disk_store.replicas.nodes_used(), 0);
}

#[test]
fn a_deletion_logged_behind_the_barrier_is_not_in_that_checkpoint() {
    let (mut rig, mut writer) = start();
    let other = StripeId::from_u128(6);
    rig.create(other, 64);
    writer.commit_write(&mut rig, 0, 4, 1);
    rig.disk_store.drain();
    while !matches!(rig.disk_store.apply_pass.phase(), ApplyPhase::Barrier(_)) {
        // Keep a WAL write in flight, so that the pass has to wait at the barrier.
        writer.write(&mut rig, 8, 1, 2);
        rig.turn();
    }
    let tag = rig.tag();
    rig.disk_store.delete_volume(tag, other);
    // No I/O has completed since, so the pass is still at the barrier.
    let mut queue = IoQueue::new();
    rig.disk_store.flush(&mut queue);
    assert!(matches!(rig.disk_store.apply_pass.phase(), ApplyPhase::Barrier(_)));
    assert!(
        rig.disk_store.storage.store.volume(other).is_some(),
        "gone before the deletion is durable"
    );
    rig.disk.submit(&mut queue);
    rig.changed(tag).unwrap();
    rig.crash();
    assert_eq!(rig.disk_store.volumes().len(), 1);
}

#[test]
fn the_status_of_a_fragmented_range_is_capped_at_the_extent_limit() {
    let (mut rig, _) = start();
    let stripe = StripeId::from_u128(6);
    rig.create(stripe, 9000);
    let mut writer = Writer::start(&mut rig, stripe, 1);
    let pool = BufPool::new(0);
    let blocks: Vec<u64> = (0..4500).map(|i| 2 * i).collect();
    for batch in blocks.chunks(40) {
        let ops = batch.iter().map(|block| write_op(&pool, *block, 1, 1)).collect();
        writer.append(&mut rig, ops);
        writer.apply_all(&mut rig);
    }
    let extents = rig.status(stripe, 1, 0, range(0, 9000));
    assert_eq!(extents.len(), EXTENTS_MAX);
    assert!(extents.iter().enumerate().all(|(i, extent)| *extent == (1, i % 2 == 0)));
    let rest = rig.status(stripe, 1, 0, range(EXTENTS_MAX as u64, 9000 - EXTENTS_MAX as u64));
    assert_eq!(rest.len(), 9000 - EXTENTS_MAX);
}

#[test]
fn format_rejects_invalid_segment_sizes() {
    for segment_bytes in [0, 512 * 1024, (1 << 20) + 4096] {
        let mut disk = TestDisk::delayed(0, 64 << 20);
        let format = FormatOptions { segment_bytes, segments: 4, capacity_bytes: None };
        let error = DiskStore::format(&mut disk, &format).unwrap_err();
        assert!(error.to_string().contains("multiple of 1 MiB"), "{error}");
        assert!(matches!(
            DiskStore::open(&mut disk, BufPool::new(0), options()),
            Err(StoreError::NotFormatted)
        ));
    }
}

/// Writes after a snapshot, or to new slots, reserve slots long before a pass allocates them.
#[test]
fn the_data_file_grows_ahead_of_reservations() {
    let spare = super::super::SpareSpace { step_slots: 64, ..Default::default() };
    let options =
        super::super::DiskStoreOptions { unapplied_bytes_max: u64::MAX, spare, ..options() };
    let mut rig = TestStore::with_log(1, 1024 * MIB, 64, options);
    let mut writer = Writer::create(&mut rig, VOLUME, 1 << 20);
    for slot in 0..1200 {
        assert!(rig.disk_store.credits().slots > 0, "no credits after {slot} slots");
        writer.commit_write(&mut rig, slot * 16, 1, slot);
    }
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn, Lsn::ZERO, "no pass has run");
}
