//! Tests of the frame codec: round trips with any fragmentation, bit flips, false lengths, and the
//! documented byte layout.

use crate::{
    Decoder, Frame, FrameError, FromReplica, Kind, KindSet, Promise, RecordOp, SendQueue,
    StreamTag, ToReplica,
    catchup::CatchUpRequest,
    peer::{LeaseRenewal, Welcome},
    plain,
};
use holdfast_io::{Buf, BufPool};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, Epoch, Lsn, StripeId};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

mod encrypted;
mod golden;
mod hostile;
mod samples;

use crate as wire;
use samples::{append, promise, samples, write};

/// The blocks in the largest sample record.
const LARGE: usize = 64;

const ALL: KindSet = KindSet::of(Kind::ALL);

fn pool() -> BufPool {
    BufPool::new(4 << 20)
}

/// Blocks that differ from each other.
fn blocks(seed: u8, count: usize) -> Buf {
    let mut buf = pool().alloc(count * BLOCK_BYTES);
    for (at, byte) in buf.iter_mut().enumerate() {
        *byte = seed.wrapping_add((at / 7) as u8).wrapping_add((at / BLOCK_BYTES) as u8 * 3);
    }
    buf.freeze()
}

fn bytes_of(frame: &Frame) -> Vec<u8> {
    let mut queue = SendQueue::default();
    queue.push(frame).unwrap();
    drain(&mut queue, usize::MAX)
}

/// Sends all that is queued in writes of at most `step` bytes.
fn drain(queue: &mut SendQueue, step: usize) -> Vec<u8> {
    let mut sent = Vec::new();
    while !queue.is_empty() {
        let (pieces, total) = queue.gather();
        let front: Vec<u8> = pieces.iter().flat_map(|piece| piece.iter().copied()).collect();
        assert_eq!(front.len(), total);
        let now = step.min(total);
        sent.extend_from_slice(&front[..now]);
        drop(pieces);
        queue.advance(now);
    }
    assert_eq!(queue.bytes(), 0);
    sent
}

/// Feeds the decoder in reads of at most `step` bytes. Returns the decoded frames and any error.
fn feed(
    decoder: &mut Decoder,
    mut bytes: &[u8],
    mut step: impl FnMut() -> usize,
) -> (Vec<Frame>, Result<(), FrameError>) {
    let mut frames = Vec::new();
    loop {
        loop {
            match decoder.frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Err(error)),
            }
        }
        if bytes.is_empty() {
            return (frames, Ok(()));
        }
        let mut left = step().min(bytes.len());
        let mut got = 0;
        for buffer in &mut decoder.read_slices() {
            let now = left.min(buffer.len());
            buffer[..now].copy_from_slice(&bytes[..now]);
            bytes = &bytes[now..];
            (left, got) = (left - now, got + now);
        }
        assert!(got > 0, "the decoder offered no buffer space");
        decoder.received(got);
    }
}

fn decode(kinds: KindSet, bytes: &[u8]) -> (Vec<Frame>, Result<(), FrameError>) {
    feed(&mut Decoder::new(pool(), kinds), bytes, || usize::MAX)
}

#[test]
fn a_large_payload_gets_its_buffers_as_it_arrives() {
    let result = Ok((0..32).map(|seed| blocks(seed, LARGE)).collect());
    let bytes = bytes_of(&Frame::FromReplica(FromReplica::ReadDone { tag: StreamTag(1), result }));
    let heap = BufPool::new(0);
    let mut decoder = Decoder::new(heap.clone(), ALL);
    let (first, rest) = bytes.split_at(512 << 10);
    assert!(feed(&mut decoder, first, || usize::MAX).0.is_empty());
    assert!(heap.stats().overflow_bytes <= 2 << 20, "{:?}", heap.stats());
    assert!(bytes_of(&feed(&mut decoder, rest, || usize::MAX).0[0]) == bytes);
}

#[test]
fn every_message_survives_a_round_trip() {
    let mut seen = Vec::new();
    for frame in samples() {
        let bytes = bytes_of(&frame);
        let (mut back, end) = decode(ALL, &bytes);
        assert_eq!(end, Ok(()), "{frame:?}");
        let back = back.pop().unwrap();
        assert_eq!(back.kind(), frame.kind());
        // Compare the encodings, because the segments may be split differently.
        assert_eq!(bytes_of(&back), bytes, "{frame:?}");
        if !seen.contains(&frame.kind()) {
            seen.push(frame.kind());
        }
    }
    assert_eq!(seen.len(), Kind::ALL.len(), "a message kind has no sample");
}

