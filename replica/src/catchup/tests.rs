//! Tests that drive one puller event by event and check its exact actions.

use super::{slot_scan::SINGLE_SOURCE_REPLIES, *};
use crate::disk_store::FillError;
use CatchUpState::*;
use holdfast_types::{BlockNo, EpochSpan, NodeId, ReplicaId, SLOT_BLOCKS, SlotNo, StripeId};
use holdfast_wire::{BlockCrcs, Credits, Record, RecordOp, StreamSession, catchup::SlotCopy};

fn source(number: u128) -> CatchUpSource {
    CatchUpSource { node: NodeId::from_u128(number), replica: ReplicaId::from_u128(number) }
}

/// Returns a puller with `sources` sources, started at time 0.
fn puller(sources: u128) -> Puller {
    let catch_up = CatchUp {
        session: StreamSession(3),
        epoch: Epoch::new(5),
        settle: Lsn::new(20),
        sources: (1..=sources).map(source).collect(),
    };
    let stripe = StripeId::from_u128(1);
    let (history, generation) = (HistoryId::from_u128(2), Generation::new(4));
    let mut puller =
        Puller::new(CatchUpJob { stripe, history, generation, catch_up }, Default::default());
    puller.start(0);
    puller
}

/// Returns a puller at LSN 10, whose first source has applied its log up to `applied`.
fn open(sources: u128, applied: u64) -> Puller {
    let mut puller = puller(sources);
    puller.source_up(puller.conn, Lsn::new(10), Lsn::new(10), 1);
    puller.answer(puller.conn, opened(applied), 2);
    puller
}

/// Takes the puller's pending actions and summarises each as a string.
fn take_actions(puller: &mut Puller) -> Vec<String> {
    use {CatchUpRequest::*, DiskStoreCall::*, PullerAction::*};
    let short = |action| match action {
        Connect(_, source) => format!("connect {}", source.node.to_bytes()[15]),
        Hangup(_) => "hang up".to_owned(),
        Ask(_, Open { above, settle }) => {
            format!("open {above} {settle}")
        }
        Ask(_, Slots { from, above }) => {
            format!("slots {from} {above}")
        }
        Ask(_, MapSlots { map, from, above }) => {
            format!("slots of {map:?} {from} {above}")
        }
        Ask(_, WholeSlots { from, above, .. }) => {
            format!("whole slots {from} {above}")
        }
        DiskStore(BeginPass(_)) => "plan".to_owned(),
        Ask(_, Records { from }) => format!("records {from}"),
        DiskStore(DropDeleted(_)) => "drop deleted".to_owned(),
        DiskStore(SettleAll) => "settle".to_owned(),
        DiskStore(Fill(slots, applied)) => {
            format!("fill {} {applied}", slots.len())
        }
        DiskStore(FillDone(opened)) => {
            format!("done {}", opened.applied)
        }
        DiskStore(Reserve(range)) => {
            format!("reserve {}", range.count)
        }
        DiskStore(Append(it)) => {
            format!("append {} after {} commit {}", it.records.len(), it.prev_lsn, it.commit_lsn)
        }
        Done(Ok(last)) => format!("level {last}"),
        Done(Err(error)) => format!("failed: {error}"),
    };
    puller.take_actions().into_iter().map(short).collect()
}

fn opened(applied: u64) -> CatchUpResponse {
    let opened = SourceState {
        maps: Default::default(),
        applied: Lsn::new(applied),
        applied_epoch: Epoch::new(1),
        epochs: Vec::new(),
        blocks: 100,
        commit: Lsn::new(20),
    };
    CatchUpResponse::Opened(opened)
}

fn slots(numbers: &[u64], next: Option<u64>) -> CatchUpResponse {
    let copy = |number: &u64| SlotCopy {
        slot: SlotNo::new(*number),
        lsn: Lsn::new(15),
        mask: 0,
        kept: 0,
        crcs: BlockCrcs::new(),
        data: smallvec::SmallVec::new(),
    };
    let slots = numbers.iter().map(copy).collect();
    CatchUpResponse::Slots { slots, next: next.map(SlotNo::new), applied: Lsn::new(18) }
}

