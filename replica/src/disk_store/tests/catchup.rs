//! Catching up, from the log and by slots: whatever happens in between, the sink ends
//! as an exact copy of the source.

use super::{
    super::{Event, FillError, ReadError},
    pair::{Ended, Pair, VOLUME},
    rig::{MIB, TestStore, Writer, range, write_op},
};
use holdfast_io::BufPool;
use holdfast_testkit::assert_matches;
use holdfast_types::{Epoch, Lsn, SlotNo};
use holdfast_wire::{Refusal, catchup::SlotCopy};

/// A volume of many map leaves, most of them empty.
const SPARSE: u64 = 1 << 24;
const SMALL: u64 = 4096;

#[test]
fn an_empty_replica_catches_up_from_the_log_alone() {
    let mut pair = Pair::new(1, SMALL);
    pair.write_some(5);
    assert!(pair.source.marks().0 < pair.source.marks().1);
    let before = pair.source.marks().0;
    pair.pull(&mut None, |_| ()).unwrap();
    assert_eq!(before, Lsn::ZERO, "the source has applied nothing, so its log is complete");
    assert_eq!((pair.passes, pair.fetched_slots), (0, 0));
    assert_eq!(pair.fetched_records, 6);
    pair.compare();
}

#[test]
fn an_empty_replica_catches_up_by_slots_and_then_by_deltas() {
    let mut pair = Pair::new(2, SPARSE);
    pair.apply_some(150);
    pair.pull(&mut None, |_| ()).unwrap();
    assert_eq!(pair.passes, 1);
    let first = pair.fetched_slots;
    pair.compare();
    assert_eq!(pair.sink.marks().0, pair.source.marks().0);

    pair.apply_some(3);
    pair.pull(&mut None, |_| ()).unwrap();
    let delta = pair.fetched_slots - first;
    assert!(
        pair.passes == 2 && delta > 0 && delta < first / 2,
        "the delta pass fetched {delta} slots, the first {first}"
    );
    pair.compare();
    pair.sink.crash();
    pair.sink.fence(VOLUME, 1).unwrap();
    pair.compare();
}

#[test]
fn a_catch_up_completes_while_the_source_is_written() {
    for seed in 0..12 {
        let mut pair = Pair::new(100 + seed, if seed % 2 == 0 { SMALL } else { SPARSE });
        pair.apply_some(80);
        let mut left = 30;
        let busy = |pair: &mut Pair| {
            if left > 0 {
                left -= 1;
                pair.write_some(6);
                if pair.rng.one_in(3) {
                    pair.source.drain();
                }
            }
        };
        pair.pull(&mut None, busy).unwrap();
        assert!(pair.passes >= 1);
        let (applied, last, fetched) = pair.sink.marks();
        assert!(fetched <= last && applied <= last);
        pair.compare();
    }
}

/// The sink loses power repeatedly, one turn later in each pull. The source loses power
/// occasionally.
#[test]
fn a_catch_up_survives_power_loss_at_any_moment() {
    for seed in 0..6 {
        let mut pair = Pair::new(200 + seed, if seed % 2 == 0 { SMALL } else { SPARSE });
        pair.apply_some(60);
        let (mut cuts, mut turns, mut unfinished) = (0, seed, 0);
        for round in 0.. {
            let mut cut = Some(turns);
            let mut left = 3;
            let busy = |pair: &mut Pair| {
                if left > 0 && pair.rng.one_in(2) {
                    left -= 1;
                    pair.write_some(3);
                    if pair.rng.one_in(2) {
                        pair.source.drain();
                    }
                }
                if pair.rng.one_in(3) {
                    pair.sink.disk_store.drain();
                }
            };
            match pair.pull(&mut cut, busy) {
                Ok(()) if cuts > 20 => break,
                Ok(()) => {
                    pair.apply_some(40);
                }
                Err(Ended::Cut) => {
                    cuts += 1;
                    let (applied, last, fetched) = pair.sink.marks();
                    unfinished += u64::from(fetched > last.max(applied));
                }
                Err(other) => panic!("{other:?}"),
            }
            turns += 1 + turns / 8;
            if round % 5 == 4 {
                pair.source.settle();
                pair.source.crash();
            }
            pair.reattach();
        }
        assert!(unfinished > 0, "no power loss left slots that are ahead of the log");
        pair.compare();
    }
}

