//! Encodes and decodes frames without payload as contiguous bytes, for callers that do not use a
//! shard's buffer pool.

use crate::{
    bounds,
    frame::{self, Frame, FrameError, Header, Kind, KindSet},
    message,
    payload::PayloadReceiver,
};
use bytes::{Buf, BufMut as _};

/// Length of a header.
pub const HEADER_BYTES: usize = frame::HEADER_BYTES;

/// Encodes a frame into a new vector.
///
/// # Errors
/// The message is larger than a frame of its kind may be, or has payload.
pub fn encode(frame: &Frame) -> Result<Vec<u8>, FrameError> {
    let mut bytes = Vec::new();
    encode_into(frame, &mut bytes)?;
    Ok(bytes)
}

/// Encodes a frame into `bytes`, replacing its contents.
///
/// # Errors
/// As [`encode`].
pub fn encode_into(frame: &Frame, bytes: &mut Vec<u8>) -> Result<(), FrameError> {
    bytes.clear();
    bytes.extend([0; HEADER_BYTES]);
    let mut payload_bytes = 0;
    message::put(frame, bytes, |piece| payload_bytes += piece.len());
    let kind = frame.kind();
    let body = &bytes[HEADER_BYTES..];
    if payload_bytes > 0 {
        let body_bytes = body.len() as u64;
        return Err(FrameError::TooLarge { kind, body_bytes, payload_bytes: payload_bytes as u64 });
    }
    let header = Header::make(kind, body, 0)?;
    bytes[..HEADER_BYTES].copy_from_slice(&header);
    Ok(())
}

/// Encodes a [`Frame::Meta`] whose body may consist of several pieces, with a single copy.
///
/// # Errors
/// The body is larger than such a frame may be.
pub fn encode_meta(body: impl Buf) -> Result<Vec<u8>, FrameError> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.remaining());
    bytes.put_bytes(0, HEADER_BYTES);
    bytes.put(body);
    let header = Header::make(Kind::Meta, &bytes[HEADER_BYTES..], 0)?;
    bytes[..HEADER_BYTES].copy_from_slice(&header);
    Ok(bytes)
}

/// Returns the length of the body that follows a header.
///
/// # Errors
/// The header is invalid, has a kind outside `kinds`, or announces payload.
pub fn body_bytes(header: &[u8; HEADER_BYTES], kinds: KindSet) -> Result<usize, FrameError> {
    let header = Header::parse(header, kinds)?;
    if header.payload_bytes > 0 {
        return Err(FrameError::TooLarge {
            kind: header.kind,
            body_bytes: header.body_bytes as u64,
            payload_bytes: header.payload_bytes as u64,
        });
    }
    Ok(header.body_bytes)
}

/// Decodes a frame from its header and a body of the length that [`body_bytes`] returned.
///
/// # Errors
/// The checksum does not match, or the message is malformed.
pub fn decode(
    header: &[u8; HEADER_BYTES],
    body: &[u8],
    kinds: KindSet,
) -> Result<Frame, FrameError> {
    let parsed = Header::parse(header, kinds)?;
    parsed.verify(header, body)?;
    let kind = parsed.kind;
    let malformed = |why| FrameError::Malformed { kind, why };
    let mut payload = PayloadReceiver::default();
    let frame = message::take(kind, body, &mut payload, Vec::new()).map_err(malformed)?;
    bounds::check(&frame).map_err(malformed)?;
    if payload.bytes() > 0 {
        return Err(malformed("its payload is missing".to_owned()));
    }
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_in_pieces_encodes_like_the_whole_frame() {
        let pieces = [1].as_slice().chain([2, 3].as_slice());
        assert_eq!(encode_meta(pieces).unwrap(), encode(&Frame::Meta(vec![1, 2, 3])).unwrap());
    }
}
