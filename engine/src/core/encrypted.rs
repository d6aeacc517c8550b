//! The engine's handling of encrypted volumes (ADR 0034).
//!
//! Each encrypted block has authentication metadata (a `BlockAuth`) that includes its version. The
//! engine encrypts blocks as it sequences them (`write`). It accepts a block from a member only if
//! it has the current version and decrypts (`read`). A cache (`version_cache`) holds the current
//! versions, learned from the engine's own writes or by polling a quorum (`poll`). Without the key,
//! the engine can still repair blocks (`locked`).

mod locked;
mod poll;
mod read;
mod version_cache;
mod write;

pub(super) use poll::VersionPoller;
pub(super) use read::ExpectedVersions;

use crate::cipher::{Cipher, Encryption, Salt};
use holdfast_io::{Buf, BufMut, BufPool};
use holdfast_replica::MemoryClaim;
use holdfast_types::{DISCARD_SLOTS_MAX, StripeId};
use holdfast_wire::ENCRYPTED_DISCARD_SLOTS_MAX;
use poll::VersionPolls;
use version_cache::VersionCache;

/// The engine's state for its [`Encryption`] mode.
pub(super) enum EncryptionState {
    Plain,
    Keyed(Box<Keyed>),
    Locked,
}

/// The state of an engine that has the volume's key.
pub(super) struct Keyed {
    cipher: Cipher,
    version_cache: VersionCache,
    polls: VersionPolls,
}

impl EncryptionState {
    pub(super) fn new(encryption: Encryption, stripe: StripeId, salt: Salt) -> Self {
        match encryption {
            Encryption::Plain => Self::Plain,
            Encryption::Locked => Self::Locked,
            Encryption::Key(key) => {
                let cipher = Cipher::new(key, stripe, salt);
                let cache = VersionCache::new(std::array::from_fn(|nth| cipher.secret(nth as u8)));
                Self::Keyed(Box::new(Keyed {
                    cipher,
                    version_cache: cache,
                    polls: VersionPolls::default(),
                }))
            }
        }
    }

    pub(super) fn share_memory(&mut self, claim: MemoryClaim) {
        if let Self::Keyed(keyed) = self {
            keyed.version_cache.memory = claim;
        }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        !matches!(self, Self::Plain)
    }

    pub(super) fn is_locked(&self) -> bool {
        matches!(self, Self::Locked)
    }

    /// Returns the maximum number of slots in one discard record.
    pub(super) fn discard_slots(&self) -> u64 {
        if self.is_encrypted() { ENCRYPTED_DISCARD_SLOTS_MAX } else { DISCARD_SLOTS_MAX }
    }
}

/// Modifies `buf` in place, or replaces it with a modified copy if it is shared.
fn change<T>(pool: &BufPool, buf: &mut Buf, how: impl FnOnce(&mut [u8]) -> T) -> T {
    let (address, len) = (buf.as_ptr().addr(), buf.len());
    let (at, mut whole): (usize, BufMut) =
        match std::mem::replace(buf, Buf::zeroes(0)).try_into_mut() {
            Ok(whole) => (address - whole.as_ptr().addr(), whole),
            Err(shared) => {
                let mut copy = pool.alloc(len);
                copy[..len].copy_from_slice(&shared);
                (0, copy)
            }
        };
    let result = how(&mut whole[at..at + len]);
    *buf = whole.freeze().slice(at..at + len);
    result
}