fn records(from: u64, count: u64, commit: u64) -> CatchUpResponse {
    let record = |lsn| Record {
        lsn: Lsn::new(lsn),
        epoch: Epoch::new(2),
        op: RecordOp::Discard { range: BlockRange::new(BlockNo::new(0), 1) },
    };
    let records = (from..from + count).map(record).collect();
    CatchUpResponse::Records { records, prev_epoch: Epoch::new(1), commit: Lsn::new(commit) }
}

const PLENTY: Credits = Credits { slots: 1000, wal_bytes: 1 << 30 };

#[test]
fn records_are_fetched_until_the_source_has_no_more() {
    let mut puller = puller(1);
    assert_eq!(take_actions(&mut puller), ["connect 1"]);
    puller.source_up(puller.conn, Lsn::new(10), Lsn::new(10), 1);
    assert_eq!(take_actions(&mut puller), ["open 10 20"]);
    puller.answer(puller.conn, opened(10), 2);
    assert_eq!(take_actions(&mut puller), ["records 11"]);
    puller.answer(puller.conn, records(11, 5, 19), 3);
    assert!(take_actions(&mut puller).is_empty(), "the records wait for credits");
    puller.offer(PLENTY, 3);
    assert_eq!(take_actions(&mut puller), ["append 5 after 10 commit 15", "records 16"]);
    assert!(puller.has_unacked());
    puller.answer(puller.conn, records(16, 4, 19), 4);
    puller.offer(PLENTY, 4);
    assert_eq!(take_actions(&mut puller), ["append 4 after 15 commit 19", "records 20"]);
    puller.answer(puller.conn, records(20, 0, 19), 5);
    assert_eq!(
        take_actions(&mut puller),
        ["append 0 after 19 commit 19", "hang up"],
        "the catch-up ends only once all records are durable"
    );
    puller.acked(Lsn::new(15));
    assert!(take_actions(&mut puller).is_empty());
    puller.acked(Lsn::new(19));
    assert_eq!(take_actions(&mut puller), ["level 19"]);
}

#[test]
fn the_end_of_the_log_is_committed_where_the_source_has_applied_it() {
    let mut puller = puller(1);
    puller.source_up(puller.conn, Lsn::new(10), Lsn::new(10), 1);
    let CatchUpResponse::Opened(mut ahead) = opened(15) else {
        unreachable!("`opened` returns this variant")
    };
    let span = |epoch, first| EpochSpan { epoch: Epoch::new(epoch), first: Lsn::new(first) };
    ahead.epochs = vec![span(1, 1), span(2, 9), span(3, 12)];
    puller.answer(puller.conn, CatchUpResponse::Opened(ahead), 2);
    let actions = puller.take_actions();
    let committed = actions.iter().find_map(|action| match action {
        PullerAction::DiskStore(DiskStoreCall::Append(append)) => {
            Some((append.prev_epoch.get(), append.prev_lsn.get(), append.commit_lsn.get()))
        }
        _ => None,
    });
    assert_eq!(
        committed,
        Some((2, 10, 10)),
        "the commit stops at the local end, after a matching record"
    );
    assert!(matches!(actions.last(), Some(PullerAction::DiskStore(DiskStoreCall::SettleAll))));
}