#[test]
fn power_loss_during_a_patch_leaves_the_replica_intact_or_marked() {
    let mut pair = Pair::new(300, SMALL);
    pair.write_small(200);
    pair.source.drain();
    pair.pull(&mut None, |_| {}).unwrap();
    let mut marked = 0;
    for turns in 0..120 {
        pair.write_small(10);
        pair.source.drain();
        let _ = pair.pull(&mut Some(turns), |_| {});
        let (applied, last, fetched) = pair.sink.marks();
        marked += u32::from(fetched > last);
        if fetched <= applied {
            pair.sink.whole_digest(applied, SMALL);
        }
        pair.pull(&mut None, |_| {}).unwrap();
    }
    assert!(marked > 0, "no cut interrupted a patch");
    pair.compare();
}

/// A replica must record the discard of a slot that it never held, because it may later be the
/// source for a replica that does hold it.
#[test]
fn discards_propagate_through_a_replica_that_never_had_the_data() {
    let mut pair = Pair::new(3, SMALL);
    let source = &mut pair.source;
    for slot in 0..8 {
        pair.writer.write(source, slot * 16, 16, 100 * slot);
    }
    pair.writer.apply_all(source);
    let early = source.open_source(Lsn::ZERO, Lsn::ZERO).unwrap();
    let (early_slots, _, early_applied) = source.slots(SlotNo::new(0), Lsn::ZERO).unwrap();
    pair.writer.discard(source, 0, 64);
    pair.writer.write(source, 200, 1, 7);
    pair.writer.apply_all(source);
    pair.pull(&mut None, |_| ()).unwrap();

    // A third replica has the source's state from before the discard.
    let mut third = TestStore::new(9);
    third.create(VOLUME, SMALL);
    third.fence(VOLUME, 1).unwrap();
    third.fill(&mut None, early_slots, early_applied).unwrap();
    third.fill_done(&mut None, &early).unwrap();
    assert_eq!(third.whole_digest(early.applied, SMALL).len(), 8);
    let settle = Lsn::new(pair.writer.commit);
    pair.sink.disk_store.advance_commit(VOLUME, settle);
    let opened = pair.sink.open_source(early.applied, settle).unwrap();
    let (slots, next, applied) = pair.sink.slots(SlotNo::new(0), early.applied).unwrap();
    assert_eq!((slots.iter().filter(|slot| slot.mask == 0).count(), next), (4, None));
    third.fill(&mut None, slots, applied).unwrap();
    third.fill_done(&mut None, &opened).unwrap();
    assert_eq!(third.whole_digest(settle, SMALL), pair.source.whole_digest(settle, SMALL));
    third.crash();
    assert_eq!(third.whole_digest(settle, SMALL), pair.source.whole_digest(settle, SMALL));
}

#[test]
fn a_full_sink_fails_the_catch_up_and_resumes_once_space_is_freed() {
    let other = holdfast_types::StripeId::from_u128(6);
    let mut pair = Pair::on(4, SMALL, 12 * MIB);
    let mut neighbour = Writer::create(&mut pair.sink, other, SMALL);
    let mut slot = 0;
    while pair.sink.disk_store.credits().slots > 24 {
        neighbour.write(&mut pair.sink, slot * 16, 16, slot);
        slot += 1;
    }
    neighbour.apply_all(&mut pair.sink);
    for slot in 0..100 {
        let value = 1000 * slot;
        pair.writer.write(&mut pair.source, slot * 16, 16, value);
        pair.model.extend((0..16).map(|i| (slot * 16 + i, value + i)));
    }
    pair.writer.apply_all(&mut pair.source);
    assert_matches!(pair.pull(&mut None, |_| ()), Err(Ended::Fill(FillError::Full)));
    assert!(pair.sink.disk_store.failure().is_none());
    let (applied, last, fetched) = pair.sink.marks();
    assert!(
        applied == Lsn::ZERO && last == Lsn::ZERO && fetched > Lsn::ZERO,
        "the interrupted catch-up is marked as unfinished"
    );
    // The other volume on the disk is unaffected.
    neighbour.commit_write(&mut pair.sink, 5, 1, 77);
    assert_eq!(neighbour.read(&mut pair.sink, 5, 1), [77]);
    pair.sink.drain();
    pair.sink.crash();
    assert_eq!(pair.sink.marks().2, fetched, "the fetched LSN survives a crash");

    pair.sink.delete(other).unwrap();
    pair.sink.drain();
    pair.reattach();
    pair.source.drain();
    pair.pull(&mut None, |_| ()).unwrap();
    pair.compare();
}

