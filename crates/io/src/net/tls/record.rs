//! One protected record (RFC 8446, 5.2 to 5.4).
//!
//! ```text
//! ┌────┬───────┬────────────┬─────────┬──────┬────────┬────────┐
//! │ 23 │ 3, 3  │ length u16 │ content │ kind │ zeroes │ tag 16 │
//! └────┴───────┴────────────┴─────────┴──────┴────────┴────────┘
//!  header, authenticated     encrypted
//! ```
//!
//! With TLS 1.2 (RFC 5246, 6.2.3.3; RFC 7905) the kind stands in place of the 23, and the tag
//! follows the content.

use super::{
    aead::{Aead, AeadKey, AeadOperation, Direction, NONCE_BYTES, TAG_BYTES},
    vectored::{GatherCursor, ScatterCursor},
};
use rustls::{ConnectionTrafficSecrets as Secrets, ContentType, Error, InvalidMessage};

pub(super) const HEADER_BYTES: usize = 5;
/// The most that the protocol allows.
pub(super) const CONTENT_BYTES_MAX: usize = 1 << 14;
/// Padding counts as content, so no record is longer.
pub(super) const RECORD_BYTES_MAX: usize = CONTENT_BYTES_MAX + HEADER_BYTES + 1 + TAG_BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Tls12,
    Tls13,
}

/// A record whose tag is right.
pub(super) struct DecryptedRecord<'a> {
    pub(super) kind: ContentType,
    /// So much data has gone to the reader,
    pub(super) given: usize,
    /// and this content follows it, at its place in the record.
    pub(super) rest: &'a [u8],
}

/// The key of one direction, and the number of its next record.
pub(super) struct RecordCipher {
    version: Version,
    aead: Aead,
    iv: [u8; NONCE_BYTES],
    records: u64,
}

impl RecordCipher {
    pub(super) fn new(version: Version, (records, secrets): (u64, Secrets)) -> Result<Self, Error> {
        let unknown = || Error::General("the negotiated cipher suite is not supported".to_owned());
        let (key, iv) = match &secrets {
            Secrets::Chacha20Poly1305 { key, iv } => {
                (key.as_ref().try_into().map(AeadKey::Chacha20Poly1305), iv)
            }
            _ if version == Version::Tls12 => return Err(unknown()),
            Secrets::Aes128Gcm { key, iv } => (key.as_ref().try_into().map(AeadKey::Aes128Gcm), iv),
            Secrets::Aes256Gcm { key, iv } => (key.as_ref().try_into().map(AeadKey::Aes256Gcm), iv),
            _ => return Err(unknown()),
        };
        let aead = key.ok().and_then(Aead::new).ok_or_else(unknown)?;
        let iv = iv.as_ref().try_into().map_err(|_| unknown())?;
        Ok(Self { version, aead, iv, records })
    }

    /// Records that this key has been used for.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// The length of a record with so much content.
    pub(super) fn record_bytes(&self, content_bytes: usize) -> usize {
        HEADER_BYTES + content_bytes + self.kind_bytes() + TAG_BYTES
    }