#[test]
fn slots_are_fetched_after_settling_with_one_reply_prefetched() {
    let mut puller = open(1, 15);
    assert_eq!(take_actions(&mut puller), ["connect 1", "open 10 20", "settle"]);
    puller.settled_all(Ok(Lsn::new(10)), 3);
    assert_eq!(take_actions(&mut puller), ["slots 0 10"]);
    puller.answer(puller.conn, slots(&[0, 3], Some(4)), 4);
    assert_eq!(take_actions(&mut puller), ["fill 2 18", "slots 4 10"]);
    puller.answer(puller.conn, slots(&[4], Some(9)), 5);
    assert!(take_actions(&mut puller).is_empty(), "only one reply is prefetched during a fill");
    puller.filled(Ok(()), 6);
    assert_eq!(take_actions(&mut puller), ["fill 1 18", "slots 9 10"]);
    puller.filled(Ok(()), 7);
    assert!(take_actions(&mut puller).is_empty());
    puller.answer(puller.conn, slots(&[], None), 8);
    assert_eq!(take_actions(&mut puller), ["fill 0 18"]);
    puller.filled(Ok(()), 9);
    assert_eq!(take_actions(&mut puller), ["done 15"]);
    puller.fill_done(Ok(()), 10);
    assert_eq!(take_actions(&mut puller), ["records 16"]);
    // The source has applied more records, so another pass starts from the new position.
    puller.answer(puller.conn, records(16, 0, 30), 11);
    assert_eq!(take_actions(&mut puller), ["append 0 after 15 commit 15", "open 15 20"]);
    puller.answer(puller.conn, opened(30), 12);
    puller.settled_all(Ok(Lsn::new(15)), 13);
    assert_eq!(take_actions(&mut puller), ["settle", "slots 0 15"]);
    puller.answer(puller.conn, slots(&[], None), 14);
    puller.filled(Ok(()), 15);
    puller.fill_done(Ok(()), 16);
    puller.answer(puller.conn, records(31, 0, 30), 17);
    let end = [
        "fill 0 18",
        "done 30",
        "records 31",
        "append 0 after 30 commit 30",
        "hang up",
        "level 30",
    ];
    assert_eq!(take_actions(&mut puller), end);
}

#[test]
fn appends_are_limited_by_credits() {
    let mut puller = open(1, 10);
    puller.answer(puller.conn, records(11, 3, 20), 3);
    let one = Credits::discard_wal_bytes(1);
    let _ = take_actions(&mut puller);
    puller.offer(Credits { slots: 0, wal_bytes: one - 1 }, 4);
    assert!(take_actions(&mut puller).is_empty());
    puller.offer(Credits { slots: 0, wal_bytes: 2 * one }, 5);
    assert_eq!(take_actions(&mut puller), ["append 2 after 10 commit 12"]);
    puller.offer(Credits { slots: 0, wal_bytes: one }, 6);
    assert_eq!(take_actions(&mut puller), ["append 1 after 12 commit 13", "records 14"]);
}

#[test]
fn space_is_reserved_when_slot_credits_are_short() {
    let mut granted = open(1, 10);
    let write = Record {
        lsn: Lsn::new(11),
        epoch: Epoch::new(1),
        op: RecordOp::Write {
            range: BlockRange::new(BlockNo::new(15), 2),
            data: holdfast_io::Buf::zeroes(2 * holdfast_types::BLOCK_BYTES),
            crcs: BlockCrcs::from_elem(0, 2),
        },
    };
    let (prev_epoch, commit) = (Epoch::new(1), Lsn::new(11));
    granted.answer(
        granted.conn,
        CatchUpResponse::Records { records: vec![write], prev_epoch, commit },
        3,
    );
    let _ = take_actions(&mut granted);
    let short = Credits { slots: 1, wal_bytes: 1 << 30 };
    granted.offer(short, 4);
    assert_eq!(take_actions(&mut granted), ["reserve 2"]);
    granted.offer(short, 5);
    assert!(take_actions(&mut granted).is_empty(), "the reservation is requested only once");
    granted.reserved(true, 6);
    granted.offer(short, 6);
    assert_eq!(take_actions(&mut granted), ["append 1 after 10 commit 11", "records 12"]);
}