/// Replaces every slot on a disk with few free ones. Checkpoints free the replaced slots.
#[test]
fn a_nearly_full_sink_is_replaced_slot_by_slot() {
    let mut pair = Pair::on(5, 1 << 16, 12 * MIB);
    let mut slots = 0;
    for value in [1_000_000, 2_000_000] {
        for slot in 0.. {
            if slots == slot && value == 2_000_000
                || slot > 0 && pair.sink.disk_store.credits().slots < 40
            {
                break;
            }
            let value = value + 100 * slot;
            pair.writer.write(&mut pair.source, slot * 16, 16, value);
            pair.model.extend((0..16).map(|i| (slot * 16 + i, value + i)));
            pair.writer.commit_all(&mut pair.source);
            slots = slots.max(slot + 1);
            if value < 2_000_000 {
                pair.source.drain();
                pair.pull(&mut None, |_| ()).unwrap();
                pair.sink.drain();
            }
        }
        pair.source.drain();
        pair.pull(&mut None, |_| ()).unwrap();
        pair.compare();
    }
    assert!(slots > 60, "{slots}");
}

#[test]
fn malformed_source_replies_are_rejected() {
    let mut pair = Pair::new(6, SMALL);
    pair.apply_some(30);
    let opened = pair.source.open_source(Lsn::ZERO, Lsn::ZERO).unwrap();
    let (slots, _, applied) = pair.source.slots(SlotNo::new(0), Lsn::ZERO).unwrap();
    let full = slots.iter().find(|slot| slot.mask.count_ones() > 1).unwrap();
    let faulty: [SlotCopy; 6] = [
        SlotCopy { lsn: applied.next(), ..full.clone() },
        SlotCopy { lsn: Lsn::ZERO, ..full.clone() },
        SlotCopy { slot: SlotNo::new(u64::MAX), ..full.clone() },
        SlotCopy { mask: 1, ..full.clone() },
        SlotCopy { data: Default::default(), ..full.clone() },
        SlotCopy { crcs: Default::default(), ..full.clone() },
    ];
    for slot in faulty {
        let result = pair.sink.fill(&mut None, vec![slot], applied);
        assert_matches!(result, Err(Ended::Fill(FillError::Malformed(_))));
    }
    let span = opened.epochs[0];
    for wrong in [
        holdfast_wire::catchup::SourceState { epochs: vec![span, span], ..opened.clone() },
        holdfast_wire::catchup::SourceState { applied_epoch: Epoch::new(9), ..opened.clone() },
        holdfast_wire::catchup::SourceState { blocks: SMALL - 1, ..opened.clone() },
    ] {
        let result = pair.sink.fill_done(&mut None, &wrong);
        assert_matches!(result, Err(Ended::Fill(FillError::Malformed(_))));
    }
    assert_eq!(pair.sink.marks(), (Lsn::ZERO, Lsn::ZERO, Lsn::ZERO));
    // A log with unapplied records must not jump.
    let (records, prev_epoch, _) = pair.source.records(Lsn::new(1)).unwrap();
    assert!(records.is_empty() && prev_epoch == Epoch::ZERO, "the log no longer reaches back");
    Writer::start(&mut pair.sink, VOLUME, 1);
    let result = pair.sink.fill_done(&mut None, &opened);
    let mismatch = Refusal::Mismatch { last: Lsn::new(1), last_epoch: Epoch::new(1) };
    assert_matches!(&result, Err(Ended::Fill(FillError::Refused(r))) if *r == mismatch);
}

/// A replica with fetched slots that are ahead of its log rejects reads, slot requests and digests.
#[test]
fn a_replica_with_slots_ahead_of_its_log_serves_no_data() {
    let mut pair = Pair::new(7, SMALL);
    pair.apply_some(30);
    let (slots, _, applied) = pair.source.slots(SlotNo::new(0), Lsn::ZERO).unwrap();
    pair.sink.fill(&mut None, slots, applied).unwrap();
    let behind = |result: Result<(), ReadError>| {
        let behind = matches!(result, Err(ReadError::Refused(Refusal::Behind { .. })));
        assert!(behind, "{result:?}");
    };
    behind(pair.sink.read(VOLUME, 1, 0, range(0, 16)).map(drop));
    behind(pair.sink.slots(SlotNo::new(0), Lsn::ZERO).map(drop));
    behind(pair.sink.digest(Lsn::ZERO, 0, 10).map(drop));
    let promise = pair.sink.fence(VOLUME, 1).unwrap();
    assert_eq!((promise.last_lsn, promise.fetched_lsn), (Lsn::ZERO, applied));
    assert_eq!(promise.blocks, SMALL);
}