#[test]
fn an_append_is_the_same_field_by_field() {
    let frame = append(vec![write(7, 10, 2), write(8, 3, 1)]);
    let (back, _) = decode(KindSet::TO_REPLICA, &bytes_of(&frame));
    assert_eq!(format!("{:?}", back[0]), format!("{frame:?}"));
    let Frame::ToReplica(ToReplica::Append(append)) = &back[0] else { panic!("{back:?}") };
    let RecordOp::Write { data, .. } = &append.records[1].op else { panic!("{append:?}") };
    assert_eq!(data[..], blocks(8, 1)[..]);
    assert_eq!(data.as_ptr() as usize % BLOCK_BYTES, 0, "the payload is aligned for direct I/O");
}

#[test]
fn any_fragmentation_of_the_stream_yields_the_same_frames() {
    let mut rng = ChaCha8Rng::seed_from_u64(5);
    for round in 0..12 {
        let mut queue = SendQueue::default();
        let mut expected = Vec::new();
        let largest = [1, 7, 100, 5000, 70_000, 1 << 20][round % 6];
        for frame in samples() {
            let bytes = bytes_of(&frame);
            if bytes.len() < 2000 * largest {
                queue.push(&frame).unwrap();
                expected.push(bytes);
            }
        }
        let stream = drain(&mut queue, rng.random_range(1..=largest) * 3);
        assert_eq!(stream, expected.concat());
        let mut decoder = Decoder::new(pool(), ALL);
        let (frames, end) = feed(&mut decoder, &stream, || rng.random_range(1..=largest));
        assert_eq!(end, Ok(()));
        let back: Vec<Vec<u8>> = frames.iter().map(bytes_of).collect();
        assert!(back == expected, "round {round}");
    }
}

/// The body is longer than the receive buffer.
#[test]
fn a_long_body_is_received_and_its_memory_released() {
    let confirmed = vec![(StripeId::from_u128(u128::MAX), Epoch::new(1 << 40)); 30_000];
    let frame = Frame::Renew(LeaseRenewal { seq: 9, confirmed });
    let mut bytes = bytes_of(&frame);
    assert!(bytes.len() > 8 * crate::RECEIVE_BYTES);
    bytes.extend(bytes_of(&append(vec![write(7, 1, 1)])));
    let mut decoder = Decoder::new(pool(), ALL);
    let (frames, end) = feed(&mut decoder, &bytes, || 9000);
    assert_eq!((frames.len(), end), (2, Ok(())));
    let room: usize = decoder.read_slices().iter().map(|buffer| buffer.len()).sum();
    assert_eq!(room, crate::RECEIVE_BYTES);
}

/// In steady state, the queue and the decoder reuse their memory.
#[test]
fn appends_reuse_lists_and_buffers() {
    let (pool, mut queue) = (pool(), SendQueue::default());
    let mut decoder = Decoder::new(pool.clone(), KindSet::TO_REPLICA);
    let mut buffers = Vec::new();
    for _ in 0..50 {
        queue.push(&append(vec![write(7, 1, 1), write(8, 1, 2)])).unwrap();
        let stream = drain(&mut queue, usize::MAX);
        let (mut frames, _) = feed(&mut decoder, &stream, || usize::MAX);
        let Some(Frame::ToReplica(ToReplica::Append(append))) = frames.pop() else { panic!() };
        assert_eq!(append.records.len(), 2);
        buffers.push(append.records.as_ptr());
        decoder.recycle(append.records);
    }
    assert!(buffers[1..].iter().all(|buffer| *buffer == buffers[0]));
    assert_eq!(pool.stats().overflow_total, 0);
    assert_eq!(pool.stats().arena_bytes_used, 0);
}

#[test]
fn payload_is_shared_and_not_copied() {
    let frame = append(vec![write(7, 1, 64)]);
    let Frame::ToReplica(ToReplica::Append(sent)) = &frame else { unreachable!() };
    let RecordOp::Write { data, .. } = &sent.records[0].op else { unreachable!() };
    let mut queue = SendQueue::default();
    queue.push(&frame).unwrap();
    let (pieces, _) = queue.gather();
    assert!(pieces.iter().any(|piece| piece.as_ptr() == data.as_ptr()));
    let holes = Frame::FromReplica(FromReplica::ReadDone {
        tag: StreamTag(1),
        result: Ok([Buf::zeroes(256 << 10)].into_iter().collect()),
    });
    assert!(bytes_of(&holes).len() < 100, "zero blocks are encoded without payload");
}

#[test]
fn plain_frames_are_the_same_bytes() {
    for frame in samples() {
        let whole = bytes_of(&frame);
        let Ok(bytes) = plain::encode(&frame) else {
            assert!(whole.len() > BLOCK_BYTES, "{frame:?}");
            continue;
        };
        assert_eq!(bytes, whole);
        let (header, body) = bytes.split_first_chunk().unwrap();
        assert_eq!(plain::body_bytes(header, ALL), Ok(body.len()));
        let back = plain::decode(header, body, ALL).unwrap();
        assert_eq!(format!("{back:?}"), format!("{frame:?}"));
    }
}
