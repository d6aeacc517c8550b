//! Blocks under AES-256-GCM (NIST SP 800-38D).
//!
//! ```text
//! stamp         salt 12 │ count u64 │ tag 16
//! working key   HMAC-SHA-256(volume key, "holdfast blocks 1" │ volume id │ salt │ count >> 28 as u64)
//! nonce         count u64 │ 0 u32
//! added data    block number u64
//! ```
//!
//! Salt and count are the block's *version*. Each engine draws a salt and counts the blocks that it
//! encrypts, so a nonce depends on nothing that is stored, or that a recovery can take back.

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SecureRandom, SystemRandom},
};
use holdfast_types::{
    BlockNo, VolumeId,
    mutant::{Mutant, active},
};
use holdfast_wire::BlockAuth;
use std::{fmt, sync::Arc};
use zeroize::Zeroizing;

const KEY_BYTES: usize = 32;
const SALT_BYTES: usize = 12;
/// Bytes at the front of a stamp that name the block's version.
pub const VERSION_BYTES: usize = SALT_BYTES + 8;
/// A working key encrypts 2^28 blocks, 1 TiB: that can be told from chance with an advantage below 2^-56.
const COUNT_BITS: u32 = 28;
/// Working keys that are kept ready. Making one takes about as long as decrypting a block.
const WORKING_KEYS_MAX: usize = 16;

/// The key of one volume. Its bytes are wiped when the last clone is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct VolumeKey {
    bytes: Arc<Zeroizing<[u8; KEY_BYTES]>>,
    /// The volume whose id the working keys are derived from, if it is not the one that is served.
    owner: Option<VolumeId>,
}

impl VolumeKey {
    /// A copy of these bytes, which are the caller's to wipe.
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
        Self { owner: Some(owner), ..self }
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
    /// It is not.
    Plain,
    /// It is, under this key.
    Key(VolumeKey),
    /// It is, and the key is not at hand: the engine recovers, rebuilds, resizes and mends, and
    /// answers every request with an error.
    Locked,
}

/// Sets an engine apart from all others of its volume. No two may have the same.
#[derive(Debug)]
pub struct Salt(pub [u8; SALT_BYTES]);

impl Salt {
    /// From the kernel; `None` if that has no random numbers to give.
    #[must_use]
    pub fn random() -> Option<Self> {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).ok().map(|()| Self(salt))
    }
}

/// A working key, with the salt and the upper bits of the count that it is for.
struct WorkingKey(([u8; SALT_BYTES], u64), LessSafeKey);

fn expand(key: &[u8]) -> LessSafeKey {
    let Ok(key) = UnboundKey::new(&AES_256_GCM, key) else { unreachable!("it has 32 bytes") };
    LessSafeKey::new(key)
}

/// Encrypts the blocks that one engine writes, and decrypts those of all.
pub struct Cipher {
    key: VolumeKey,
    volume: VolumeId,
    salt: Salt,
    /// Of the block encrypted last. The first has 1, so that no stamp is that of a hole.
    count: u64,
    working: Box<[Option<WorkingKey>; WORKING_KEYS_MAX]>,
    /// The working key that gives way next.
    oldest: usize,
}

impl Cipher {
    /// That of a new engine.
    #[must_use]
    pub fn new(key: VolumeKey, volume: VolumeId, salt: Salt) -> Self {
        let salt = if active(Mutant::SaltRepeated) { Salt([1; SALT_BYTES]) } else { salt };
        let volume = key.owner.unwrap_or(volume);
        Self { key, volume, salt, count: 0, working: Box::default(), oldest: 0 }
    }

    /// Encrypts the next version of `block` in place.
    pub fn encrypt(&mut self, block: BlockNo, data: &mut [u8]) -> BlockAuth {
        self.count += 1;
        let mut stamp = BlockAuth::HOLE;
        stamp.0[..SALT_BYTES].copy_from_slice(&self.salt.0);
        stamp.0[SALT_BYTES..VERSION_BYTES].copy_from_slice(&self.count.to_le_bytes());
        let (key, nonce) = self.key_and_nonce(&stamp);
        let place = Aad::from(block.get().to_le_bytes());
        let Ok(tag) = key.seal_in_place_separate_tag(nonce, place, data) else {
            unreachable!("a block is not too long")
        };
        stamp.0[VERSION_BYTES..].copy_from_slice(tag.as_ref());
        stamp
    }

    /// Decrypts in place. `false`, and nothing of use in `data`, unless an engine of this volume has
    /// written just this, as that version of `block`.
    #[must_use]
    pub fn decrypt(&mut self, block: BlockNo, stamp: &BlockAuth, data: &mut [u8]) -> bool {
        let (key, nonce) = self.key_and_nonce(stamp);
        let place = Aad::from(block.get().to_le_bytes());
        key.open_in_place_separate_tag(nonce, place, &stamp.0[VERSION_BYTES..], data).is_ok()
    }

    /// A number that only this engine knows.
    pub(crate) fn secret(&self, nth: u8) -> u64 {
        let secret = self.key.derive(&[b"holdfast ledger 1", &self.salt.0, &[nth]]);
        u64::from_le_bytes(part(secret.as_ref(), 0))
    }

    fn key_and_nonce(&mut self, stamp: &BlockAuth) -> (&LessSafeKey, Nonce) {
        let count = part(&stamp.0, SALT_BYTES);
        let name = (part(&stamp.0, 0), u64::from_le_bytes(count) >> COUNT_BITS);
        let kept =
            self.working.iter().position(|key| key.as_ref().is_some_and(|key| key.0 == name));
        let at = kept.unwrap_or(self.oldest);
        if kept.is_none() {
            self.working[at] = None;
            self.oldest = (at + 1) % WORKING_KEYS_MAX;
        }
        let working = self.working[at].get_or_insert_with(|| {
            let (volume, upper) = (self.volume.to_bytes(), name.1.to_le_bytes());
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
