//! Compression and encryption: zstd, then AES-256-GCM under keys that HMAC-SHA-256 derives from the
//! target's key.
//!
//! ```text
//! envelope   "HFBK" │ version u32 │ key id 8 │ salt 16 │ ciphertext │ tag 16
//! frame      ciphertext of one zstd frame │ tag 16
//! ```

use crate::{error::Invalid, spares::Spares};
use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
};
use std::sync::Arc;
use zstd::zstd_safe::{CCtx, DCtx, compress_bound};

const MAGIC: &[u8; 4] = b"HFBK";
/// The newest format. Only the roots that need it state it, so that earlier releases read the rest.
pub(crate) const VERSION: u32 = 2;
pub(crate) const VERSION_WITHOUT_DELTAS: u32 = 1;
const HEADER_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
/// The size overhead of an envelope.
pub(crate) const ENVELOPE_BYTES: usize = HEADER_BYTES + TAG_BYTES;
/// The fastest regular zstd level. On database pages, level 3 saves 10 % more space but takes 50 %
/// longer.
const LEVEL: i32 = 1;

/// Identifies a chunk's address and plaintext.
pub(crate) type Hash = [u8; 16];

/// A target's key.
#[derive(Clone)]
pub struct Key(Arc<hmac::Key>);

impl Key {
    /// Takes the 32 random bytes of a key file.
    #[must_use]
    pub fn new(bytes: &[u8; 32]) -> Self {
        Self(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, bytes)))
    }

    /// Identifies the key, and reveals nothing about it.
    #[must_use]
    pub fn id(&self) -> String {
        hex::encode(self.id_bytes())
    }

    fn id_bytes(&self) -> [u8; 8] {
        prefix(self.derive(b"id", &[]).as_ref())
    }

    fn derive(&self, label: &[u8], parts: &[&[u8]]) -> hmac::Tag {
        let mut mac = hmac::Context::with_key(&self.0);
        [b"holdfast backup 1 ", label, b"\0"].iter().chain(parts).for_each(|part| mac.update(part));
        mac.sign()
    }

    pub(crate) fn cipher(&self, label: &[u8], parts: &[&[u8]]) -> Cipher {
        match UnboundKey::new(&AES_256_GCM, self.derive(label, parts).as_ref()) {
            Ok(key) => Cipher(LessSafeKey::new(key)),
            Err(_) => unreachable!("HMAC-SHA-256 gives 32 bytes"),
        }
    }

    /// Hashes the chunk that is number `index` on a level of the tree.
    pub(crate) fn hash(&self, level: u8, index: u64, plain: &[u8]) -> Hash {
        prefix(self.derive(b"hash", &[&[level], &index.to_le_bytes(), plain]).as_ref())
    }

    /// Encrypts `plain` so that it opens only under `name`. `salt` must be random.
    #[must_use]
    pub fn seal(&self, name: &str, salt: [u8; 16], plain: &[u8]) -> Vec<u8> {
        self.seal_as(VERSION_WITHOUT_DELTAS, name, salt, plain)
    }

    pub(crate) fn seal_as(
        &self,
        version: u32,
        name: &str,
        salt: [u8; 16],
        plain: &[u8],
    ) -> Vec<u8> {
        let header = [MAGIC, &version.to_le_bytes()[..], &self.id_bytes(), &salt].concat();
        let mut sealed = [&header, plain].concat();
        let cipher = self.cipher(b"envelope", &[&salt, name.as_bytes()]);
        cipher.encrypt([0; NONCE_LEN], &mut sealed, HEADER_BYTES);
        sealed
    }

    /// Decrypts the result of [`Self::seal`], or returns `None` if the key or name is wrong or the
    /// data was altered.
    #[must_use]
    pub fn unseal(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        self.open(name, sealed).ok()
    }

    pub(crate) fn open(&self, name: &str, sealed: &[u8]) -> Result<Vec<u8>, Invalid> {
        let (header, body) = sealed.split_at_checked(HEADER_BYTES).ok_or(Invalid::TRUNCATED)?;
        if !header.starts_with(MAGIC) {
            return Err(Invalid::Damaged("it is not an object of Holdfast"));
        }
        match u32::from_le_bytes(prefix(&header[4..])) {
            0 => return Err(Invalid::MALFORMED),
            1..=VERSION => {}
            _ => return Err(Invalid::Newer),
        }
        if header[8..16] != self.id_bytes() {
            return Err(Invalid::OtherKey(prefix(&header[8..])));
        }
        self.cipher(b"envelope", &[&header[16..], name.as_bytes()]).decrypt([0; NONCE_LEN], body)
    }
}

