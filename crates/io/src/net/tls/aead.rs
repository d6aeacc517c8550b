//! AWS-LC's authenticated ciphers, piece by piece and from one place to another. Its Rust
//! interface takes a message in one piece only, and to gather that would be a copy.
#![allow(unsafe_code)]

use aws_lc_sys::{
    EVP_CIPHER_CTX, EVP_CIPHER_CTX_ctrl, EVP_CIPHER_CTX_free, EVP_CIPHER_CTX_new,
    EVP_CTRL_AEAD_GET_TAG, EVP_CTRL_AEAD_SET_TAG, EVP_CipherFinal_ex, EVP_CipherInit_ex,
    EVP_CipherUpdate, EVP_aes_128_gcm, EVP_aes_256_gcm, EVP_chacha20_poly1305,
};
use std::{
    ffi::c_int,
    ptr::{NonNull, null, null_mut},
};

/// Of all three ciphers.
pub(super) const NONCE_BYTES: usize = 12;
pub(super) const TAG_BYTES: usize = 16;

#[derive(Clone, Copy)]
pub(super) enum AeadKey<'a> {
    Aes128Gcm(&'a [u8; 16]),
    Aes256Gcm(&'a [u8; 32]),
    Chacha20Poly1305(&'a [u8; 32]),
}

#[derive(Clone, Copy)]
pub(super) enum Direction {
    Decrypt = 0,
    Encrypt = 1,
}

/// A cipher with its key, which is wiped with it.
pub(super) struct Aead(NonNull<EVP_CIPHER_CTX>);

// SAFETY: the context is memory that this value alone points to, and is bound to no thread.
unsafe impl Send for Aead {}

impl Aead {
    pub(super) fn new(key: AeadKey<'_>) -> Option<Self> {
        // SAFETY: the context is new, and each key has the length that its cipher reads.
        unsafe {
            let (cipher, key) = match key {
                AeadKey::Aes128Gcm(key) => (EVP_aes_128_gcm(), key.as_ptr()),
                AeadKey::Aes256Gcm(key) => (EVP_aes_256_gcm(), key.as_ptr()),
                AeadKey::Chacha20Poly1305(key) => (EVP_chacha20_poly1305(), key.as_ptr()),
            };
            let aead = Self(NonNull::new(EVP_CIPHER_CTX_new())?);
            let keyed = EVP_CipherInit_ex(aead.0.as_ptr(), cipher, null_mut(), key, null(), 1);
            (keyed == 1).then_some(aead)
        }
    }

    /// Begins a message whose tag also covers `additional`.
    pub(super) fn begin(
        &mut self,
        direction: Direction,
        nonce: &[u8; NONCE_BYTES],
        additional: &[u8],
    ) -> AeadOperation<'_> {
        let (context, direction) = (self.0.as_ptr(), direction as c_int);
        // SAFETY: the context keeps its cipher and key, and reads a nonce of this length. Without a
        // place for output, input is additional data.
        unsafe {
            let begun =
                EVP_CipherInit_ex(context, null(), null_mut(), null(), nonce.as_ptr(), direction);
            let mut message = AeadOperation { aead: self, is_sound: begun == 1 };
            message.update(additional.as_ptr(), null_mut(), additional.len());
            message
        }
    }
}

impl Drop for Aead {
    fn drop(&mut self) {
        // SAFETY: it came from `EVP_CIPHER_CTX_new`, and is not used again.
        unsafe { EVP_CIPHER_CTX_free(self.0.as_ptr()) }
    }
}

/// One message on its way through the cipher. Its output counts only if its end succeeds.
pub(super) struct AeadOperation<'a> {
    aead: &'a mut Aead,
    /// No call has failed.
    is_sound: bool,
}

impl AeadOperation<'_> {
    /// The next piece.
    pub(super) fn pass(&mut self, from: &[u8], to: &mut [u8]) {
        assert_eq!(from.len(), to.len());
        // SAFETY: both have this length, and a shared and an exclusive slice do not overlap.
        unsafe { self.update(from.as_ptr(), to.as_mut_ptr(), to.len()) }
    }

    /// The next piece, where it is.
    pub(super) fn pass_in_place(&mut self, piece: &mut [u8]) {
        let (len, piece) = (piece.len(), piece.as_mut_ptr());
        // SAFETY: the very same bytes are input and output.
        unsafe { self.update(piece, piece, len) }
    }

    /// Ends what was encrypted.
    pub(super) fn tag(mut self) -> Option<[u8; TAG_BYTES]> {
        let mut tag = [0; TAG_BYTES];
        (self.finish() && self.exchange_tag(EVP_CTRL_AEAD_GET_TAG, &mut tag)).then_some(tag)
    }

    /// Ends what was decrypted; compares in constant time.
    #[must_use]
    pub(super) fn has_tag(mut self, mut tag: [u8; TAG_BYTES]) -> bool {
        self.exchange_tag(EVP_CTRL_AEAD_SET_TAG, &mut tag) && self.finish()
    }

    /// # Safety
    /// `from` has `len` bytes to read. `to` is null or has as many to write: the same, or none of them.
    unsafe fn update(&mut self, from: *const u8, to: *mut u8, len: usize) {
        let (context, mut written) = (self.aead.0.as_ptr(), 0);
        self.is_sound &= c_int::try_from(len).is_ok_and(|len| {
            // SAFETY: the caller's; these ciphers write just as much as they read.
            len == 0 || unsafe { EVP_CipherUpdate(context, to, &raw mut written, from, len) } == 1
        });
    }

    fn finish(&mut self) -> bool {
        let (context, mut rest, mut written) = (self.aead.0.as_ptr(), [0; 16], 0);
        // SAFETY: there is room for a block, although these ciphers hold nothing back.
        let finished = unsafe { EVP_CipherFinal_ex(context, rest.as_mut_ptr(), &raw mut written) };
        self.is_sound && finished == 1
    }

    fn exchange_tag(&mut self, command: c_int, tag: &mut [u8; TAG_BYTES]) -> bool {
        // SAFETY: both commands that are used take a place and its length.
        unsafe {
            EVP_CIPHER_CTX_ctrl(self.aead.0.as_ptr(), command, 16, tag.as_mut_ptr().cast()) == 1
        }
    }
}