#[test]
fn a_reservation_does_not_overtake_the_records_that_fit() {
    let mut puller = open(1, 10);
    let write = |lsn: u64| Record {
        lsn: Lsn::new(lsn),
        epoch: Epoch::new(1),
        op: RecordOp::Write {
            range: BlockRange::new(BlockNo::new(lsn * SLOT_BLOCKS as u64), 1),
            data: holdfast_io::Buf::zeroes(holdfast_types::BLOCK_BYTES),
            crcs: BlockCrcs::from_elem(0, 1),
        },
    };
    let (records, prev_epoch, commit) = (vec![write(11), write(12)], Epoch::new(1), Lsn::new(12));
    puller.answer(puller.conn, CatchUpResponse::Records { records, prev_epoch, commit }, 3);
    let _ = take_actions(&mut puller);
    puller.offer(Credits { slots: 1, ..PLENTY }, 4);
    assert_eq!(take_actions(&mut puller), ["append 1 after 10 commit 11", "reserve 1"]);
    puller.reserved(false, 5);
    assert_eq!(take_actions(&mut puller), ["hang up", "failed: the disk is full"]);
}

#[test]
fn a_full_disk_fails_the_catch_up() {
    let mut puller = open(2, 15);
    puller.settled_all(Ok(Lsn::new(10)), 3);
    puller.answer(puller.conn, slots(&[1], None), 4);
    let _ = take_actions(&mut puller);
    puller.filled(Err(FillError::Full), 5);
    assert_eq!(take_actions(&mut puller), ["drop deleted", "hang up", "failed: the disk is full"]);
}

/// Drives a puller with two sources to `state`, and discards its actions so far.
fn at(state: CatchUpState) -> Puller {
    let mut puller = puller(2);
    let steps: [&dyn Fn(&mut Puller); 6] = [
        &|puller| puller.source_up(puller.conn, Lsn::new(10), Lsn::new(10), 1),
        &|puller| puller.answer(puller.conn, opened(15), 2),
        &|puller| puller.settled_all(Ok(Lsn::new(10)), 3),
        &|puller| {
            puller.answer(puller.conn, slots(&[1], None), 4);
            puller.filled(Ok(()), 5);
        },
        &|puller| puller.fill_done(Ok(()), 6),
        &|puller| {
            puller.answer(puller.conn, records(16, 1, 16), 7);
            puller.offer(PLENTY, 7);
            puller.answer(puller.conn, records(17, 0, 16), 8);
        },
    ];
    for step in steps {
        if puller.state() == state {
            break;
        }
        step(&mut puller);
    }
    assert_eq!(puller.state(), state);
    let _ = take_actions(&mut puller);
    puller
}

#[test]
fn unexpected_or_invalid_replies_fail_the_source() {
    let failed = |mut puller: Puller, answer: CatchUpResponse| {
        let shown = format!("{:?} {answer:?}", puller.state());
        puller.answer(puller.conn, answer, 9);
        assert_eq!(take_actions(&mut puller), ["hang up", "connect 2"], "{shown}");
    };
    for answer in [slots(&[], None), records(11, 1, 11), CatchUpResponse::Failed("no".to_owned())] {
        failed(at(Opening), answer);
    }
    let misplaced = [slots(&[3, 3], None), slots(&[4, 3], None), slots(&[3], Some(3))];
    for answer in misplaced.into_iter().chain([slots(&[], Some(0)), opened(15), records(11, 1, 11)])
    {
        failed(at(Filling), answer);
    }
    let mut older = records(16, 2, 20);
    if let CatchUpResponse::Records { records, .. } = &mut older {
        records[1].epoch = Epoch::new(1);
    }
    let mut newer = records(16, 1, 20);
    if let CatchUpResponse::Records { records, .. } = &mut newer {
        records[0].epoch = Epoch::new(6);
    }
    let misplaced = [records(15, 2, 20), records(17, 2, 20), older, newer];
    for answer in misplaced.into_iter().chain([opened(15), slots(&[], None)]) {
        failed(at(Recording), answer);
    }
    // The puller waits for an outstanding disk store call before it tries the next source.
    let mut puller = at(Settling);
    puller.answer(puller.conn, opened(15), 9);
    assert_eq!(take_actions(&mut puller), ["hang up"]);
    puller.answer(puller.conn, opened(15), 9);
    puller.settled_all(Ok(Lsn::new(10)), 10);
    assert_eq!(take_actions(&mut puller), ["connect 2"]);
}

