//! An encrypted volume's key, and every block that its engines have encrypted.

use crate::invariants::{Invariant::I12OnlyCiphertext, Violation};
use crate::rng::SimRng;
use holdfast_engine::{
    Encryption, VolumeKey,
    cipher::{Cipher, Salt, VERSION_BYTES},
};
use holdfast_types::{BLOCK_BYTES, BlockNo, StripeId};
use holdfast_wire::{BlockAuth, Record, RecordOp};
use std::collections::BTreeMap;

/// The key of an encrypted volume, and a record of every block encrypted with it.
pub struct EncryptionModel {
    key: VolumeKey,
    cipher: Cipher,
    salts: SimRng,
    auth_by_version: BTreeMap<[u8; VERSION_BYTES], BlockAuth>,
    /// The encrypted blocks, by the checksum of their ciphertext.
    blocks: BTreeMap<u32, (BlockNo, BlockAuth)>,
}

impl EncryptionModel {
    /// Returns the model of an empty volume with a random key.
    #[must_use]
    pub fn new(stripe: StripeId, mut rng: SimRng) -> Self {
        let key =
            VolumeKey::new(&std::array::from_fn(|_| rng.bits() as u8)).owned_by(stripe.volume());
        let cipher = Cipher::new(key.clone(), stripe, Salt([0; 12]));
        Self { key, cipher, salts: rng, auth_by_version: BTreeMap::new(), blocks: BTreeMap::new() }
    }

    /// Returns the model of a clone, which has the same key and inherits the blocks.
    #[must_use]
    pub fn for_clone(&self, clone: StripeId, salts: SimRng) -> Self {
        Self {
            key: self.key.clone(),
            cipher: Cipher::new(self.key.clone(), clone, Salt([0; 12])),
            salts,
            auth_by_version: self.auth_by_version.clone(),
            blocks: self.blocks.clone(),
        }
    }

    /// Returns the key and a fresh salt for a new engine.
    pub fn for_engine(&mut self) -> (Encryption, Salt) {
        (Encryption::Key(self.key.clone()), Salt(std::array::from_fn(|_| self.salts.bits() as u8)))
    }

    /// Registers a record that an engine sends, and returns its plaintext.
    ///
    /// # Errors
    /// A block does not decrypt, or has the nonce of another.
    pub fn sent(&mut self, record: &Record) -> Result<Vec<u8>, Violation> {
        let RecordOp::Write { range, data, crcs } = &record.op else { return Ok(Vec::new()) };
        let violation = |what| Violation { invariant: I12OnlyCiphertext, what };
        let mut plain = data.to_vec();
        for (nth, data) in plain.chunks_exact_mut(BLOCK_BYTES).enumerate() {
            let block = BlockNo::new(range.start.get() + nth as u64);
            let block_auth = crcs
                .auth()
                .get(nth)
                .filter(|block_auth| self.cipher.decrypt(block, block_auth, data));
            let block_auth = block_auth
                .ok_or_else(|| violation(format!("the sent block {block} does not decrypt")))?;
            if self
                .auth_by_version
                .entry(std::array::from_fn(|i| block_auth.0[i]))
                .or_insert(*block_auth)
                != block_auth
            {
                return Err(violation(format!("block {block} reuses a nonce")));
            }
            self.blocks.insert(crcs[nth], (block, *block_auth));
        }
        Ok(plain)
    }

    /// The block whose ciphertext has this checksum, and its digest.
    #[must_use]
    pub fn named_by(&self, crc: u32) -> Option<(BlockNo, u32)> {
        self.blocks.get(&crc).map(|(block, block_auth)| (*block, block_auth.digest(crc)))
    }
}
