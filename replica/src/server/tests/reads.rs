//! Tests of reads, allocation queries, space reservations and truncation.

use super::rig::{A, BLOCKS, TestNode, VOLUME, range, write};
use crate::server::ServerOutput::Send;
use crate::server::messages::READ_BYTES_MAX;
use crate::server::{ConnId, ServerOutput};
use holdfast_testkit::assert_matches;
use holdfast_types::{BLOCK_BYTES, BlockRange, Epoch, Lsn};
use holdfast_wire::FromReplica::{Promised, ReadDone, Reserved, StatusDone, Truncated};
use holdfast_wire::{FromReplica, ReadFailure, Refusal, StreamSession, StreamTag, ToReplica};

fn read(tag: u64, at: u64, range: BlockRange) -> ToReplica {
    ToReplica::Read { tag: StreamTag(tag), epoch: Epoch::new(5), at: Lsn::new(at), range }
}

#[test]
fn read_and_status_replies_carry_the_request_tag() {
    let (mut rig, mut engine) = TestNode::attached();
    engine.commit(&mut rig, vec![write(2, 2, 9)]);
    rig.send(1, read(11, 1, range(1, 3)));
    let outputs = rig.replies();
    let [Send(ConnId(1), ReadDone { tag: StreamTag(11), result: Ok(data) })] = outputs.as_slice()
    else {
        panic!("{outputs:?}")
    };
    let bytes: Vec<u8> = data.iter().flat_map(|buf| buf.iter().copied()).collect();
    assert_eq!(bytes.len(), 3 * BLOCK_BYTES);
    assert_eq!((bytes[0], bytes[BLOCK_BYTES], bytes[3 * BLOCK_BYTES - 1]), (0, 9, 9));
    rig.send(
        1,
        ToReplica::Status {
            tag: StreamTag(12),
            epoch: Epoch::new(5),
            at: Lsn::new(1),
            range: range(0, 8),
        },
    );
    let outputs = rig.replies();
    let [Send(_, StatusDone { tag: StreamTag(12), result: Ok(runs) })] = outputs.as_slice() else {
        panic!("{outputs:?}")
    };
    assert_eq!(runs.as_slice(), [(2, false), (2, true), (4, false)]);
}

#[test]
fn requests_beyond_the_log_or_the_volume_are_rejected() {
    let (mut rig, mut engine) = TestNode::attached();
    engine.commit(&mut rig, vec![write(0, 1, 9)]);
    rig.send(1, read(1, 2, range(0, 1)));
    rig.send(1, read(2, 1, range(BLOCKS - 1, 2)));
    let epoch = Epoch::new(5);
    rig.send(
        1,
        ToReplica::Status { tag: StreamTag(3), epoch, at: Lsn::ZERO, range: range(BLOCKS, 1) },
    );
    rig.send(1, ToReplica::Reserve { tag: StreamTag(4), range: range(BLOCKS, 1) });
    let mut refused: Vec<u64> = rig
        .replies()
        .into_iter()
        .map(|out| match out {
            Send(
                _,
                ReadDone { tag, result: Err(ReadFailure::Refused(Refusal::Behind { .. })) }
                | StatusDone { tag, result: Err(ReadFailure::Refused(Refusal::Behind { .. })) }
                | Reserved { tag, granted: false },
            ) => tag.0,
            other => panic!("{other:?}"),
        })
        .collect();
    refused.sort_unstable();
    assert_eq!(refused, [1, 2, 3, 4]);
    // After a resize, the same range can be read.
    engine.commit(&mut rig, vec![holdfast_wire::RecordOp::Resize { blocks: BLOCKS + 64 }]);
    rig.send(1, read(5, 2, range(BLOCKS - 1, 2)));
    assert_matches!(rig.replies().as_slice(), [Send(_, ReadDone { result: Ok(_), .. })]);
}

/// The records that a catch-up appends bypass the stream, so the stream must ask the disk store for
/// the current size.
#[test]
fn a_stream_sees_a_resize_that_a_catch_up_fetched() {
    let (mut rig, mut engine) = TestNode::attached();
    engine.commit(&mut rig, vec![write(0, 1, 9)]);
    let grown = engine.append(vec![holdfast_wire::RecordOp::Resize { blocks: BLOCKS + 64 }]);
    rig.disk_store.append(grown);
    rig.replies();
    rig.send(1, ToReplica::Reserve { tag: StreamTag(1), range: range(BLOCKS, 1) });
    rig.send(1, read(2, 2, range(BLOCKS, 1)));
    let outputs = rig.replies();
    let fits = |out: &ServerOutput| {
        matches!(out, Send(_, Reserved { granted: true, .. } | ReadDone { result: Ok(_), .. }))
    };
    assert!(outputs.len() == 2 && outputs.iter().all(fits), "{outputs:?}");
}

