//! Block checksums. The engine computes the CRC-32 (IEEE) of each 4 KiB block once, when the data
//! enters it. A map stores the checksum mixed with the block's address, so that a misdirected read
//! fails verification.

use crate::{BLOCK_BYTES, BlockNo, StripeId};

/// CRC-32 of one block of payload.
///
/// # Panics
/// If `block` is not exactly [`BLOCK_BYTES`] long.
#[must_use]
pub fn block_crc(block: &[u8]) -> u32 {
    assert_eq!(block.len(), BLOCK_BYTES, "a checksum covers one whole block");
    crc32fast::hash(block)
}

/// Binds `crc` to the block's volume and address. Map records store checksums in this form.
#[must_use]
pub fn bound_crc(crc: u32, stripe: StripeId, block: BlockNo) -> u32 {
    crc ^ address_crc(stripe, block)
}

/// Recovers the payload checksum from the result of [`bound_crc`].
#[must_use]
pub fn unbind_crc(bound: u32, stripe: StripeId, block: BlockNo) -> u32 {
    bound ^ address_crc(stripe, block)
}

fn address_crc(stripe: StripeId, block: BlockNo) -> u32 {
    let mut address = [0u8; 24];
    address[..16].copy_from_slice(&stripe.to_bytes());
    address[16..].copy_from_slice(&block.get().to_le_bytes());
    crc32fast::hash(&address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_checksum_differs_by_volume_and_by_block() {
        let crc = block_crc(&[7; BLOCK_BYTES]);
        let stripe = StripeId::from_u128(1);
        let here = bound_crc(crc, stripe, BlockNo::new(5));
        assert_ne!(here, bound_crc(crc, stripe, BlockNo::new(6)));
        assert_ne!(here, bound_crc(crc, StripeId::from_u128(2), BlockNo::new(5)));
        assert_eq!(unbind_crc(here, stripe, BlockNo::new(5)), crc);
    }
}
