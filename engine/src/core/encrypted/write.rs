//! Encrypts blocks in their receive buffers, just before their checksums are computed.

use super::{EncryptionState, change};
use crate::core::{
    Requests,
    ops::{OpId, Write, WriteBody},
    split,
};
use holdfast_io::{Buf, BufPool};
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange,
    mutant::{Mutant, active},
};
use holdfast_wire::{BlockAuth, BlockAuths, Record, RecordOp, snapshot::SnapshotOp};

impl EncryptionState {
    /// Returns the ciphertext and authentication metadata of a write's next record, whose plaintext
    /// is `data`.
    pub(in crate::core) fn encrypt(
        &mut self,
        pool: &BufPool,
        write: &mut Write,
        range: BlockRange,
        mut data: Buf,
    ) -> (Buf, BlockAuths) {
        let Self::Keyed(keyed) = self else {
            assert!(self.is_locked() && write.is_repair(), "without a key, only repairs may write");
            return (data, write.auth_metadata.clone());
        };
        let encrypt = |bytes: &mut [u8]| -> BlockAuths {
            let blocks = (range.start.get()..).zip(bytes.chunks_exact_mut(BLOCK_BYTES));
            blocks.map(|(block, data)| keyed.cipher.encrypt(BlockNo::new(block), data)).collect()
        };
        let WriteBody::Data(pieces) = &mut write.body else {
            let clear = active(Mutant::EdgeInClear).then(|| data.clone());
            let auths = change(pool, &mut data, encrypt);
            return (clear.unwrap_or(data), auths);
        };
        // One buffer becomes up to three records. Encrypt all of it for the first record, while the
        // buffer is not yet shared.
        drop(data);
        let (piece, at) = split::locate_block(write.range.start, range.start);
        if at == 0 {
            write.auth_metadata = change(pool, &mut pieces[piece], encrypt);
        }
        let auths = match &write.auth_metadata[at / BLOCK_BYTES..][..range.count as usize] {
            all if all.len() == write.auth_metadata.len() => {
                std::mem::take(&mut write.auth_metadata)
            }
            some => some.iter().copied().collect(),
        };
        (pieces[piece].slice(at..at + range.bytes() as usize), auths)
    }

    /// Decrypts the data of a record that this engine has sequenced, in place. Returns `false` if
    /// that fails, which only a fault of this process can cause.
    pub(in crate::core) fn decrypt_own(
        &mut self,
        range: BlockRange,
        auths: &[BlockAuth],
        data: &mut [u8],
    ) -> bool {
        let Self::Keyed(keyed) = self else { return true };
        let mut blocks = (range.start.get()..).zip(data.chunks_exact_mut(BLOCK_BYTES)).zip(auths);
        auths.len() as u64 == range.count
            && blocks.all(|((block, data), block_auth)| {
                keyed.cipher.decrypt(BlockNo::new(block), block_auth, data)
            })
    }

    /// Updates the version cache for newly committed records.
    pub(in crate::core) fn committed<'a>(&mut self, records: impl Iterator<Item = &'a Record>) {
        let Self::Keyed(keyed) = self else { return };
        for record in records {
            if let RecordOp::Snapshot(SnapshotOp::Revert { .. }) = record.op {
                // A revert invalidates all cached versions. Cancel the polls too, because the poll
                // of an aborted read could still cache old versions.
                keyed.polls.cancel_all();
                keyed.version_cache.clear();
            }
            keyed.version_cache.note(record);
        }
    }
}

impl Requests {
    /// Turns a repair that has found a hole into a discard, because reading a hole does not verify
    /// the key. Returns whether it did.
    pub(super) fn repair_hole(&mut self, id: OpId, found: &[BlockAuth]) -> bool {
        let write =
            self.ops.write_mut(id).filter(|write| write.is_repair() && found == [BlockAuth::HOLE]);
        let Some(write) = write else { return false };
        write.body = WriteBody::Discard;
        self.make_ready(id);
        true
    }
}