#[test]
fn a_source_may_disconnect_in_any_state() {
    let immediate = [Connecting, Opening, Filling, Recording];
    for state in immediate {
        let mut puller = at(state);
        puller.source_down(puller.conn, "gone", 9);
        assert_eq!(take_actions(&mut puller), ["connect 2"], "{state:?}");
        puller.source_down(puller.conn, "gone", 10);
        assert_eq!(
            take_actions(&mut puller),
            Vec::<String>::new(),
            "{state:?}: the puller pauses before it retries"
        );
        puller.tick(10 + PAUSE_MS);
        assert_eq!(take_actions(&mut puller), ["connect 1"]);
    }
    let mut settling = at(Settling);
    settling.source_down(settling.conn, "gone", 9);
    assert!(take_actions(&mut settling).is_empty());
    settling.settled_all(Err(Refusal::Full), 10);
    assert_eq!(take_actions(&mut settling), ["connect 2"]);
    let mut jumping = at(Jumping);
    jumping.source_down(jumping.conn, "gone", 9);
    jumping.fill_done(Ok(()), 10);
    assert_eq!(take_actions(&mut jumping), ["connect 2"]);
    assert_eq!(jumping.last(), Lsn::new(15), "the completed jump is kept");
    let mut finishing = at(Finishing);
    finishing.source_down(finishing.conn, "gone", 9);
    finishing.acked(Lsn::new(16));
    assert_eq!(take_actions(&mut finishing), ["level 16"]);
}

#[test]
fn connections_requests_and_settling_time_out_but_disk_writes_do_not() {
    for state in [Connecting, Opening, Filling, Recording] {
        let mut puller = at(state);
        puller.tick(CONNECT_MS - 1);
        assert!(take_actions(&mut puller).is_empty());
        puller.tick(REQUEST_TIMEOUT_MS + 9);
        assert_eq!(take_actions(&mut puller), ["hang up", "connect 2"], "{state:?}");
    }
    let mut settling = at(Settling);
    settling.tick(SETTLE_MS + 9);
    assert!(take_actions(&mut settling)[1].starts_with("failed: no usable catch-up source"));
    for state in [Jumping, Finishing] {
        let mut puller = at(state);
        puller.tick(u64::MAX);
        assert!(take_actions(&mut puller).is_empty(), "{state:?}");
    }
}

#[test]
fn disk_store_rejections_end_the_catch_up_unless_retryable() {
    let mut puller = at(Finishing);
    puller.refused(Refusal::Full, 9);
    assert_eq!(take_actions(&mut puller), ["connect 2"]);
    let promised = Epoch::new(9);
    let mut puller = at(Recording);
    puller.refused(Refusal::Fenced { promised }, 9);
    let expected = ["hang up", "failed: epoch 9 was promised to another engine"];
    assert_eq!(take_actions(&mut puller), expected);
    let mut puller = at(Settling);
    puller.settled_all(Err(Refusal::Unknown), 9);
    assert_eq!(take_actions(&mut puller), ["hang up", "failed: no replica of this volume here"]);
    let mut puller = at(Jumping);
    puller.fill_done(Err(FillError::Malformed("no")), 9);
    assert_eq!(take_actions(&mut puller), ["hang up", "connect 2"]);
}

#[test]
fn a_late_rejection_does_not_fail_the_next_source() {
    let mut puller = at(Recording);
    puller.source_down(puller.conn, "gone", 9);
    assert_eq!(take_actions(&mut puller), ["connect 2"]);
    puller.refused(Refusal::Full, 9);
    assert_eq!(
        take_actions(&mut puller),
        [""; 0],
        "the connection attempt to the next source continues"
    );
    puller.source_down(puller.conn, "gone", 9);
    assert_eq!(puller.state(), Pausing);
    puller.refused(Refusal::Full, 9);
    puller.tick(9 + PAUSE_MS);
    assert_eq!(take_actions(&mut puller), ["connect 1"]);
}