#[test]
fn reads_beyond_the_byte_limit_are_queued_and_complete() {
    let (mut rig, _) = TestNode::attached();
    let blocks = BLOCKS;
    let each = blocks * BLOCK_BYTES as u64;
    let fit = READ_BYTES_MAX / each;
    assert!(fit > 1);
    let reads = 3 * fit + 1;
    for tag in 0..reads {
        rig.send(1, read(tag, 0, range(0, blocks)));
        let in_flight = rig.server.stream(ConnId(1)).unwrap().charge.reading_bytes;
        assert_eq!(in_flight, each * (tag + 1).min(fit), "the remaining reads are queued");
    }
    let outputs = rig.replies();
    assert_eq!(outputs.len() as u64, reads);
    assert_eq!(rig.server.stream(ConnId(1)).unwrap().charge.reading_bytes, 0);
    assert!(rig.server.stream(ConnId(1)).unwrap().asked.is_empty());
}

#[test]
fn reserved_space_is_released_on_request_or_disconnect() {
    let (mut rig, _) = TestNode::attached();
    let before = rig.disk_store.credits().slots;
    let reserve = |tag| ToReplica::Reserve { tag: StreamTag(tag), range: range(0, 160) };
    rig.send(1, reserve(1));
    let outputs = rig.outputs();
    // The credit update that follows the reply excludes the reserved slots.
    let [
        Send(_, Reserved { tag: StreamTag(1), granted: true }),
        Send(_, FromReplica::Credits { slots, .. }),
    ] = outputs.as_slice()
    else {
        panic!("{outputs:?}")
    };
    assert_eq!(rig.disk_store.credits().slots, before - 10);
    assert!(*slots <= before - 10);
    rig.send(1, ToReplica::Unreserve { tag: StreamTag(1), range: range(16, 144) });
    rig.settle();
    assert_eq!(rig.disk_store.credits().slots, before - 1);
    rig.close(1);
    rig.settle();
    assert_eq!(rig.disk_store.credits().slots, before);
    // Space is also released if the stream closes before the reservation is answered.
    let _ = rig.attach(2, 5 + 1, A);
    rig.send(2, reserve(1));
    rig.close(2);
    rig.settle();
    assert_eq!(rig.disk_store.credits().slots, before);
    assert!(rig.disk_store.volume_report(VOLUME).is_some());
}

#[test]
fn a_new_fence_drops_outstanding_requests() {
    let (mut rig, _) = TestNode::attached();
    let before = rig.disk_store.credits().slots;
    rig.send(1, read(1, 0, range(0, 8)));
    rig.send(1, ToReplica::Reserve { tag: StreamTag(1), range: range(0, 160) });
    rig.send(1, ToReplica::Fence(super::rig::fence(5, A), StreamSession(2)));
    assert_matches!(rig.replies().as_slice(), [Send(_, Promised(Ok(_)))]);
    assert_eq!(rig.disk_store.credits().slots, before);
    assert_eq!(rig.server.stream(ConnId(1)).unwrap().charge.reading_bytes, 0);
    rig.send(1, read(1, 0, range(0, 8)));
    assert_eq!(rig.replies().len(), 1);
}

#[test]
fn a_truncation_is_answered_once_it_is_durable() {
    let (mut rig, mut engine) = TestNode::attached();
    engine.commit(&mut rig, vec![write(0, 1, 1)]);
    engine.send(&mut rig, vec![write(0, 1, 2)]);
    let _ = rig.outputs();
    let truncate = |last| {
        let last = Lsn::new(last);
        ToReplica::Truncate(holdfast_wire::Truncate { stripe: VOLUME, epoch: Epoch::new(5), last })
    };
    rig.send(1, truncate(1));
    assert!(rig.outputs_now().is_empty());
    assert_matches!(rig.replies().as_slice(), [Send(_, Truncated(Ok(())))]);
    rig.send(1, truncate(0));
    assert_matches!(rig.replies().as_slice(), [Send(_, Truncated(Err(Refusal::Mismatch { .. })))]);
    rig.send(1, truncate(u64::MAX));
    assert_matches!(rig.replies().as_slice(), [Send(_, Truncated(Ok(())))]);
    assert_eq!(rig.disk_store.volume_report(VOLUME).unwrap().last_lsn, Lsn::new(1));
}
