//! I12: of an encrypted volume only ciphertext reaches a replica, and no nonce is used twice.

use super::{Invariant::I12OnlyCiphertext, Violation, ensure};
use crate::model::{BLOCK_SECTORS, SECTOR_BYTES, WriteId};
use holdfast_io::Buf;

/// No sector of what goes to a disk or a replica is one that a client wrote.
pub fn check_hidden<'a>(
    place: &str,
    data: impl IntoIterator<Item = &'a Buf>,
) -> Result<(), Violation> {
    for sector in data.into_iter().flat_map(|buf| buf.chunks_exact(SECTOR_BYTES)) {
        let (id, block) = WriteId::named_in(sector);
        let is_clear = id != WriteId::ZEROES
            && (0..BLOCK_SECTORS).any(|nth| id.matches_sector(block, nth, sector));
        ensure(I12OnlyCiphertext, !is_clear, || {
            format!("write {} to block {block} is on {place} in the clear", id.0)
        })?;
    }
    Ok(())
}

/// What [`crate::model::EncryptionModel::sent`] found.
pub fn check_sent<T>(sent: Result<T, String>) -> Result<T, Violation> {
    sent.map_err(|what| Violation { invariant: I12OnlyCiphertext, what })
}
