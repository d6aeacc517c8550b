//! Repairs blocks of an encrypted volume without the key, by rewriting the ciphertext and its
//! authentication metadata unchanged.
//!
//! Without the key, a forged copy cannot be told from a good one. The repair therefore reads every
//! member, and all copies that pass their checksum must be identical.

use crate::core::{
    MemberId, ReadHandler,
    ops::{OpId, OpPart, WriteBody},
};
use holdfast_block::BlockError;
use holdfast_replica::ReadSegments;
use holdfast_types::mutant::{Mutant, active};

impl ReadHandler<'_> {
    /// Keeps the first copy, compares others with it, and asks the next member.
    pub(super) fn compare_copy(&mut self, member: MemberId, id: OpId, read: &ReadSegments) {
        let Some(write) = self.requests.ops.write_mut(id) else { return };
        let (WriteBody::Filling(kept), [copy], [_]) = (&mut write.body, &read[..], &read.auth[..])
        else {
            return self.responder().finish(id, Err(BlockError::Io));
        };
        if write.auth_metadata.is_empty() {
            kept[0].copy_from_slice(copy);
            write.auth_metadata = read.auth.clone();
        }
        if write.auth_metadata == read.auth && kept[0][..] == copy[..]
            || active(Mutant::LockedMendsFromOne)
        {
            return self.try_another(member, id, OpPart::Head, None);
        }
        let block = write.range.start;
        self.forged(None, block);
        self.responder().finish(id, Err(BlockError::Io));
    }

    /// Finishes the repair after every member has been read. It fails if there was no good copy.
    pub(in crate::core) fn write_copy(&mut self, id: OpId) {
        let Some(auths) = self.requests.ops.write(id).map(|write| write.auth_metadata.clone())
        else {
            return;
        };
        if auths.is_empty() {
            self.responder().finish(id, Err(BlockError::Io));
        } else if !self.requests.repair_hole(id, &auths) {
            self.requests.make_ready(id);
        }
    }
}
