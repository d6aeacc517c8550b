//! Sectors whose contents name the operation that wrote them.
//!
//! A sector that operation `op` writes at sector `s` under `seed` is a header (magic, op, s),
//! followed by numbers generated from (seed, op, s). Each sector therefore identifies its write,
//! and a torn, misplaced or foreign sector can be distinguished from a stale one.

use super::SECTOR_BYTES;

const MAGIC: u64 = 0x9d1f_6a2c_83e4_b057;
const WORDS: usize = SECTOR_BYTES / 8;
const HEADER_WORDS: usize = 3;

/// The classification of a sector's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SectorContent {
    /// All zero.
    Zero,
    /// Exactly what operation `.0` wrote here.
    Written(u64),
    /// What operation `op` wrote at another sector.
    Misplaced {
        /// The number of the operation that wrote the data.
        op: u64,
        /// The sector for which the data was meant.
        sector: u64,
    },
    /// The header is that of operation `.0`, but the rest differs.
    Torn(u64),
    /// Data of another seed, or data that this client did not write.
    Foreign,
}

/// The splitmix64 finaliser. It only has to make all sectors differ.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

fn start(seed: u64, op: u64, sector: u64) -> u64 {
    mix(seed ^ mix(op ^ mix(sector)))
}

fn body_word(start: u64, index: usize) -> u64 {
    // The golden ratio increment is odd, so it visits every 64-bit number.
    mix(start.wrapping_add((index as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)))
}

/// Fills `data`, whole sectors from `first_sector` on, as operation `op` writes it.
pub fn fill(seed: u64, op: u64, first_sector: u64, data: &mut [u8]) {
    assert!(data.len().is_multiple_of(SECTOR_BYTES), "whole sectors");
    for (sector, bytes) in (first_sector..).zip(data.chunks_exact_mut(SECTOR_BYTES)) {
        let start = start(seed, op, sector);
        for (index, word) in bytes.as_chunks_mut::<8>().0.iter_mut().enumerate() {
            let value = match index {
                0 => MAGIC ^ seed,
                1 => op,
                2 => sector,
                index => body_word(start, index),
            };
            word.copy_from_slice(&value.to_le_bytes());
        }
    }
}

/// Classifies the `bytes` that were read from `sector`.
#[must_use]
pub fn identify(seed: u64, sector: u64, bytes: &[u8]) -> SectorContent {
    assert_eq!(bytes.len(), SECTOR_BYTES, "one sector");
    let mut words = [0; WORDS];
    for (word, bytes) in words.iter_mut().zip(bytes.chunks_exact(8)) {
        let mut value = [0; 8];
        value.copy_from_slice(bytes);
        *word = u64::from_le_bytes(value);
    }
    if words.iter().all(|word| *word == 0) {
        return SectorContent::Zero;
    }
    let [magic, op, at, ..] = words;
    if magic != MAGIC ^ seed {
        return SectorContent::Foreign;
    }
    let start = start(seed, op, at);
    let body = (HEADER_WORDS..).zip(&words[HEADER_WORDS..]);
    if !body.into_iter().all(|(index, word)| *word == body_word(start, index)) {
        return SectorContent::Torn(op);
    }
    if at == sector {
        SectorContent::Written(op)
    } else {
        SectorContent::Misplaced { op, sector: at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sector_contents_are_classified() {
        let mut data = vec![0; 3 * SECTOR_BYTES];
        assert_eq!(identify(1, 0, &data[..SECTOR_BYTES]), SectorContent::Zero);
        fill(1, 77, 10, &mut data);
        let second = &data[SECTOR_BYTES..2 * SECTOR_BYTES];
        assert_eq!(identify(1, 11, second), SectorContent::Written(77));
        assert_eq!(identify(1, 12, second), SectorContent::Misplaced { op: 77, sector: 11 });
        assert_eq!(identify(2, 11, second), SectorContent::Foreign);
        let mut torn = second.to_vec();
        torn[300..].fill(0);
        assert_eq!(identify(1, 11, &torn), SectorContent::Torn(77));
        let mut flipped = second.to_vec();
        flipped[511] ^= 1;
        assert_eq!(identify(1, 11, &flipped), SectorContent::Torn(77));
    }
}
