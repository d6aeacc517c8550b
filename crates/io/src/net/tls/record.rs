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

use ring::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rustls::{ConnectionTrafficSecrets as Secrets, ContentType, Error, InvalidMessage};
use smallvec::SmallVec;

pub(super) const HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
/// The most that the protocol allows.
pub(super) const CONTENT_BYTES_MAX: usize = 1 << 14;
/// Padding counts as content, so no record is longer.
pub(super) const RECORD_BYTES_MAX: usize = CONTENT_BYTES_MAX + HEADER_BYTES + 1 + TAG_BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Tls12,
    Tls13,
}

/// The key of one direction, and the number of its next record.
pub(super) struct Cipher {
    version: Version,
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    records: u64,
}

impl Cipher {
    pub(super) fn new(version: Version, (records, secrets): (u64, Secrets)) -> Result<Self, Error> {
        let unknown = || Error::General("the cipher is not one that is offered".to_owned());
        let (algorithm, key, iv) = match &secrets {
            Secrets::Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv),
            _ if version == Version::Tls12 => return Err(unknown()),
            Secrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            Secrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            _ => return Err(unknown()),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| unknown())?;
        let iv = iv.as_ref().try_into().map_err(|_| unknown())?;
        Ok(Self { version, key: LessSafeKey::new(key), iv, records })
    }

    /// Records that this key has been used for.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// The length of a record with so much content.
    pub(super) fn record_bytes(&self, content_bytes: usize) -> usize {
        HEADER_BYTES + content_bytes + usize::from(self.version == Version::Tls13) + TAG_BYTES
    }

    /// The length of the record that `bytes` begin with, if all of it is there.
    pub(super) fn whole(&self, bytes: &[u8]) -> Result<Option<usize>, Error> {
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

    /// What the next record's tag covers beside its `encrypted_bytes`.
    fn additional(&self, header: &[u8], encrypted_bytes: usize) -> Aad<SmallVec<[u8; 13]>> {
        Aad::from(match self.version {
            Version::Tls13 => SmallVec::from_slice(header),
            Version::Tls12 => {
                let mut data = SmallVec::from_slice(&self.records.to_be_bytes());
                data.extend_from_slice(&header[..3]);
                data.extend_from_slice(&(encrypted_bytes as u16).to_be_bytes());
                data
            }
        })
    }

    /// Never the same twice.
    fn next_nonce(&mut self) -> Option<Nonce> {
        let mut nonce = self.iv;
        for (byte, count) in nonce.iter_mut().rev().zip(self.records.to_le_bytes()) {
            *byte ^= count;
        }
        self.records = self.records.checked_add(1)?;
        Some(Nonce::assume_unique_for_key(nonce))
    }

    /// Makes a record around the content, which is in its place.
    pub(super) fn seal(&mut self, kind: ContentType, record: &mut [u8]) -> Result<(), Error> {
        assert!((self.record_bytes(0)..=RECORD_BYTES_MAX).contains(&record.len()));
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let [high, low] = (body.len() as u16).to_be_bytes();
        header.copy_from_slice(&[ContentType::ApplicationData.into(), 3, 3, high, low]);
        let (inner, tag) = body.split_at_mut(body.len() - TAG_BYTES);
        match self.version {
            Version::Tls12 => header[0] = kind.into(),
            Version::Tls13 => inner[inner.len() - 1] = kind.into(),
        }
        let additional = self.additional(header, inner.len());
        let nonce = self.next_nonce().ok_or(Error::EncryptError)?;
        let sealed = self.key.seal_in_place_separate_tag(nonce, additional, inner);
        tag.copy_from_slice(sealed.map_err(|_| Error::EncryptError)?.as_ref());
        Ok(())
    }

    /// Decrypts a [`Self::whole`] record where it is; its content begins behind the header.
    pub(super) fn open<'a>(
        &mut self,
        record: &'a mut [u8],
    ) -> Result<(ContentType, &'a [u8]), Error> {
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let additional = self.additional(header, body.len() - TAG_BYTES);
        let nonce = self.next_nonce().ok_or(Error::DecryptError)?;
        let opened = self.key.open_in_place(nonce, additional, body);
        let inner = opened.map_err(|_| Error::DecryptError)?;
        if self.version == Version::Tls12 {
            return Ok((header[0].into(), inner));
        }
        let kind_at = inner.iter().rposition(|byte| *byte != 0);
        let kind_at = kind_at.ok_or(InvalidMessage::InvalidContentType)?;
        Ok((inner[kind_at].into(), &inner[..kind_at]))
    }
}