/// A derived key. The caller must not use one nonce for two different plaintexts.
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    /// Appends `plain` to `out` as a frame, and returns the frame's length.
    pub(crate) fn seal(&self, nonce: [u8; NONCE_LEN], plain: &[u8], out: &mut Vec<u8>) -> u32 {
        let start = out.len();
        compress(plain, out);
        self.encrypt(nonce, out, start);
        (out.len() - start) as u32
    }

    /// Appends the plaintext of `frame` to `out`. It must have at most `plain_max` bytes.
    pub(crate) fn open(
        &self,
        nonce: [u8; NONCE_LEN],
        frame: &[u8],
        plain_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Invalid> {
        decompress(&self.decrypt(nonce, frame)?, plain_max, out)
    }

    /// Encrypts `data` from `start` on in place, and appends the tag.
    fn encrypt(&self, nonce: [u8; NONCE_LEN], data: &mut Vec<u8>, start: usize) {
        let nonce = Nonce::assume_unique_for_key(nonce);
        match self.0.seal_in_place_separate_tag(nonce, Aad::empty(), &mut data[start..]) {
            Ok(tag) => data.extend_from_slice(tag.as_ref()),
            Err(_) => unreachable!("no frame reaches the length limit of GCM"),
        }
    }

    fn decrypt(&self, nonce: [u8; NONCE_LEN], sealed: &[u8]) -> Result<Vec<u8>, Invalid> {
        let mut data = sealed.to_vec();
        let plain =
            self.0.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data);
        let bytes = plain.map_err(|_| Invalid::Damaged("it was truncated or altered"))?.len();
        data.truncate(bytes);
        Ok(data)
    }
}

// The contexts are reused, because creating one costs as much as compressing a chunk.
static COMPRESSORS: Spares<CCtx<'static>> = Spares::new(CCtx::create);
static DECOMPRESSORS: Spares<DCtx<'static>> = Spares::new(DCtx::create);

/// Appends one zstd frame to `out`.
pub(crate) fn compress(plain: &[u8], out: &mut Vec<u8>) {
    out.reserve(compress_bound(plain.len()) + TAG_BYTES);
    let result = COMPRESSORS.lend(|zstd| zstd.compress(&mut end_of(out), plain, LEVEL));
    assert!(result.is_ok(), "the buffer fits zstd's worst case");
}

/// Appends the contents of one zstd frame, which must state a size of at most `plain_max`.
pub(crate) fn decompress(frame: &[u8], plain_max: usize, out: &mut Vec<u8>) -> Result<(), Invalid> {
    let size = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten();
    let size = size.filter(|size| *size <= plain_max as u64).ok_or(Invalid::MALFORMED)?;
    out.reserve(size as usize);
    match DECOMPRESSORS.lend(|zstd| zstd.decompress(&mut end_of(out), frame)) {
        Ok(written) if written as u64 == size => Ok(()),
        _ => Err(Invalid::MALFORMED),
    }
}

fn end_of(buffer: &mut Vec<u8>) -> std::io::Cursor<&mut Vec<u8>> {
    let end = buffer.len() as u64;
    let mut cursor = std::io::Cursor::new(buffer);
    cursor.set_position(end);
    cursor
}

/// Returns the first `N` bytes. The input must have at least that many.
pub(crate) fn prefix<const N: usize>(bytes: &[u8]) -> [u8; N] {
    std::array::from_fn(|at| bytes[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_envelope_opens_only_if_complete_and_under_its_name_and_key() {
        let (key, other) = (Key::new(&[1; 32]), Key::new(&[2; 32]));
        let sealed = key.seal("a", [3; 16], b"contents");
        assert_eq!(key.open("a", &sealed).unwrap(), b"contents");
        assert!(matches!(key.open("b", &sealed), Err(Invalid::Damaged(_))));
        assert_eq!(other.open("a", &sealed), Err(Invalid::OtherKey(key.id_bytes())));
        for at in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[at] ^= 1;
            assert!(key.open("a", &altered).is_err(), "byte {at} was altered");
            assert!(
                key.open("a", &sealed[..at]).is_err(),
                "an envelope truncated at {at} was accepted"
            );
        }
    }

    #[test]
    fn frames_are_appended_and_their_size_is_bounded() {
        let cipher = Key::new(&[1; 32]).cipher(b"test", &[]);
        let (mut sealed, mut plain) = (vec![9], vec![8]);
        let len = cipher.seal([1; 12], &[7; 1000], &mut sealed);
        assert!(len < 100 && sealed.len() == 1 + len as usize && sealed[0] == 9);
        assert!(cipher.open([2; 12], &sealed[1..], 1000, &mut plain).is_err());
        assert!(cipher.open([1; 12], &sealed[1..], 999, &mut plain).is_err());
        cipher.open([1; 12], &sealed[1..], 1000, &mut plain).unwrap();
        assert_eq!(plain, [vec![8], vec![7; 1000]].concat());
    }
}
