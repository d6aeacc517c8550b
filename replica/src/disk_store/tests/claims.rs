//! Tests that a disk can keep what the balance of a claim offers.

use super::{
    disk::{Rng, TestDisk},
    rig::{MIB, TestStore, options},
};
use crate::{ClaimBalance, ClaimPurpose, DiskStore, FormatOptions, store::DriveShares};
use holdfast_io::signature::WipeConsent;
use holdfast_types::{DriveId, SLOT_BYTES, StripeId, VolumeId};
use std::sync::Arc;

/// No disk can meet a claim of this size.
const PROBE_BYTES: u64 = 1 << 40;

fn claim(bytes: u64) -> [(StripeId, u64); 1] {
    [(VolumeId::from_u128(1).first_stripe(), bytes)]
}

fn balance(rig: &mut TestStore, bytes: u64) -> ClaimBalance {
    let free_bytes = holdfast_io::Disk::available(&mut rig.disk).unwrap();
    rig.disk_store.claim_balance(ClaimPurpose::Size, &claim(bytes), free_bytes, 0)
}

fn tick(rig: &mut TestStore, ms: u64) {
    rig.disk_store.tick(rig.disk_store.clock.now_ms() + ms);
}

/// Whether a new disk with `free_bytes` to grow into withholds a claim of `beyond_bytes` more than it
/// is sure of.
fn withholds(seed: u64, free_bytes: u64, beyond_bytes: u64) -> bool {
    let mut rig = TestStore::with(seed, 64 * MIB + free_bytes, options());
    let probe = balance(&mut rig, PROBE_BYTES);
    let sure = PROBE_BYTES + probe.growth_bytes - probe.lacking_bytes - probe.overhead_bytes;
    rig.disk_store.claim_space(ClaimPurpose::Size, &claim(sure + beyond_bytes));
    (0..2000).for_each(|_| rig.turn());
    tick(&mut rig, 250);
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

/// The parts of a new directory that may take `capacity_bytes` together.
fn divided(count: usize, capacity_bytes: u64) -> Vec<TestStore> {
    let shares = Arc::new(DriveShares::new(count, capacity_bytes / SLOT_BYTES as u64, None));
    let drive = DriveId::from_u128(7 << 64).divided_into(count as u8);
    let open = |part| {
        let mut disk = TestDisk::directory(2 * capacity_bytes);
        let format = FormatOptions { segment_bytes: MIB as u32, segments: 4, capacity_bytes: None };
        DiskStore::format_over(&mut disk, part, &format, &WipeConsent::default()).unwrap();
        let mut rig = TestStore::open(disk, None, options());
        rig.disk_store.join_drive(shares.clone());
        rig
    };
    let mut parts = Vec::from_iter(drive.parts().map(open));
    parts.iter_mut().for_each(|rig| tick(rig, 0));
    parts
}

/// A part that runs ahead takes more than it needs, and the others must notice that it returns the rest.
/// Less time passes than the slow timer needs to retry growth.
#[test]
fn the_parts_of_a_directory_keep_their_largest_claim_however_their_turns_interleave() {
    for seed in 1..=48 {
        let (mut rng, count) = (Rng(seed), 2 + seed % 3);
        let mut parts = divided(count as usize, (1024 + rng.below(3072)) * MIB);
        let probes = Vec::from_iter(parts.iter_mut().map(|it| balance(it, PROBE_BYTES)));
        let costs: u64 = probes.iter().map(|it| it.lacking_bytes + it.overhead_bytes).sum();
        let kept_ahead = (count - 1) * probes[0].ahead_bytes;
        let each = (count * PROBE_BYTES + probes[0].growth_bytes - costs - kept_ahead) / count;
        for rig in &mut parts {
            rig.disk_store.claim_space(ClaimPurpose::Size, &claim(each));
        }
        for _ in 0..20 {
            // A part gets the CPU for a while, and may lose it between two ticks.
            let rig = &mut parts[rng.below(count) as usize];
            for _ in 0..rng.below(4) {
                tick(rig, 50);
                (0..rng.below(300)).for_each(|_| rig.turn());
            }
        }
        for _ in 0..20 {
            for rig in &mut parts {
                (0..300).for_each(|_| rig.turn());
                tick(rig, 50);
            }
        }
        for rig in &mut parts {
            let balance = balance(rig, each);
            assert!(balance.is_withheld, "seed {seed}: {balance:?}");
        }
    }
}
