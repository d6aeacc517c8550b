//! An encrypted volume's key, and every block that its engines have encrypted.

use crate::rng::SimRng;
use holdfast_engine::{
    Encryption, VolumeKey,
    cipher::{Cipher, Salt, VERSION_BYTES},
};
use holdfast_types::{BLOCK_BYTES, BlockNo, VolumeId};
use holdfast_wire::{BlockAuth, Record, RecordOp};
use std::collections::BTreeMap;

/// The key of an encrypted volume, and a record of every block encrypted with it.
pub struct EncryptionModel {
    key: VolumeKey,
    cipher: Cipher,
    salts: SimRng,
    /// By version.
    auth_by_version: BTreeMap<[u8; VERSION_BYTES], BlockAuth>,
    /// By the checksum of the ciphertext.
    blocks: BTreeMap<u32, (BlockNo, BlockAuth)>,
}

impl EncryptionModel {
    /// Of a volume that nothing was written to.
    #[must_use]
    pub fn new(volume: VolumeId, mut rng: SimRng) -> Self {
        let key = VolumeKey::new(&std::array::from_fn(|_| rng.bits() as u8)).owned_by(volume);
        let cipher = Cipher::new(key.clone(), volume, Salt([0; 12]));
        Self { key, cipher, salts: rng, auth_by_version: BTreeMap::new(), blocks: BTreeMap::new() }
    }

    /// Returns the model of a clone, which has the same key and inherits the blocks.
    #[must_use]
    pub fn for_clone(&self, clone: VolumeId, salts: SimRng) -> Self {
        Self {
            key: self.key.clone(),
            cipher: Cipher::new(self.key.clone(), clone, Salt([0; 12])),
            salts,
            auth_by_version: self.auth_by_version.clone(),
            blocks: self.blocks.clone(),
        }
    }

    /// What the next engine is given.
    pub fn for_engine(&mut self) -> (Encryption, Salt) {
        (Encryption::Key(self.key.clone()), Salt(std::array::from_fn(|_| self.salts.bits() as u8)))
    }

    /// An engine sends a record: its plain text.
    ///
    /// # Errors
    /// A block does not decrypt, or has the nonce of another.
    pub fn sent(&mut self, record: &Record) -> Result<Vec<u8>, String> {
        let RecordOp::Write { range, data, crcs } = &record.op else { return Ok(Vec::new()) };
        let mut plain = data.to_vec();
        for (nth, data) in plain.chunks_exact_mut(BLOCK_BYTES).enumerate() {
            let block = BlockNo::new(range.start.get() + nth as u64);
            let stamp =
                crcs.auth().get(nth).filter(|stamp| self.cipher.decrypt(block, stamp, data));
            let stamp =
                stamp.ok_or_else(|| format!("block {block} is sent and does not decrypt"))?;
            if self.auth_by_version.entry(std::array::from_fn(|i| stamp.0[i])).or_insert(*stamp)
                != stamp
            {
                return Err(format!("block {block} is sent under a nonce that was used before"));
            }
            self.blocks.insert(crcs[nth], (block, *stamp));
        }
        Ok(plain)
    }

    /// The block whose ciphertext has this checksum, and its digest.
    #[must_use]
    pub fn named_by(&self, crc: u32) -> Option<(BlockNo, u32)> {
        self.blocks.get(&crc).map(|(block, stamp)| (*block, stamp.digest(crc)))
    }
}