    /// The length of the record that `bytes` begin with, if all of it is there.
    pub(super) fn complete_record_len(&self, bytes: &[u8]) -> Result<Option<usize>, Error> {
        let Some(&[kind, _, _, high, low]) = bytes.first_chunk() else { return Ok(None) };
        match (ContentType::from(kind), self.version) {
            (ContentType::ApplicationData, _) | (ContentType::Alert, Version::Tls12) => {}
            // Also a second handshake of TLS 1.2.
            _ => return Err(InvalidMessage::InvalidContentType.into()),
        }
        match HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])) {
            len if len > self.record_bytes(CONTENT_BYTES_MAX) => {
                Err(Error::PeerSentOversizedRecord)
            }
            len if len < HEADER_BYTES + TAG_BYTES => Err(Error::DecryptError),
            len => Ok((len <= bytes.len()).then_some(len)),
        }
    }

    /// What the kind takes of the encrypted part.
    fn kind_bytes(&self) -> usize {
        usize::from(self.version == Version::Tls13)
    }

    /// Begins the next record, under a nonce that is never the same twice.
    fn begin(
        &mut self,
        direction: Direction,
        header: &[u8],
        encrypted_bytes: usize,
    ) -> Option<AeadOperation<'_>> {
        let (mut nonce, number) = (self.iv, self.records);
        self.records = number.checked_add(1)?;
        for (byte, count) in nonce.iter_mut().rev().zip(number.to_le_bytes()) {
            *byte ^= count;
        }
        if self.version == Version::Tls13 {
            return Some(self.aead.begin(direction, &nonce, header));
        }
        let mut additional = [0; 13];
        additional[..8].copy_from_slice(&number.to_be_bytes());
        additional[8..11].copy_from_slice(&header[..3]);
        additional[11..].copy_from_slice(&(encrypted_bytes as u16).to_be_bytes());
        Some(self.aead.begin(direction, &nonce, &additional))
    }

    /// Makes a record of as much content as fills it.
    pub(super) fn seal(
        &mut self,
        kind: ContentType,
        content: &mut GatherCursor<'_>,
        record: &mut [u8],
    ) -> Result<(), Error> {
        assert!((self.record_bytes(0)..=RECORD_BYTES_MAX).contains(&record.len()));
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let [high, low] = (body.len() as u16).to_be_bytes();
        let outer =
            if self.version == Version::Tls12 { kind } else { ContentType::ApplicationData };
        header.copy_from_slice(&[outer.into(), 3, 3, high, low]);
        let (mut inner, tag) = body.split_at_mut(body.len() - TAG_BYTES);
        let kind = &[kind.into()][..self.kind_bytes()];
        let mut message =
            self.begin(Direction::Encrypt, header, inner.len()).ok_or(Error::EncryptError)?;
        while inner.len() > kind.len() {
            let piece = content.take(inner.len() - kind.len());
            message.pass(piece, &mut inner[..piece.len()]);
            inner = &mut inner[piece.len()..];
        }
        message.pass(kind, inner);
        tag.copy_from_slice(&message.tag().ok_or(Error::EncryptError)?);
        Ok(())
    }

    /// Decrypts a [`Self::complete_record_len`] record into `room`, and where it is as far as it does not fit. Only its end
    /// tells whether it is sound, and data without padding. If not, nothing of it stays in `room`.
    pub(super) fn open<'a>(
        &mut self,
        record: &'a mut [u8],
        room: &mut ScatterCursor<'_, '_>,
    ) -> Result<DecryptedRecord<'a>, Error> {
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let (inner, tag) = body.split_last_chunk_mut().ok_or(Error::DecryptError)?;
        let len = inner.len().saturating_sub(self.kind_bytes());
        let mut message =
            self.begin(Direction::Decrypt, header, inner.len()).ok_or(Error::DecryptError)?;
        let given = room.beside(&mut inner[..len], |sealed, free| message.pass(sealed, free));
        message.pass_in_place(&mut inner[given..]);
        let is_sound = message.has_tag(*tag);
        let kind = if self.version == Version::Tls12 { header.first() } else { inner.last() };
        if is_sound && kind == Some(&ContentType::ApplicationData.into()) {
            room.advance(given);
            return Ok(DecryptedRecord {
                kind: ContentType::ApplicationData,
                given,
                rest: &inner[given..len],
            });
        }
        room.beside(&mut inner[..given], |place, free| {
            place.copy_from_slice(free);
            free.fill(0);
        });
        if !is_sound {
            return Err(Error::DecryptError);
        }
        if self.version == Version::Tls12 {
            return Ok(DecryptedRecord { kind: header[0].into(), given: 0, rest: inner });
        }
        let kind_at = inner.iter().rposition(|byte| *byte != 0);
        let kind_at = kind_at.ok_or(InvalidMessage::InvalidContentType)?;
        Ok(DecryptedRecord { kind: inner[kind_at].into(), given: 0, rest: &inner[..kind_at] })
    }
}
