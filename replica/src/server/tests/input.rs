//! Tests that an invalid message from a peer closes its connection and has no other effect.

use super::rig::{A, B, BLOCKS, Engine, HERE, TestNode, VOLUME, catch_up, fence, range, write};
use crate::server::ServerOutput::{Close, Send};
use crate::server::{ConnId, ServerOutput};
use holdfast_io::BufPool;
use holdfast_testkit::assert_matches;
use holdfast_types::{BlockNo, BlockRange, Epoch, Lsn, StripeId};
use holdfast_wire::FromReplica::Refused;
use holdfast_wire::{
    Append, BlockCrcs, Fence, Record, RecordOp, Refusal, StreamSession, StreamTag, ToReplica,
    Truncate, catchup::CatchUpRequest,
};

fn is_closed(out: &[ServerOutput], conn: u64) -> bool {
    matches!(out, [Close(ConnId(closed), _)] if *closed == conn)
}

fn append() -> Append {
    holdfast_testkit::records::append(VOLUME, 5, (0, 0), Vec::new())
}

/// Returns messages that are invalid for a replica that promised epoch 5 on session 1.
fn invalid_messages() -> Vec<ToReplica> {
    let (tag, epoch, at) = (StreamTag(1), Epoch::new(5), Lsn::ZERO);
    let huge = BlockRange::new(BlockNo::new(u64::MAX - 3), u64::MAX - 3);
    let other = StripeId::from_u128(2);
    vec![
        ToReplica::Fence(Fence { stripe: other, ..fence(6, A) }, StreamSession(2)),
        ToReplica::Fence(fence(6, B), StreamSession(2)),
        ToReplica::Fence(fence(6, HERE), StreamSession(2)),
        ToReplica::Fence(fence(5, A), StreamSession(1)),
        ToReplica::Fence(fence(4, A), StreamSession(9)),
        ToReplica::Append(Append { stripe: other, ..append() }),
        ToReplica::Append(Append { epoch: Epoch::new(4), ..append() }),
        ToReplica::Append(Append { epoch: Epoch::new(6), ..append() }),
        ToReplica::Append(Append { session: StreamSession(0), ..append() }),
        ToReplica::Append(Append { session: StreamSession(2), ..append() }),
        ToReplica::Truncate(Truncate { stripe: other, epoch, last: at }),
        ToReplica::Truncate(Truncate { stripe: VOLUME, epoch: Epoch::new(6), last: at }),
        ToReplica::Read { tag, epoch: Epoch::new(9), at, range: range(0, 1) },
        ToReplica::Read { tag, epoch, at, range: range(0, 0) },
        ToReplica::Read { tag, epoch, at, range: huge },
        ToReplica::Status { tag, epoch, at, range: range(5, 0) },
        ToReplica::Status { tag, epoch, at, range: huge },
        ToReplica::Reserve { tag, range: huge },
        ToReplica::Unreserve { tag, range: huge },
        ToReplica::Unreserve { tag, range: range(BLOCKS, 1) },
        ToReplica::CatchUp(catch_up(2, 5, 0, &[])),
        ToReplica::CatchUp(catch_up(1, 6, 0, &[])),
    ]
}

#[test]
fn an_invalid_message_closes_the_stream() {
    for (number, message) in invalid_messages().into_iter().enumerate() {
        let (mut rig, _) = TestNode::attached();
        let shown = format!("{number}: {message:?}");
        rig.send(1, message);
        let out = rig.outputs();
        assert!(is_closed(&out, 1), "{shown}: {out:?}");
        // The violation has no lasting effect, and the same node can attach again.
        let mut engine = rig.attach(2, 7, A);
        engine.commit(&mut rig, vec![write(0, 1, 1)]);
    }
}

#[test]
fn a_request_before_the_fence_closes_the_stream() {
    let (tag, epoch, at) = (StreamTag(1), Epoch::new(5), Lsn::ZERO);
    let messages = [
        ToReplica::Append(append()),
        ToReplica::Truncate(Truncate { stripe: VOLUME, epoch, last: at }),
        ToReplica::Read { tag, epoch, at, range: range(0, 1) },
        ToReplica::Status { tag, epoch, at, range: range(0, 1) },
        ToReplica::Reserve { tag, range: range(0, 1) },
        ToReplica::CatchUp(catch_up(1, 5, 0, &[])),
    ];
    for (number, message) in messages.into_iter().enumerate() {
        let (mut rig, _) = TestNode::attached();
        rig.connect(2, A);
        rig.send(2, ToReplica::Commit(Lsn::new(u64::MAX)));
        rig.send(2, ToReplica::Unreserve { tag, range: range(0, 1) });
        rig.send(2, ToReplica::Release(epoch));
        assert!(rig.outputs().len() <= 1, "the only output may be a credit update");
        rig.send(2, message);
        let out = rig.outputs();
        assert!(is_closed(&out, 2), "{number}: {out:?}");
    }
}