#[test]
fn repeated_source_failures_without_progress_end_the_catch_up() {
    let mut puller = puller(1);
    for round in 1..SOURCE_PASSES_MAX {
        puller.source_down(puller.conn, "gone", 0);
        assert_eq!(puller.state(), Pausing, "round {round}");
        puller.tick(PAUSE_MS);
    }
    let _ = take_actions(&mut puller);
    puller.source_down(puller.conn, "gone", 0);
    assert_eq!(take_actions(&mut puller), ["failed: no usable catch-up source: gone"]);
    let mut puller = at(Recording);
    for _ in 0..2 * SOURCE_PASSES_MAX {
        puller.source_down(puller.conn, "gone", 0);
        puller.acked(Lsn::new(20));
        puller.tick(PAUSE_MS);
    }
    assert_eq!(puller.state(), Ended, "repeating the same progress counts only once");
}

#[test]
fn the_number_of_passes_is_bounded() {
    let mut puller = puller(1);
    puller.source_up(puller.conn, Lsn::new(0), Lsn::new(0), 1);
    for pass in 1..=u64::from(PASSES_MAX) {
        puller.answer(puller.conn, opened(10 * pass), 2);
        puller.settled_all(Ok(Lsn::new(10 * (pass - 1))), 3);
        puller.answer(puller.conn, slots(&[], None), 4);
        puller.filled(Ok(()), 5);
        puller.fill_done(Ok(()), 6);
        puller.answer(puller.conn, records(10 * pass + 1, 0, 10 * pass + 9), 7);
    }
    let _ = take_actions(&mut puller);
    puller.answer(puller.conn, opened(10_000), 8);
    let end = take_actions(&mut puller);
    assert!(
        matches!(end.as_slice(), [hangup, end] if hangup == "hang up" && end.starts_with("failed: no usable catch-up source: catch-up did not converge after 32")),
        "{end:?}"
    );
}

#[test]
fn a_catch_up_waits_until_earlier_appends_are_durable() {
    let mut puller = puller(1);
    puller.source_up(puller.conn, Lsn::new(10), Lsn::new(7), 1);
    puller.answer(puller.conn, opened(5), 2);
    puller.answer(puller.conn, records(11, 0, 10), 3);
    assert_eq!(
        take_actions(&mut puller),
        ["connect 1", "open 10 20", "records 11", "append 0 after 10 commit 10", "hang up"],
        "the catch-up must not report records that are not durable"
    );
    puller.acked(Lsn::new(9));
    assert!(take_actions(&mut puller).is_empty());
    puller.acked(Lsn::new(10));
    assert_eq!(take_actions(&mut puller), ["level 10"]);
}

#[test]
fn settling_still_times_out_after_the_source_disconnects() {
    let mut puller = open(2, 15);
    puller.source_down(puller.conn, "it died", 3);
    assert_eq!(take_actions(&mut puller), ["connect 1", "open 10 20", "settle"]);
    puller.tick(SETTLE_MS + 1);
    assert!(take_actions(&mut puller).is_empty());
    puller.tick(SETTLE_MS + 2);
    let cause = "the end of the replica's own log is not committed yet";
    assert_eq!(take_actions(&mut puller), [format!("failed: no usable catch-up source: {cause}")]);
}

#[test]
fn the_engine_takes_over_when_uncommitted_records_do_not_fit() {
    let mut puller = open(1, 10);
    puller.answer(puller.conn, records(11, 12, 20), 3);
    assert_eq!(take_actions(&mut puller), ["connect 1", "open 10 20", "records 11"]);
    let each = Credits::of(&RecordOp::Discard { range: BlockRange::new(BlockNo::new(0), 1) });
    let room = |records| Credits { slots: 0, wal_bytes: records * each.wal_bytes };
    puller.offer(room(9), 4);
    assert_eq!(
        take_actions(&mut puller),
        ["append 9 after 10 commit 19"],
        "new credits release the records"
    );
    puller.acked(Lsn::new(19));
    puller.offer(room(2), 5);
    assert_eq!(take_actions(&mut puller), ["append 2 after 19 commit 20", "hang up"]);
    puller.acked(Lsn::new(21));
    assert_eq!(take_actions(&mut puller), ["level 21"]);
}

