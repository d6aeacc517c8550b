//! Handshake messages behind the handshake (RFC 8446, 4.6), however records cut them.

use super::keys::TrafficKeys;
use rustls::{Error, InvalidMessage, PeerMisbehaved};

const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
/// A `KeyUpdate` that asks for none in return.
pub(super) const OWN_KEY_UPDATE: [u8; 5] = [KEY_UPDATE, 0, 0, 1, 0];

/// How far a message has been read.
#[derive(Default)]
pub(super) struct PostHandshakeParser {
    /// Its kind, its length, and the first byte of its body: none is empty.
    head: [u8; 5],
    head_bytes: usize,
    /// The rest of a ticket. No session is resumed, so none is kept.
    skip_bytes: u32,
}

impl PostHandshakeParser {
    /// Whether one has begun: no record of another kind may come before its end.
    pub(super) fn is_amid(&self) -> bool {
        self.head_bytes > 0 || self.skip_bytes > 0
    }

    /// Takes the content of one record.
    pub(super) fn take(&mut self, content: &[u8], keys: &mut TrafficKeys) -> Result<(), Error> {
        if content.is_empty() {
            return Err(InvalidMessage::InvalidEmptyPayload.into());
        }
        for (at, byte) in content.iter().enumerate() {
            if self.skip_bytes > 0 {
                self.skip_bytes -= 1;
                continue;
            }
            self.head[self.head_bytes] = *byte;
            self.head_bytes = (self.head_bytes + 1) % self.head.len();
            if self.head_bytes > 0 {
                continue;
            }
            match self.head {
                [KEY_UPDATE, ..] if at + 1 < content.len() => {
                    return Err(PeerMisbehaved::KeyEpochWithPendingFragment.into());
                }
                [KEY_UPDATE, 0, 0, 1, asks @ (0 | 1)] => keys.update_opening(asks == 1)?,
                [KEY_UPDATE, ..] => return Err(InvalidMessage::InvalidKeyUpdate.into()),
                [NEW_SESSION_TICKET, high, middle, low, _] if keys.is_client() => {
                    let len = u32::from_be_bytes([0, high, middle, low]);
                    self.skip_bytes = len.checked_sub(1).ok_or(InvalidMessage::MessageTooShort)?;
                }
                _ => return Err(InvalidMessage::UnexpectedMessage("after the handshake").into()),
            }
        }
        Ok(())
    }
}