#[test]
fn malformed_records_are_rejected_and_the_stream_stays_usable() {
    let (mut rig, _) = TestNode::attached();
    let record =
        |lsn: u64, epoch: u64, op| Record { lsn: Lsn::new(lsn), epoch: Epoch::new(epoch), op };
    let huge = BlockRange::new(BlockNo::new(u64::MAX - 1), u64::MAX - 1);
    let short = |range| RecordOp::Write {
        range,
        data: BufPool::new(0).alloc(4096).freeze(),
        crcs: BlockCrcs::from_elem(0, 1),
    };
    let ops = [
        record(2, 5, RecordOp::EpochStart),
        record(1, 6, RecordOp::EpochStart),
        record(u64::MAX, 5, RecordOp::EpochStart),
        record(1, 5, RecordOp::Discard { range: huge }),
        record(1, 5, short(huge)),
        record(1, 5, short(range(0, 2))),
        record(1, 5, RecordOp::Resize { blocks: 1 }),
        record(1, 5, write(BLOCKS, 1, 1)),
    ];
    for record in ops {
        let shown = format!("{record:?}");
        rig.send(1, ToReplica::Append(Append { records: vec![record], ..append() }));
        let outputs = rig.replies();
        assert!(
            matches!(
                outputs.as_slice(),
                [Send(ConnId(1), Refused(StreamSession(1), Refusal::Mismatch { .. }))]
            ),
            "{shown}: {outputs:?}"
        );
    }
    let prev = Append { prev_lsn: Lsn::new(u64::MAX), prev_epoch: Epoch::new(5), ..append() };
    rig.send(1, ToReplica::Append(prev));
    let history = holdfast_types::HistoryId::from_u128(1);
    rig.send(1, ToReplica::Append(Append { history, ..append() }));
    assert_matches!(
        rig.replies().as_slice(),
        [
            Send(_, Refused(_, Refusal::Mismatch { .. })),
            Send(_, Refused(_, Refusal::History { .. }))
        ]
    );
    let mut engine = Engine { conn: 1, epoch: 5, session: 1, last: 0, last_epoch: 0 };
    engine.commit(&mut rig, vec![write(0, 1, 1)]);
}

#[test]
fn a_duplicate_request_tag_closes_the_stream() {
    let (mut rig, mut engine) = TestNode::attached();
    engine.commit(&mut rig, vec![write(0, 1, 1)]);
    let read = || ToReplica::Read {
        tag: StreamTag(7),
        epoch: Epoch::new(5),
        at: Lsn::new(1),
        range: range(0, 1),
    };
    // A request of another kind may use the same tag.
    rig.send(1, read());
    rig.send(1, ToReplica::Reserve { tag: StreamTag(7), range: range(0, 1) });
    assert_eq!(rig.replies().len(), 2);
    rig.send(1, read());
    rig.send(1, read());
    let out = rig.outputs();
    assert!(is_closed(&out, 1), "{out:?}");
}

#[test]
fn invalid_or_concurrent_catch_up_requests_close_the_connection() {
    let questions = [
        CatchUpRequest::Open { above: Lsn::new(u64::MAX), settle: Lsn::ZERO },
        CatchUpRequest::Open { above: Lsn::ZERO, settle: Lsn::new(u64::MAX) },
        CatchUpRequest::Slots {
            from: holdfast_types::SlotNo::new(u64::MAX / 32),
            above: Lsn::ZERO,
        },
        CatchUpRequest::Slots { from: holdfast_types::SlotNo::new(0), above: Lsn::new(u64::MAX) },
        CatchUpRequest::Records { from: Lsn::ZERO },
        CatchUpRequest::Records { from: Lsn::new(u64::MAX) },
    ];
    let (mut rig, _) = TestNode::attached();
    for (number, question) in (10..).zip(questions) {
        let conn = ConnId(number);
        rig.open_source(conn, B);
        rig.server.question(conn, question, &mut rig.disk_store, rig.now_ms);
        let out = rig.replies();
        assert!(is_closed(&out, number), "{out:?}");
    }
    let conn = ConnId(50);
    rig.open_source(conn, B);
    for _ in 0..2 {
        let question = CatchUpRequest::Records { from: Lsn::new(1) };
        rig.server.question(conn, question, &mut rig.disk_store, rig.now_ms);
    }
    assert!(is_closed(&rig.replies(), 50));
    // A stream ignores catch-up requests, and a catch-up connection ignores stream messages.
    rig.question(ConnId(1), CatchUpRequest::Records { from: Lsn::new(1) });
    rig.open_source(ConnId(51), B);
    rig.send(51, ToReplica::Commit(Lsn::ZERO));
    assert!(rig.replies().is_empty());
}

#[test]
fn messages_on_an_unknown_connection_are_ignored() {
    let mut rig = TestNode::new();
    rig.send(77, ToReplica::Fence(fence(6, A), StreamSession(2)));
    rig.close(77);
    rig.question(ConnId(77), CatchUpRequest::Records { from: Lsn::new(1) });
    assert!(rig.outputs().is_empty());
}