/// Returns a puller with three sources that has begun to connect to the two extra ones. The primary
/// source has sent one slot per reply.
fn shared() -> Puller {
    let mut puller = puller(3);
    puller.source_up(puller.conn, Lsn::new(10), Lsn::new(10), 1);
    let CatchUpResponse::Opened(mut large) = opened(15) else {
        unreachable!("`opened` returns this variant")
    };
    large.blocks = 100 * SLOT_BLOCKS as u64;
    puller.answer(puller.conn, CatchUpResponse::Opened(large), 2);
    puller.settled_all(Ok(Lsn::new(10)), 3);
    for answer in 0..u64::from(SINGLE_SOURCE_REPLIES) {
        let _ = take_actions(&mut puller);
        puller.answer(puller.conn, slots(&[answer], Some(answer + 1)), 4);
        if answer + 1 < u64::from(SINGLE_SOURCE_REPLIES) {
            puller.filled(Ok(()), 4);
        }
    }
    assert_eq!(take_actions(&mut puller), ["connect 2", "connect 3", "fill 1 18", "slots 4 10"]);
    puller
}

/// The connections to the second and the third source.
const SECOND: SourceConnId = SourceConnId(2);
const THIRD: SourceConnId = SourceConnId(3);

#[test]
fn several_sources_each_send_one_range() {
    let mut puller = shared();
    for conn in [SECOND, THIRD] {
        puller.source_up(conn, Lsn::ZERO, Lsn::ZERO, 5);
        assert_eq!(
            take_actions(&mut puller),
            ["open 0 15"],
            "an extra source first applies as far as the primary source"
        );
    }
    puller.answer(SECOND, opened(17), 6);
    assert_eq!(
        take_actions(&mut puller),
        ["slots 52 10"],
        "the second source takes half of the remaining range"
    );
    puller.answer(THIRD, opened(14), 6);
    assert_eq!(take_actions(&mut puller), ["hang up"], "a lagging source is disconnected");
    // Slot 52 is dropped from the first source's reply, because it is in the second one's range.
    puller.answer(puller.conn, slots(&[4, 51, 52], Some(53)), 7);
    puller.answer(SECOND, slots(&[60], None), 7);
    assert!(
        take_actions(&mut puller).is_empty(),
        "one reply from each source waits for the disk store"
    );
    puller.filled(Ok(()), 8);
    assert_eq!(take_actions(&mut puller), ["fill 2 18"], "no range is left to request");
    puller.filled(Ok(()), 9);
    assert_eq!(take_actions(&mut puller), ["fill 1 18"]);
    puller.filled(Ok(()), 10);
    assert_eq!(take_actions(&mut puller), ["hang up", "done 15"]);
}

#[test]
fn an_extra_source_replaces_a_failed_primary() {
    let mut puller = shared();
    puller.source_up(SECOND, Lsn::ZERO, Lsn::ZERO, 5);
    puller.answer(SECOND, opened(15), 6);
    let _ = take_actions(&mut puller);
    puller.source_down(puller.conn, "gone", 7);
    assert!(take_actions(&mut puller).is_empty(), "the new primary source continues its own range");
    puller.answer(SECOND, slots(&[99], None), 8);
    puller.filled(Ok(()), 9);
    assert_eq!(
        take_actions(&mut puller),
        ["fill 1 18", "slots 4 10"],
        "the new primary source then takes the failed one's range"
    );
    puller.answer(SECOND, slots(&[4], None), 10);
    puller.filled(Ok(()), 11);
    puller.filled(Ok(()), 12);
    assert_eq!(take_actions(&mut puller), ["fill 1 18", "hang up", "done 15"]);
    puller.fill_done(Ok(()), 13);
    assert_eq!(take_actions(&mut puller), ["records 16"]);
    puller.source_down(SECOND, "gone", 14);
    assert_eq!(take_actions(&mut puller), ["connect 3"]);
}

