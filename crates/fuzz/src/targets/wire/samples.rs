//! A frame of every kind, with blocks that are filled with one byte each.

#[path = "../../../../wire/src/tests/samples.rs"]
mod shared;

use crate::forge::frames::HEADER_BYTES;
use holdfast_io::{Buf, BufPool};
use holdfast_types::{
    AttachmentNo, BLOCK_BYTES, Epoch, HistoryId, Lsn, NodeId, ReplicaId, SlotNo, StripeId,
};
use holdfast_wire::catchup::{CatchUpError, CatchUpRequest};
use holdfast_wire::peer::{Hello, HelloPurpose, PROTOCOL_VERSION};
use holdfast_wire::{
    self as wire, Frame, FromReplica, Kind, ReadFailure, Refusal, StreamSession, StreamTag,
};

/// The blocks in the largest sample record. A frame must stay below `FILLS_MAX`.
const LARGE: usize = 5;

/// Covers each frame alone, sequences of frames, corrupted frames and raw streams.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let frames = frames();
    let mut seeds: Vec<Vec<u8>> = frames.iter().map(|frame| described(&[frame], 0)).collect();
    let halves = frames.chunks(9).map(|some| described(&some.iter().collect::<Vec<_>>(), 0));
    seeds.extend(halves);
    for damage in [super::DAMAGE_PAYLOAD, super::SHORT_PAYLOAD, super::DAMAGE_HEADER] {
        let with_payload = frames.iter().filter(|frame| frame.kind().payload_max() > 0);
        seeds.extend(with_payload.map(|frame| described(&[frame], damage)));
    }
    for frame in &frames {
        // Corrupt one byte of each body. The target computes a matching checksum.
        let mut seed = described(&[frame], 0);
        if let Some(last) = seed.get_mut(7..).and_then(<[u8]>::last_mut) {
            *last ^= 0xff;
        }
        seeds.push(seed);
    }
    for frame in frames.iter().filter(|frame| frame.kind() == Kind::Commit) {
        for at in 0..HEADER_BYTES {
            let mut seed = vec![super::RAW, 0, 0];
            seed.extend_from_slice(&super::encoded(frame));
            seed[3 + at] ^= 0x80;
            seeds.push(seed);
        }
    }
    seeds
}

/// Builds the fuzz input that sends `frames` in large chunks to a decoder that accepts all kinds.
fn described(frames: &[&Frame], damage: u8) -> Vec<u8> {
    let mut input = vec![0, 0, 255];
    for frame in frames {
        let kind = Kind::ALL.iter().position(|kind| *kind == frame.kind());
        let Some(kind) = kind else { unreachable!("all kinds are listed") };
        let bytes = super::encoded(frame);
        let len = [bytes[4], bytes[5], bytes[6], bytes[7]];
        let body = &bytes[HEADER_BYTES..][..u32::from_le_bytes(len) as usize];
        input.extend([kind as u8, damage]);
        input.extend((body.len() as u16).to_le_bytes());
        input.extend(body);
    }
    input
}

fn blocks(fill: u8, count: usize) -> Buf {
    let mut buf = BufPool::new(0).alloc(count * BLOCK_BYTES);
    buf.fill(fill);
    buf.freeze()
}

/// Returns the samples of the codec's tests, and the variants of their fields that those lack.
fn frames() -> Vec<Frame> {
    let (stripe, replica) = (StripeId::from_u128(3), ReplicaId::from_u128(4));
    let (tag, session, at) = (StreamTag(40), StreamSession(5), Lsn::new(99));
    let purposes = [
        HelloPurpose::Meta,
        HelloPurpose::Pair,
        HelloPurpose::CatchUp { stripe, replica },
        HelloPurpose::Volume { stripe },
        HelloPurpose::Reserved { stripe, fence: 7, attachment: AttachmentNo::new(5) },
    ];
    let (version, from, to) = (PROTOCOL_VERSION, NodeId::from_u128(2), Some(NodeId::from_u128(9)));
    let hello = |purpose| Frame::Hello(Hello { version, cluster: None, from, to, purpose });
    let refusals = [
        Refusal::Fenced { promised: Epoch::new(3) },
        Refusal::History { held: HistoryId::from_u128(2) },
        Refusal::Suspect,
        Refusal::Full,
        Refusal::NoSnapshot,
        Refusal::Behind { wanted: at },
    ];
    let mut replies = vec![FromReplica::CaughtUp(session, Err(CatchUpError::Full))];
    replies.extend(refusals.map(|refusal| FromReplica::Refused(session, refusal)));
    for failure in [ReadFailure::Refused(Refusal::Unknown), ReadFailure::Disk("bad".to_owned())] {
        replies.push(FromReplica::ReadDone { tag, result: Err(failure.clone()) });
        replies.push(FromReplica::StatusDone { tag, result: Err(failure) });
    }
    let (mut all, map) = (shared::samples(), wire::snapshot::SourceMap::Head { since: at });
    all.push(Frame::Question(CatchUpRequest::MapSlots { map, from: SlotNo::new(3), above: at }));
    all.extend(replies.into_iter().map(Frame::FromReplica).chain(purposes.map(hello)));
    all
}
