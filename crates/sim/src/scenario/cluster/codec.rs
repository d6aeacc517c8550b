//! Encodes and decodes messages between nodes with the production framing, as on a real connection.
//! Some seeds do this for every message, and the others pass messages as values, which is faster.
//! Occasionally a bit flips in transit, which must be detected and ends the connection. If volumes
//! are encrypted, these bytes and the clients' bytes also pass through TLS.

use super::{packet::Packet, tls::TlsSessions};
use crate::{
    counters::Counts,
    invariants::{Invariant::I9NoSilentCorruption, Violation},
    net::EndId,
    rng::SimRng,
};
use holdfast_io::BufPool;
use holdfast_wire::{Decoder, Frame, FrameError, KindSet, SendQueue};

/// The most bytes that arrive at once, so that frames are fragmented.
const PIECE_BYTES: usize = 3000;
/// The messages per million with a bit flip that the network's checksums miss. This gives a few per
/// run.
const FLIPS: u32 = 300;

/// An encoder, and a decoder for each kind of connection.
pub(super) struct Codec {
    rng: SimRng,
    pool: BufPool,
    queue: SendQueue,
    /// The bytes of one message.
    sent: Vec<u8>,
    to_replica: Decoder,
    from_replica: Decoder,
    question: Decoder,
    answer: Decoder,
    sealed: Option<TlsSessions>,
}

impl Codec {
    pub(super) fn new(pool: &BufPool, rng: SimRng, sealed: Option<TlsSessions>) -> Self {
        let decoder = |kinds| Decoder::new(pool.clone(), kinds);
        Self {
            rng,
            pool: pool.clone(),
            queue: SendQueue::default(),
            sent: Vec::new(),
            to_replica: decoder(KindSet::TO_REPLICA),
            from_replica: decoder(KindSet::FROM_REPLICA),
            question: decoder(KindSet::QUESTION),
            answer: decoder(KindSet::ANSWER),
            sealed,
        }
    }

    /// Encodes and decodes `packet`. Returns `None` if it was corrupted and the receiver detected
    /// that.
    pub(super) fn pass(
        &mut self,
        from: EndId,
        packet: Packet,
        counts: &mut Counts,
    ) -> Result<Option<Packet>, Violation> {
        let (frame, kinds, decoder) = match packet {
            Packet::ToReplica(message) => {
                (Frame::ToReplica(message), KindSet::TO_REPLICA, &mut self.to_replica)
            }
            Packet::FromReplica(message) => {
                (Frame::FromReplica(message), KindSet::FROM_REPLICA, &mut self.from_replica)
            }
            Packet::Question(message) => {
                (Frame::Question(message), KindSet::QUESTION, &mut self.question)
            }
            Packet::Answer(message) => (Frame::Answer(message), KindSet::ANSWER, &mut self.answer),
            other => {
                if let (Packet::Bytes(bytes), Some(sealed)) = (&other, &mut self.sealed) {
                    counts.messages_sealed += u64::from(sealed.carry(from, bytes, None)?);
                }
                return Ok(Some(other));
            }
        };
        self.queue.push(&frame).map_err(|error| lost(&frame, &error))?;
        self.sent.clear();
        while !self.queue.is_empty() {
            let (pieces, bytes) = self.queue.gather();
            pieces.iter().for_each(|piece| self.sent.extend_from_slice(piece));
            drop(pieces);
            self.queue.advance(bytes);
        }
        let bits = 8 * self.sent.len() as u64;
        let flip = self.rng.per_million(FLIPS).then(|| self.rng.within(0..bits) as usize);
        if let Some(sealed) = &mut self.sealed {
            if !sealed.carry(from, &self.sent, flip)? {
                counts.records_refused += 1;
                return Ok(None);
            }
            counts.messages_sealed += 1;
        } else if let Some(bit) = flip {
            self.sent[bit / 8] ^= 1 << (bit % 8);
            // A receiver that detects the corruption closes the connection.
            return match decode(&mut Decoder::new(self.pool.clone(), kinds), &self.sent) {
                Ok(Some(taken)) => Err(passed(&taken)),
                Ok(None) | Err(_) => Ok(None),
            };
        }
        match decode(decoder, &self.sent).map_err(|error| lost(&frame, &error))? {
            Some(frame) => Ok(Some(packet_of(frame))),
            None => Err(lost(&frame, &"the frame is incomplete")),
        }
    }
}

/// Decodes a frame in fragments. Returns `None` if the decoder needs more bytes than were sent.
fn decode(decoder: &mut Decoder, mut sent: &[u8]) -> Result<Option<Frame>, FrameError> {
    loop {
        match decoder.frame()? {
            Some(frame) => return Ok(Some(frame)),
            None if sent.is_empty() => return Ok(None),
            None => {}
        }
        let mut received = 0;
        for piece in &mut decoder.read_slices() {
            let take = piece.len().min(sent.len()).min(PIECE_BYTES - received);
            piece[..take].copy_from_slice(&sent[..take]);
            sent = &sent[take..];
            received += take;
            if take < piece.len() {
                break;
            }
        }
        decoder.received(received);
    }
}

fn packet_of(frame: Frame) -> Packet {
    match frame {
        Frame::ToReplica(message) => Packet::ToReplica(message),
        Frame::FromReplica(message) => Packet::FromReplica(message),
        Frame::Question(message) => Packet::Question(message),
        Frame::Answer(message) => Packet::Answer(message),
        Frame::Hello(message) => Packet::Hello(message),
        Frame::Welcome(message) => Packet::Welcome(message),
        Frame::Renew(message) => Packet::Renew(message),
        Frame::Grant(message) => Packet::Grant(message),
        Frame::Meta(_) => unreachable!("a decoder yields only its own kinds of frame"),
    }
}

/// Returns the violation for an intact frame that cannot be decoded.
fn lost(frame: &Frame, error: &dyn std::fmt::Display) -> Violation {
    let what = format!("a {:?} does not arrive as it was sent: {error}", frame.kind());
    Violation { invariant: I9NoSilentCorruption, what }
}

/// Returns the violation for a corrupted frame that was accepted.
fn passed(frame: &Frame) -> Violation {
    let what = format!("a {:?} was accepted despite a flipped bit", frame.kind());
    Violation { invariant: I9NoSilentCorruption, what }
}
