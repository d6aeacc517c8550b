//! Hash maps for internal ids and numbers. The hot path makes about a dozen lookups per write, and
//! the standard library's keyed hash costs more than the rest of a lookup. One multiplication by a
//! large odd constant and a fold distribute such keys well enough. At worst, a client that chooses
//! colliding block numbers slows down its own volume.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
};

/// A map whose keys are ids or numbers. Create it with `default()`.
pub type IdMap<K, V> = HashMap<K, V, BuildHasherDefault<IdHasher>>;

/// A fast, unkeyed hasher for internal ids and numbers. Do not use it for keys that an attacker
/// could choose to collide.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|word| self.write_u64(u64::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    #[inline]
    fn write_u16(&mut self, n: u16) {
        self.write_u64(n.into());
    }

    #[inline]
    fn write_u32(&mut self, n: u32) {
        self.write_u64(n.into());
    }

    #[inline]
    fn write_u64(&mut self, n: u64) {
        let wide = u128::from(self.0 ^ n).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        self.0 = (wide as u64) ^ ((wide >> 64) as u64);
    }

    #[inline]
    fn write_u128(&mut self, n: u128) {
        self.write_u64(n as u64);
        self.write_u64((n >> 64) as u64);
    }

    #[inline]
    fn write_usize(&mut self, n: usize) {
        self.write_u64(n as u64);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::VolumeId;
    use std::collections::HashSet;
    use std::hash::{BuildHasher as _, Hash};

    fn hash(key: impl Hash) -> u64 {
        BuildHasherDefault::<IdHasher>::default().hash_one(key)
    }

    /// Counts the distinct buckets and tags. The map takes the bucket index from the low bits of a
    /// hash, and a tag from the highest seven.
    fn spread(hashes: impl Iterator<Item = u64> + Clone) -> (usize, usize) {
        let low: HashSet<u64> = hashes.clone().map(|hash| hash & 0xfff).collect();
        let high: HashSet<u64> = hashes.map(|hash| hash >> 57).collect();
        (low.len(), high.len())
    }

    #[test]
    fn consecutive_ids_spread_over_the_buckets() {
        let keys = 0..4096_u64;
        for (low, high) in [
            spread(keys.clone().map(hash)),
            spread(keys.clone().map(|n| hash((3_u32, n)))),
            spread(keys.map(|n| hash(VolumeId::from_u128(u128::from(n))))),
        ] {
            assert!(low > 2000 && high == 128, "{low}, {high}");
        }
    }

    #[test]
    fn every_byte_of_a_key_affects_the_hash() {
        let keys: HashSet<u64> = (0..16).map(|byte| hash(1_u128 << (8 * byte))).collect();
        assert_eq!(keys.len(), 16);
        assert_ne!(hash("12345678a"), hash("12345678b"));
    }
}
