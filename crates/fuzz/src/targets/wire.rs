//! Fuzzes the frames between nodes: greetings, leases, streams and catch-up.
//!
//! The streaming and single-frame decoders must agree, a decoded frame must survive an encoding
//! round trip, and the result must not depend on how the stream is fragmented.

mod samples;

use crate::{
    Input, Labels, Target,
    forge::frames::{announced_fills, header},
};
use holdfast_io::BufPool;
use holdfast_types::BLOCK_BYTES;
use holdfast_wire::{Decoder, Frame, FrameError, Kind, KindSet, SendQueue, plain};

pub(super) const TARGET: Target = Target {
    name: "wire",
    about: "frames between nodes: both decoders, and the encoder behind them",
    run,
    // This covers several copies of the input, and either the largest payload that a body of 64 KiB
    // can announce (a read reply of 32 MiB and two blocks) or the largest deserialised body (16
    // MiB).
    heap_bytes_max: 34 << 20,
    seeds: samples::seeds,
};

/// The frame kinds that each type of connection endpoint accepts.
const SIDES: [KindSet; 10] = [
    KindSet::of(Kind::ALL),
    KindSet::HELLO,
    KindSet::WELCOME,
    KindSet::META,
    KindSet::RENEW,
    KindSet::GRANT,
    KindSet::TO_REPLICA,
    KindSet::FROM_REPLICA,
    KindSet::QUESTION,
    KindSet::ANSWER,
];
/// The maximum number of payload blocks generated for one frame.
const FILLS_MAX: usize = 64;
/// No further frame is generated once the stream has this length.
const STREAM_BYTES_MAX: usize = 1 << 20;

/// In this mode, the rest of the input is passed to the decoder unchanged.
const RAW: u8 = 1;
/// A block of the payload is changed.
const DAMAGE_PAYLOAD: u8 = 1;
/// The payload is one block short.
const SHORT_PAYLOAD: u8 = 2;
/// The header is changed after its checksum was computed.
const DAMAGE_HEADER: u8 = 3;

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let mode = input.u8();
    let kinds = input.pick(&SIDES);
    let chunk = 1 + usize::from(input.u8()) * 37;
    let stream = if mode == RAW { input.rest().to_vec() } else { frames(&mut input, labels) };
    let whole = decode(&stream, usize::MAX, kinds, labels);
    let split = decode(&stream, chunk, kinds, &mut Labels::none());
    assert_eq!(whole, split, "the decoded frames depend on how the input was split");
}

/// Builds frames with valid checksums, and applies the corruption that the input selects.
fn frames(input: &mut Input<'_>, labels: &mut Labels) -> Vec<u8> {
    let mut stream = Vec::new();
    while !input.is_empty() && stream.len() < STREAM_BYTES_MAX {
        let kind = input.pick(Kind::ALL);
        let damage = input.u8();
        let len = usize::from(input.u16());
        let body = input.bytes(len);
        let fills = if kind.payload_max() > 0 { announced_fills(body, FILLS_MAX) } else { vec![] };
        let mut payload: Vec<u8> = fills.iter().flat_map(|fill| [*fill; BLOCK_BYTES]).collect();
        match damage {
            DAMAGE_PAYLOAD if !payload.is_empty() => payload[0] ^= 1,
            SHORT_PAYLOAD if !payload.is_empty() => {
                payload.truncate(payload.len() - BLOCK_BYTES);
            }
            _ => {}
        }
        let mut header = header(kind as u8, body, payload.len() as u32);
        if damage == DAMAGE_HEADER {
            header[input.below(header.len())] ^= input.u8();
        }
        plain_and_stream_agree(&header, body, kind, labels);
        stream.extend_from_slice(&header);
        stream.extend_from_slice(body);
        stream.extend_from_slice(&payload);
    }
    stream
}

