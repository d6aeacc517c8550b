//! Recovery of a store that is newer than the start of its WAL. Between the batches of an apply
//! pass, the WAL still has records that have since been truncated, deleted or applied.

use super::rig::{MIB, TestStore, Writer, options};
use crate::disk_store::{
    DiskStoreOptions, Tag,
    state::{apply_phase::ApplyPhase, record::LogOp},
};
use holdfast_types::{Epoch, Lsn, StripeId};

const GONE: StripeId = StripeId::from_u128(1);
const WIDE: StripeId = StripeId::from_u128(2);
const NEXT: StripeId = StripeId::from_u128(3);

/// Blocks that one map leaf covers.
const LEAF_BLOCKS: u64 = 46 * 16;

fn fresh_slots(rig: &TestStore, stripe: StripeId) -> Vec<u64> {
    let replica_no = rig.disk_store.replicas.number(stripe).unwrap();
    let records = rig.disk_store.replicas.get(replica_no).unwrap().log.records();
    let slots = records.filter_map(|(_, record)| match &record.op {
        LogOp::Fresh { slots, .. } => Some(slots.to_vec()),
        _ => None,
    });
    slots.flatten().collect()
}

/// The first batch of a pass applies a volume's fresh slot, and the second frees it because the
/// volume is deleted. Another volume reuses the slot before the start of the WAL has moved.
#[test]
fn a_reused_slot_of_a_deleted_volume_survives_recovery() {
    // With such a small cache, an apply pass needs many batches.
    let options =
        DiskStoreOptions { map_cache_bytes: 4096, unapplied_bytes_max: 16 * MIB, ..options() };
    let mut rig = TestStore::with_log(3, 64 * MIB, 16, options);
    let mut gone = Writer::create(&mut rig, GONE, 1 << 20);
    let mut wide = Writer::create(&mut rig, WIDE, 1 << 20);
    let mut next = Writer::create(&mut rig, NEXT, 1 << 20);
    // The volume frees more slots than the next batch allocates.
    for i in 0..12 {
        gone.commit_write(&mut rig, i * 64, 64, 100);
    }
    let slots = fresh_slots(&rig, GONE);
    assert_eq!(slots.len(), 48);
    for i in 0..200 {
        wide.write(&mut rig, i * LEAF_BLOCKS, 1, i);
    }
    wide.commit_all(&mut rig);
    rig.disk_store.drain();
    while rig.disk_store.apply_pass.phase() != ApplyPhase::Checkpoint {
        rig.turn();
    }
    rig.disk_store.delete_volume(Tag(9), GONE);
    let mut written = 0;
    while fresh_slots(&rig, NEXT).iter().all(|slot| !slots.contains(slot)) {
        rig.turn();
        assert_ne!(
            rig.disk_store.apply_pass.phase(),
            ApplyPhase::Idle,
            "the apply pass has more batches"
        );
        // Keep one write in flight, so that writes do not outpace the disk.
        if rig.disk_store.journal.fresh.is_empty() {
            next.write(&mut rig, written * 16, 16, 1000 * written);
            written += 1;
        }
    }
    rig.acked(NEXT, next.last);
    assert_ne!(
        rig.disk_store.apply_pass.phase(),
        ApplyPhase::Idle,
        "the start of the log has not moved"
    );
    rig.crash();
    let next = Writer::serve(&mut rig, NEXT, 2);
    let last = 1000 * (written - 1);
    assert_eq!(next.read(&mut rig, (written - 1) * 16, 2), [last, last + 1]);
}

/// A batch has applied records of epoch 2, but the WAL still starts before the truncated tail of
/// epoch 1. The entry that truncated that tail is damaged.
#[test]
fn a_tail_whose_truncation_is_lost_does_not_come_back() {
    let mut rig =
        TestStore::with(3, 64 * MIB, DiskStoreOptions { map_cache_bytes: 4096, ..options() });
    let mut writer = Writer::create(&mut rig, WIDE, 1 << 20);
    for i in 0..60 {
        writer.write(&mut rig, i * LEAF_BLOCKS, 1, i);
    }
    rig.acked(WIDE, 60);
    let mut writer = Writer::attach(&mut rig, WIDE, 2);
    let truncation = rig.disk_store.journal.wal.cut().position.get().to_le_bytes();
    rig.truncate(WIDE, 2, 0).unwrap();
    rig.acks.clear();
    (writer.last, writer.last_epoch) = (0, 0);
    for i in 0..30 {
        writer.write(&mut rig, i * LEAF_BLOCKS, 1, 1000 + i);
    }
    writer.commit_all(&mut rig);
    rig.disk_store.drain();
    while rig.disk_store.volumes()[0].applied_lsn == Lsn::ZERO
        || rig.disk_store.apply_pass.phase() == ApplyPhase::Checkpoint
    {
        rig.turn();
    }
    assert!(
        rig.disk_store.volumes()[0].applied_lsn < Lsn::new(30),
        "the apply pass has more batches"
    );
    rig.disk.power_cut();
    // A frame's position is at offset 32 of its header.
    let hits =
        rig.disk.damage("wal", |page| page[..8] == *b"HFwalfrm" && page[32..40] == truncation);
    assert_eq!(hits, 1);
    rig.reopen_suspect();
    rig.floor(WIDE, 2);
    let promise = rig.fence(WIDE, 3).unwrap();
    assert_eq!(promise.last_epoch, Epoch::new(2), "the log ends at the store's applied record");
    assert_eq!(promise.last_lsn, promise.applied_lsn);
}
