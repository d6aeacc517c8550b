//! I12: replicas of an encrypted volume receive only ciphertext, and no nonce is reused.

use super::{Invariant::I12OnlyCiphertext, Violation, ensure};
use crate::model::{BLOCK_SECTORS, SECTOR_BYTES, WriteId};
use holdfast_io::Buf;

/// Checks that data for a disk or a replica contains no sector of a client's plaintext.
pub fn check_encrypted<'a>(
    medium: &str,
    data: impl IntoIterator<Item = &'a Buf>,
) -> Result<(), Violation> {
    for sector in data.into_iter().flat_map(|buf| buf.chunks_exact(SECTOR_BYTES)) {
        let (id, block) = WriteId::named_in(sector);
        let is_clear = id != WriteId::ZEROES
            && (0..BLOCK_SECTORS).any(|nth| id.matches_sector(block, nth, sector));
        ensure(I12OnlyCiphertext, !is_clear, || {
            format!("write {} to block {block} is on {medium} in the clear", id.0)
        })?;
    }
    Ok(())
}