/// Asserts that both decoders give the same result for a frame without payload.
fn plain_and_stream_agree(
    header: &[u8; plain::HEADER_BYTES],
    body: &[u8],
    kind: Kind,
    labels: &mut Labels,
) {
    let kinds = KindSet::of(&[kind]);
    if plain::body_bytes(header, kinds) != Ok(body.len()) {
        return;
    }
    let plain = plain::decode(header, body, kinds);
    let mut bytes = header.to_vec();
    bytes.extend_from_slice(body);
    let mut decoder = Decoder::new(BufPool::new(0), kinds);
    feed(&mut decoder, &mut &bytes[..], usize::MAX);
    // Skip a frame that exceeds the decoder's buffer, since one `feed` delivers only part of it.
    if bytes.len() > holdfast_wire::RECEIVE_BYTES {
        return;
    }
    match (plain, decoder.frame()) {
        (Ok(plain), Ok(Some(streamed))) => {
            assert_eq!(
                encoded(&plain),
                encoded(&streamed),
                "the decoders returned different frames"
            );
            let again = plain::encode(&plain);
            assert_eq!(again.as_ref().map(Vec::as_slice), Ok(&encoded(&plain)[..]));
            labels.see(format_args!("plain {kind:?}"));
        }
        // The decoders describe a missing payload differently.
        (Err(FrameError::Malformed { .. }), Err(FrameError::Malformed { .. })) => {}
        (Err(plain), Err(streamed)) => assert_eq!(plain, streamed, "the decoders' errors differ"),
        // The body announces a payload. The streaming decoder waits for it, and the single-frame
        // decoder never accepts one.
        (Err(FrameError::Malformed { .. }), Ok(None)) => {}
        (plain, streamed) => panic!("{kind:?}: {plain:?} and {streamed:?}"),
    }
}

/// Decodes a stream in chunks. Returns the re-encoded frames, and the error that ended it, if any.
fn decode(
    mut stream: &[u8],
    chunk: usize,
    kinds: KindSet,
    labels: &mut Labels,
) -> (Vec<u8>, Option<FrameError>) {
    let mut decoder = Decoder::new(BufPool::new(0), kinds);
    let mut frames = Vec::new();
    loop {
        match decoder.frame() {
            Ok(Some(frame)) => {
                labels.see(format_args!("took {:?}", frame.kind()));
                let bytes = encoded(&frame);
                encodes_to_itself(&bytes, kinds);
                frames.extend_from_slice(&bytes);
            }
            Ok(None) if stream.is_empty() => {
                labels.see(format_args!("over"));
                return (frames, None);
            }
            Ok(None) => feed(&mut decoder, &mut stream, chunk),
            Err(error) => {
                see(&error, labels);
                return (frames, Some(error));
            }
        }
    }
}

fn feed(decoder: &mut Decoder, stream: &mut &[u8], chunk: usize) {
    let mut received = 0;
    for mut slice in decoder.read_slices() {
        let take = slice.len().min(stream.len()).min(chunk - received);
        slice[..take].copy_from_slice(&stream[..take]);
        *stream = &stream[take..];
        received += take;
    }
    decoder.received(received);
}

fn encoded(frame: &Frame) -> Vec<u8> {
    let mut queue = SendQueue::default();
    if let Err(error) = queue.push(frame) {
        panic!("a decoded frame cannot be encoded: {error}");
    }
    let mut bytes = Vec::with_capacity(queue.bytes());
    while !queue.is_empty() {
        let (pieces, total) = queue.gather();
        pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
        drop(pieces);
        queue.advance(total);
    }
    bytes
}

/// Asserts that the encoder's output survives a round trip. The fuzz input need not, because a
/// message can have several valid encodings.
fn encodes_to_itself(bytes: &[u8], kinds: KindSet) {
    let mut decoder = Decoder::new(BufPool::new(0), kinds);
    let mut rest = bytes;
    loop {
        match decoder.frame() {
            Ok(Some(frame)) => {
                assert!(rest.is_empty(), "{} bytes left over", rest.len());
                assert!(encoded(&frame) == bytes, "the frame does not round-trip: {frame:?}");
                return;
            }
            Ok(None) if !rest.is_empty() => feed(&mut decoder, &mut rest, usize::MAX),
            other => panic!("an encoded frame does not decode: {other:?}"),
        }
    }
}

fn see(error: &FrameError, labels: &mut Labels) {
    match error {
        FrameError::Magic => labels.see(format_args!("refused: magic")),
        FrameError::Version(_) => labels.see(format_args!("refused: version")),
        FrameError::Kind(_) => labels.see(format_args!("refused: kind")),
        FrameError::TooLarge { .. } => labels.see(format_args!("refused: too large")),
        FrameError::Checksum(_) => labels.see(format_args!("refused: checksum")),
        FrameError::Payload { kind, .. } => {
            labels.see(format_args!("refused: payload of {kind:?}"));
        }
        FrameError::Malformed { kind, .. } => labels.see(format_args!("malformed {kind:?}")),
    }
}