#[test]
fn the_range_of_a_failed_extra_source_is_reassigned() {
    let mut puller = shared();
    puller.source_up(SECOND, Lsn::ZERO, Lsn::ZERO, 5);
    puller.answer(SECOND, opened(15), 6);
    let _ = take_actions(&mut puller);
    puller.answer(SECOND, slots(&[7], None), 7);
    assert_eq!(
        take_actions(&mut puller),
        ["hang up"],
        "a reply outside the source's range is rejected"
    );
    puller.tick(CONNECT_MS + 4);
    assert_eq!(
        take_actions(&mut puller),
        ["hang up"],
        "the connection to the third source timed out"
    );
    puller.answer(puller.conn, slots(&[4], Some(52)), 8);
    puller.filled(Ok(()), 9);
    assert_eq!(take_actions(&mut puller), ["fill 1 18", "slots 52 10"]);
}

#[test]
fn an_extra_source_with_rejected_slots_is_barred() {
    let mut puller = shared();
    puller.source_up(SECOND, Lsn::ZERO, Lsn::ZERO, 5);
    puller.answer(SECOND, opened(15), 6);
    puller.answer(SECOND, slots(&[60], Some(61)), 7);
    puller.filled(Ok(()), 8);
    let _ = take_actions(&mut puller);
    puller.filled(Err(FillError::Malformed("no")), 9);
    assert_eq!(take_actions(&mut puller), ["hang up", "hang up", "hang up", "connect 2"]);
    assert_eq!(puller.barred, [1]);
}

#[test]
fn a_sink_that_cannot_complete_partial_slots_asks_for_whole_ones() {
    let mut puller = puller(1);
    for request in ["slots 0 10", "whole slots 0 10"] {
        puller.source_up(puller.conn, Lsn::new(10), Lsn::new(10), 0);
        puller.answer(puller.conn, opened(18), 0);
        puller.settled_all(Ok(Lsn::new(10)), 0);
        assert_eq!(take_actions(&mut puller).last().unwrap(), request);
        puller.answer(puller.conn, slots(&[1], None), 0);
        puller.filled(Err(FillError::NoBase), 0);
        puller.tick(PAUSE_MS);
    }
}

/// Ticks from `from_ms` until an outstanding reply is late, and returns the resulting actions.
fn wait_until_late(puller: &mut Puller, from_ms: u64) -> Vec<String> {
    let _ = take_actions(puller);
    (from_ms..=from_ms + late_sources::LATE_MS).step_by(100).for_each(|ms| puller.tick(ms));
    take_actions(puller)
}

#[test]
fn a_late_source_is_replaced_unless_it_is_the_last() {
    for state in [Opening, Filling, Recording] {
        let mut puller = at(state);
        assert_eq!(wait_until_late(&mut puller, 10), ["hang up", "connect 2"], "{state:?}");
        assert_eq!(puller.late_sources(), [source(1)]);
    }
    assert!(wait_until_late(&mut open(1, 10), 10).is_empty());
}

#[test]
fn a_continued_catch_up_does_not_return_to_a_late_source() {
    let mut next = Puller::new(puller(2).job().clone(), Default::default());
    next.avoid(vec![source(1)]);
    next.start(0);
    assert_eq!(take_actions(&mut next), ["connect 2"]);
    next.source_up(next.conn, Lsn::new(10), Lsn::new(10), 1);
    assert!(wait_until_late(&mut next, 10).is_empty());
}

#[test]
fn an_idle_source_takes_the_range_of_a_late_one() {
    for is_primary_late in [true, false] {
        let mut puller = shared();
        puller.source_up(SECOND, Lsn::ZERO, Lsn::ZERO, 5);
        puller.answer(SECOND, opened(15), 6);
        let (prompt, rest) = match is_primary_late {
            true => (SECOND, "slots 4 10"),
            false => (puller.conn, "slots 52 10"),
        };
        while take_actions(&mut puller).iter().any(|action| action.starts_with("slots")) {
            puller.answer(prompt, slots(&[], None), 7);
            while puller.calls > 0 {
                puller.filled(Ok(()), 8);
            }
        }
        assert_eq!(wait_until_late(&mut puller, 10), ["hang up", rest]);
    }
}