/// Applying a record has no effect on a fetched slot that already includes it.
#[test]
fn records_that_a_fetched_slot_has_already_are_skipped() {
    let mut pair = Pair::new(8, SMALL);
    let mut log = pair.source.records(Lsn::new(1)).unwrap().0;
    for _ in 0..60 {
        pair.write_some(1);
        let next = log.last().unwrap().lsn.next();
        log.extend(pair.source.records(next).unwrap().0);
    }
    assert_eq!(log.len(), 61);
    pair.source.drain();
    let (slots, _, applied) = pair.source.slots(SlotNo::new(0), Lsn::ZERO).unwrap();
    pair.sink.fill(&mut None, slots, applied).unwrap();
    // Send the records in batches, and apply each batch before the next one arrives.
    let mut prev = (Lsn::ZERO, Epoch::ZERO);
    for part in log.chunks(7) {
        let last = part.last().unwrap();
        pair.log_at_sink(prev, part.to_vec());
        pair.sink.acked(VOLUME, last.lsn.get());
        prev = (last.lsn, last.epoch);
        pair.log_at_sink(prev, Vec::new());
        pair.sink.drain();
        pair.sink.crash();
        pair.sink.fence(VOLUME, 1).unwrap();
    }
    pair.log_at_sink(prev, Vec::new());
    pair.compare();
}

#[test]
fn deleting_a_replica_ends_its_fill_calls_without_leaks() {
    for steps in 0..40 {
        let mut pair = Pair::new(300 + steps, SMALL);
        pair.apply_some(40);
        let opened = pair.source.open_source(Lsn::ZERO, Lsn::ZERO).unwrap();
        let (slots, _, applied) = pair.source.slots(SlotNo::new(0), Lsn::ZERO).unwrap();
        let (fill, done, delete) = (pair.sink.tag(), pair.sink.tag(), pair.sink.tag());
        let free = pair.sink.disk_store.credits().slots;
        pair.sink.disk_store.fill(fill, VOLUME, slots, applied);
        let jump_first = steps % 2 == 0;
        if jump_first {
            pair.sink.wait(|event| matches!(event, Event::Filled { .. }).then_some(()));
            pair.sink.disk_store.fill_done(done, VOLUME, opened);
        }
        pair.sink.turns(steps / 2);
        pair.sink.disk_store.delete_volume(delete, VOLUME);
        match jump_first {
            true => pair.sink.wait(|event| matches!(event, Event::FillDone { .. }).then_some(())),
            false => pair.sink.wait(|event| matches!(event, Event::Filled { .. }).then_some(())),
        }
        pair.sink.changed(delete).unwrap();
        pair.sink.drain();
        pair.sink.drain();
        assert!(pair.sink.disk_store.volumes().is_empty());
        assert!(pair.sink.disk_store.credits().slots + 2 >= free, "slots have leaked");
        pair.sink.crash();
        assert!(pair.sink.disk_store.volumes().is_empty());
    }
}

/// A fence and a truncation during a catch-up do not change the LSN that the log jumps to.
#[test]
fn a_new_engine_during_a_catch_up_preserves_committed_data() {
    let mut pair = Pair::new(10, SMALL);
    pair.apply_some(40);
    let opened = pair.source.open_source(Lsn::ZERO, Lsn::ZERO).unwrap();
    let (slots, next, applied) = pair.source.slots(SlotNo::new(0), Lsn::ZERO).unwrap();
    assert_eq!(next, None);
    pair.sink.fill(&mut None, slots, applied).unwrap();
    pair.reattach();
    pair.sink.truncate(VOLUME, 2, 0).unwrap();
    let tag = pair.sink.tag();
    pair.sink.disk_store.fill_done(tag, VOLUME, opened.clone());
    // The log rejects records while its jump is pending.
    let op = write_op(&BufPool::new(0), 0, 1, 1);
    let record = holdfast_wire::Record { lsn: Lsn::new(1), epoch: Epoch::new(2), op };
    pair.log_at_sink((Lsn::ZERO, Epoch::ZERO), vec![record]);
    assert_eq!(pair.sink.refused(), Refusal::Mismatch { last: Lsn::ZERO, last_epoch: Epoch::ZERO });
    pair.sink.wait(|event| matches!(event, Event::FillDone { result: Ok(()), .. }).then_some(()));
    assert_eq!(pair.sink.marks().0, opened.applied);
    let below = opened.applied.get() - 1;
    assert!(matches!(pair.sink.truncate(VOLUME, 2, below), Err(Refusal::Mismatch { .. })));
    pair.pull(&mut None, |_| ()).unwrap();
    pair.compare();
}
