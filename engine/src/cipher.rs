//! Block encryption with AES-256-GCM (NIST SP 800-38D).
//!
//! ```text
//! BlockAuth     salt 12 │ count u64 │ tag 16
//! working key   HMAC-SHA-256(volume key, "holdfast blocks 1" │ volume id │ salt │ count >> 28 as u64)
//! nonce         count u64 │ 0 u32
//! AAD           block number u64
//! ```
//!
//! The salt and the count form the block's *version*. Each engine draws a random salt and counts
//! the blocks that it encrypts, so a nonce depends on no state that is stored or that a recovery
//! could roll back.

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SecureRandom, SystemRandom},
};
use holdfast_types::{
    BlockNo, StripeId, VolumeId,
    mutant::{Mutant, active},
};
use holdfast_wire::BlockAuth;
use std::{fmt, sync::Arc};
use zeroize::Zeroizing;

const KEY_BYTES: usize = 32;
const SALT_BYTES: usize = 12;
/// The length of the block's version, which is the first part of its authentication metadata.
pub const VERSION_BYTES: usize = SALT_BYTES + 8;
/// A working key encrypts 2^28 blocks (1 TiB). An attacker's advantage in distinguishing that much
/// ciphertext from random data is below 2^-56.
const COUNT_BITS: u32 = 28;
/// The number of cached working keys. Deriving one takes about as long as decrypting a block.
const WORKING_KEYS_MAX: usize = 16;

/// The key of one volume. Its bytes are wiped when the last clone is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct VolumeKey {
    bytes: Arc<Zeroizing<[u8; KEY_BYTES]>>,
    /// The volume whose id the working keys are derived from, if that differs from the volume being
    /// served.
    owner: Option<StripeId>,
}

impl VolumeKey {
    /// Copies the key from `bytes`. The caller must wipe the original.
    #[must_use]
    pub fn new(bytes: &[u8; KEY_BYTES]) -> Self {
        let mut key = Arc::new(Zeroizing::new([0; KEY_BYTES]));
        Arc::make_mut(&mut key).copy_from_slice(bytes);
        Self { bytes: key, owner: None }
    }

    /// Binds the key to the volume that first had it. A clone needs this to decrypt the blocks that
    /// it inherits. The engines' salts keep the working keys of related volumes apart.
    #[must_use]
    pub fn owned_by(self, owner: VolumeId) -> Self {
        Self { owner: Some(owner.first_stripe()), ..self }
    }

    fn derive(&self, parts: &[&[u8]]) -> hmac::Tag {
        let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.bytes[..]));
        parts.iter().for_each(|part| mac.update(part));
        mac.sign()
    }
}

impl fmt::Debug for VolumeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VolumeKey(..)")
    }
}

/// Whether a volume is encrypted, and whether its engine has the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// The volume is not encrypted.
    Plain,
    /// The volume is encrypted with this key.
    Key(VolumeKey),
    /// The volume is encrypted, but the key is unavailable. The engine still recovers, rebuilds,
    /// resizes and repairs the volume, but it fails every client request.
    Locked,
}

/// The encryption salt of one engine. It must be unique among all engines of the volume.
#[derive(Debug)]
pub struct Salt(pub [u8; SALT_BYTES]);

impl Salt {
    /// Draws a random salt. Returns `None` if the kernel cannot supply random bytes.
    #[must_use]
    pub fn random() -> Option<Self> {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).ok().map(|()| Self(salt))
    }
}

/// A working key, with the salt and the upper count bits from which it was derived.
struct WorkingKey(([u8; SALT_BYTES], u64), LessSafeKey);

fn expand(key: &[u8]) -> LessSafeKey {
    let Ok(key) = UnboundKey::new(&AES_256_GCM, key) else { unreachable!("the key has 32 bytes") };
    LessSafeKey::new(key)
}

/// Encrypts the blocks that one engine writes, and decrypts those that any engine of the volume has
/// written.
pub struct Cipher {
    key: VolumeKey,
    stripe: StripeId,
    salt: Salt,
    /// The count of the last encrypted block. Counts start at 1, so that no block's metadata equals
    /// that of a hole.
    count: u64,
    working: Box<[Option<WorkingKey>; WORKING_KEYS_MAX]>,
    /// The index of the working key to evict next.
    oldest: usize,
}

impl Cipher {
    /// Creates the cipher for a new engine.
    #[must_use]
    pub fn new(key: VolumeKey, stripe: StripeId, salt: Salt) -> Self {
        let salt = if active(Mutant::SaltRepeated) { Salt([1; SALT_BYTES]) } else { salt };
        let stripe = key.owner.unwrap_or(stripe);
        Self { key, stripe, salt, count: 0, working: Box::default(), oldest: 0 }
    }

    /// Encrypts the next version of `block` in place.
    pub fn encrypt(&mut self, block: BlockNo, data: &mut [u8]) -> BlockAuth {
        self.count += 1;
        let mut block_auth = BlockAuth::HOLE;
        block_auth.0[..SALT_BYTES].copy_from_slice(&self.salt.0);
        block_auth.0[SALT_BYTES..VERSION_BYTES].copy_from_slice(&self.count.to_le_bytes());
        let (key, nonce) = self.key_and_nonce(&block_auth);
        let aad = Aad::from(block.get().to_le_bytes());
        let Ok(tag) = key.seal_in_place_separate_tag(nonce, aad, data) else {
            unreachable!("a block is within the cipher's length limit")
        };
        block_auth.0[VERSION_BYTES..].copy_from_slice(tag.as_ref());
        block_auth
    }

    /// Decrypts `data` in place. It succeeds only if an engine of this volume wrote exactly this
    /// data as this version of `block`. Otherwise it returns `false`, and `data` must not be used.
    #[must_use]
    pub fn decrypt(&mut self, block: BlockNo, block_auth: &BlockAuth, data: &mut [u8]) -> bool {
        let (key, nonce) = self.key_and_nonce(block_auth);
        let aad = Aad::from(block.get().to_le_bytes());
        key.open_in_place_separate_tag(nonce, aad, &block_auth.0[VERSION_BYTES..], data).is_ok()
    }

    /// Derives the `nth` secret number of this engine from the volume key and the salt.
    pub(crate) fn secret(&self, nth: u8) -> u64 {
        let secret = self.key.derive(&[b"holdfast ledger 1", &self.salt.0, &[nth]]);
        u64::from_le_bytes(part(secret.as_ref(), 0))
    }

    fn key_and_nonce(&mut self, block_auth: &BlockAuth) -> (&LessSafeKey, Nonce) {
        let count = part(&block_auth.0, SALT_BYTES);
        let name = (part(&block_auth.0, 0), u64::from_le_bytes(count) >> COUNT_BITS);
        let kept =
            self.working.iter().position(|key| key.as_ref().is_some_and(|key| key.0 == name));
        let at = kept.unwrap_or(self.oldest);
        if kept.is_none() {
            self.working[at] = None;
            self.oldest = (at + 1) % WORKING_KEYS_MAX;
        }
        let working = self.working[at].get_or_insert_with(|| {
            let (volume, upper) = (self.stripe.to_bytes(), name.1.to_le_bytes());
            let key = self.key.derive(&[b"holdfast blocks 1", &volume, &name.0, &upper]);
            WorkingKey(name, expand(key.as_ref()))
        });
        let mut nonce = [0; NONCE_LEN];
        nonce[..count.len()].copy_from_slice(&count);
        (&working.1, Nonce::assume_unique_for_key(nonce))
    }
}

fn part<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|i| bytes[at + i])
}
