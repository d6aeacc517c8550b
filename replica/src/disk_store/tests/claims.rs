//! Tests that a disk can keep what the balance of a claim offers.

use super::rig::{MIB, TestStore, options};
use crate::ClaimPurpose;
use holdfast_types::VolumeId;

/// Whether a new disk with `free_bytes` to grow into withholds a claim of `beyond_bytes` more than it
/// is sure of.
fn withholds(seed: u64, free_bytes: u64, beyond_bytes: u64) -> bool {
    let mut rig = TestStore::with(seed, 64 * MIB + free_bytes, options());
    let claim = |bytes| [(VolumeId::from_u128(1).first_stripe(), bytes)];
    let balance = |rig: &mut TestStore, bytes| {
        let free_bytes = holdfast_io::Disk::available(&mut rig.disk).unwrap();
        rig.disk_store.claim_balance(ClaimPurpose::Size, &claim(bytes), free_bytes, 0)
    };
    let probe = balance(&mut rig, 1 << 40);
    let sure = (1 << 40) + probe.growth_bytes - probe.lacking_bytes - probe.overhead_bytes;
    rig.disk_store.claim_space(ClaimPurpose::Size, &claim(sure + beyond_bytes));
    (0..2000).for_each(|_| rig.turn());
    rig.disk_store.tick(rig.disk_store.clock.now_ms() + 250);
    balance(&mut rig, sure + beyond_bytes).is_withheld
}

#[test]
fn the_overhead_of_growth_is_an_upper_bound_that_is_nearly_exact() {
    for seed in 1..=12 {
        let free_bytes = (100 + seed * seed * 9) * MIB + seed * (320 << 10);
        assert!(withholds(seed, free_bytes, 0), "{free_bytes} free bytes");
        assert!(!withholds(seed, free_bytes, 8 * MIB), "{free_bytes} free bytes");
    }
}
