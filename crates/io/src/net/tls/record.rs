//! One protected record (RFC 8446, 5.2 to 5.4).
//!
//! ```text
//! ┌────┬───────┬────────────┬─────────┬──────┬────────┬────────┐
//! │ 23 │ 3, 3  │ length u16 │ content │ kind │ zeroes │ tag 16 │
//! └────┴───────┴────────────┴─────────┴──────┴────────┴────────┘
//!  header, authenticated     encrypted
//! ```

use ring::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rustls::{ConnectionTrafficSecrets as Secrets, ContentType, Error, InvalidMessage};

pub(super) const HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
/// What a record without padding has beside its content.
pub(super) const OVERHEAD_BYTES: usize = HEADER_BYTES + 1 + TAG_BYTES;
/// The most that the protocol allows.
pub(super) const CONTENT_BYTES_MAX: usize = 1 << 14;
/// Padding counts as content, so no record is longer.
pub(super) const RECORD_BYTES_MAX: usize = CONTENT_BYTES_MAX + OVERHEAD_BYTES;

/// The length of the record that `bytes` begin with, if all of it is there.
pub(super) fn whole(bytes: &[u8]) -> Result<Option<usize>, Error> {
    let Some(&[kind, _, _, high, low]) = bytes.first_chunk() else { return Ok(None) };
    if ContentType::from(kind) != ContentType::ApplicationData {
        return Err(InvalidMessage::InvalidContentType.into());
    }
    match HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])) {
        len if len > RECORD_BYTES_MAX => Err(Error::PeerSentOversizedRecord),
        len => Ok((len <= bytes.len()).then_some(len)),
    }
}

/// The key of one direction, and the number of its next record.
pub(super) struct Cipher {
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    records: u64,
}

impl Cipher {
    pub(super) fn new((records, secrets): (u64, Secrets)) -> Result<Self, Error> {
        let unknown = || Error::General("the cipher is not one of TLS 1.3".to_owned());
        let (algorithm, key, iv) = match &secrets {
            Secrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            Secrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            Secrets::Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv),
            _ => return Err(unknown()),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| unknown())?;
        let iv = iv.as_ref().try_into().map_err(|_| unknown())?;
        Ok(Self { key: LessSafeKey::new(key), iv, records })
    }

    /// Records that this key has been used for.
    pub(super) fn records(&self) -> u64 {
        self.records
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
        assert!((OVERHEAD_BYTES..=RECORD_BYTES_MAX).contains(&record.len()));
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let [high, low] = (body.len() as u16).to_be_bytes();
        header.copy_from_slice(&[ContentType::ApplicationData.into(), 3, 3, high, low]);
        let (inner, tag) = body.split_at_mut(body.len() - TAG_BYTES);
        inner[inner.len() - 1] = kind.into();
        let nonce = self.next_nonce().ok_or(Error::EncryptError)?;
        let sealed = self.key.seal_in_place_separate_tag(nonce, Aad::from(header), inner);
        tag.copy_from_slice(sealed.map_err(|_| Error::EncryptError)?.as_ref());
        Ok(())
    }

    /// Decrypts a [`whole`] record where it is; its content begins behind the header.
    pub(super) fn open<'a>(
        &mut self,
        record: &'a mut [u8],
    ) -> Result<(ContentType, &'a [u8]), Error> {
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let nonce = self.next_nonce().ok_or(Error::DecryptError)?;
        let opened = self.key.open_in_place(nonce, Aad::from(header), body);
        let inner = opened.map_err(|_| Error::DecryptError)?;
        let kind_at = inner.iter().rposition(|byte| *byte != 0);
        let kind_at = kind_at.ok_or(InvalidMessage::InvalidContentType)?;
        Ok((inner[kind_at].into(), &inner[..kind_at]))
    }
}
