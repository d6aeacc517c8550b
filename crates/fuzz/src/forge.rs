//! Recomputes the checksums of corrupted structures so that they pass validation. This module
//! follows the format documentation and shares no code with the parsers under test.

pub mod frames;
pub mod log;
pub mod store;

/// Computes the CRC-32 of `bytes`, treating the four bytes at offset `at` as zero.
#[must_use]
pub fn crc_without(bytes: &[u8], at: usize) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&bytes[..at]);
    crc.update(&[0; 4]);
    crc.update(&bytes[at + 4..]);
    crc.finalize()
}
