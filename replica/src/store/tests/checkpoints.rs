//! Tests that checkpoints are atomic and durable under power loss at any point.

use super::{
    super::{page::SLOT_PAGES, slots::SlotState, *},
    disk::{Fail, Rng, TestDisk},
    rig::{CACHE_BYTES, ModelledStore, fsck_clean, volume_state},
};
use holdfast_types::{Epoch, EpochSpan, Lsn, SlotNo, StripeId};

const GIB: u64 = 1 << 30;

#[test]
fn a_thousand_random_checkpoints_leak_nothing() {
    let mut rig = ModelledStore::new(TestDisk::directory(GIB));
    let mut rng = Rng(42);
    let mut next_id = 4;
    for id in 1..4 {
        rig.add(id);
    }
    for round in 0..1000 {
        for _ in 0..rng.below(20) {
            rig.random_change(&mut rng, 3000);
        }
        match rng.below(30) {
            0 if rig.model.volumes.len() > 1 => {
                let at = rng.below(rig.model.volumes.len() as u64) as usize;
                let stripe = *rig.model.volumes.keys().nth(at).unwrap();
                rig.remove(stripe);
            }
            1 if rig.model.volumes.len() < 5 => {
                rig.add(next_id);
                next_id += 1;
            }
            _ => {}
        }
        rig.checkpoint();
        rig.fsck_shallow();
        if round % 100 == 99 {
            rig.fsck();
            assert_eq!(rig.contents(), rig.model);
            let model = rig.model.clone();
            rig = ModelledStore::open(rig.disk.fork(round));
            assert_eq!(rig.contents(), model);
            rig.model = model;
        }
    }
    // After all volumes are removed, the disk holds no data and only its reserve of metadata pages.
    let volumes: Vec<StripeId> = rig.model.volumes.keys().copied().collect();
    for stripe in volumes {
        rig.remove(stripe);
    }
    while rig.store.is_removing() {
        rig.idle();
        rig.checkpoint();
    }
    rig.checkpoint();
    rig.checkpoint();
    let report = rig.fsck();
    assert!(report.volumes.is_empty());
    assert_eq!(report.data_slots, 0);
    assert!(report.meta_slots * SLOT_PAGES <= rig.store.pages_wanted() + SLOT_PAGES, "{report}");
    assert_eq!(rig.store.slots.total(SlotState::Held), 0);
}

/// Checks that, if both superblock copies are valid, the store survives the loss of either one.
fn one_copy_is_enough(disk: &TestDisk) {
    let mut both = disk.fork(9);
    let file = both.open("superblock", OpenMode::ReadOnly).unwrap();
    let (a, b) = image::read_copies(&mut both, &BufPool::new(0), file).unwrap();
    if !matches!(
        (a, b),
        (superblock::SuperblockCopy::Valid(_), superblock::SuperblockCopy::Valid(_))
    ) {
        return;
    }
    for at in [100, 4096 + 100] {
        let mut disk = disk.fork(9);
        disk.flip("superblock", at, 1);
        fsck_clean(&mut disk, true);
    }
}

/// Cuts the power at every operation of one checkpoint and after.
fn cut_everywhere(prepare: impl Fn(&mut ModelledStore), change: impl Fn(&mut ModelledStore)) {
    let mut rig = ModelledStore::new(TestDisk::directory(GIB));
    prepare(&mut rig);
    rig.idle();
    let (base, old) = (rig.disk.fork(0), rig.model.clone());
    let (mut saw_new, mut saw_old) = (0, 0);
    for cut in 0.. {
        for seed in 0..4 {
            let mut rig = ModelledStore::open(base.fork(seed * 1000 + cut));
            rig.model = old.clone();
            change(&mut rig);
            assert_eq!(rig.disk.in_flight(), 0);
            rig.disk.cut_after(cut);
            rig.try_checkpoint();
            let done = rig.events.iter().any(|event| matches!(event, StoreEvent::CheckpointDone));
            let new = rig.model;
            let mut disk = rig.disk;
            disk.power_cut();
            fsck_clean(&mut disk, true);
            one_copy_is_enough(&disk);
            let mut after = ModelledStore::open(disk);
            let found = after.contents();
            assert!(found == old || found == new, "cut {cut}, seed {seed}: neither old nor new");
            if done {
                assert!(found == new, "cut {cut}: a finished checkpoint was lost");
            }
            if found == new {
                saw_new += 1
            } else {
                saw_old += 1
            }
            // The recovered store accepts further changes and checkpoints.
            after.model = found;
            change(&mut after);
            after.checkpoint();
            after.fsck();
            assert_eq!(after.contents(), after.model);
            if done && seed == 3 {
                assert!(
                    saw_new > 0 && saw_old > 0,
                    "the test must see both the old and the new state"
                );
                return;
            }
        }
    }
}

#[test]
fn power_loss_at_any_operation_leaves_the_old_or_the_new_state() {
    cut_everywhere(
        |rig| {
            let stripe = rig.add(1);
            rig.write_every(stripe, 20, 100, 0xffff);
            rig.checkpoint();
        },
        |rig| {
            let stripe = StripeId::from_u128(1);
            rig.write_every(stripe, 61, 30, 0x0ff0);
            for slot in 0..10 {
                rig.discard(stripe, slot * 20);
            }
            if rig.store.volume(StripeId::from_u128(2)).is_none() {
                let second = rig.add(2);
                rig.write(second, 1_000_000, 1);
            }
        },
    );
}

#[test]
fn power_loss_during_a_removal_loses_and_leaks_nothing() {
    cut_everywhere(
        |rig| {
            rig.add(1);
            let stripe = rig.add(2);
            rig.write_every(stripe, 46, 40, 1);
            rig.checkpoint();
        },
        |rig| {
            let stripe = StripeId::from_u128(2);
            if rig.store.volume(stripe).is_some() {
                rig.remove(stripe);
            }
            let mut queue = IoQueue::new();
            rig.store.flush(&mut queue);
            rig.disk.submit(&mut queue);
            while rig.disk.in_flight() > 0 {
                rig.turn();
            }
        },
    );
}

#[test]
fn a_removal_resumes_after_a_restart_and_completes() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(GIB));
    // Each slot gets an interior page of its own.
    rig.write_many(stripe, 46 * 200, 400);
    rig.checkpoint();
    rig.remove(stripe);
    // The volume can be added again while its old replica is being removed.
    rig.add(1);
    rig.checkpoint();
    let mut rig = ModelledStore::open(rig.disk.fork(3));
    assert!(rig.store.is_removing());
    assert!(rig.fsck().data_slots == 400);
    let mut checkpoints = 0;
    while rig.store.is_removing() {
        rig.idle();
        rig.checkpoint();
        checkpoints += 1;
    }
    assert!(checkpoints > 2, "removal is bounded by the dirty limit");
    let report = rig.fsck();
    assert_eq!((report.volumes.len(), report.data_slots), (1, 0));
}

#[test]
fn back_to_back_checkpoints_do_not_starve_a_removal() {
    for (leaves, in_memory, checkpoints) in [(100, false, 100), (20, true, 10)] {
        let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(GIB));
        rig.write_every(stripe, 46, leaves, 1);
        rig.checkpoint();
        if !in_memory {
            rig = ModelledStore::open(rig.disk);
        }
        assert!(rig.store.remove_volume(stripe));
        // Each checkpoint begins before the store can queue any other work.
        (0..checkpoints).for_each(|_| rig.checkpoint());
        assert!(!rig.store.is_removing(), "{leaves} leaves");
        assert_eq!(rig.fsck().data_slots, 0);
    }
}

#[test]
fn volume_state_survives_a_reopen_with_the_epoch_spans_that_fit() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(GIB));
    let state = rig.store.volume_mut(stripe).unwrap();
    state.applied = Lsn::new(1000);
    state.applied_epoch = Epoch::new(500);
    state.suspect = true;
    state.epochs =
        (1..600).map(|n| EpochSpan { epoch: Epoch::new(n), first: Lsn::new(2 * n) }).collect();
    let mut expected = state.clone();
    // The page stores the newest 157 spans up to the applied LSN. Later ones are recovered from the
    // WAL.
    expected.epochs = expected.epochs[500 - 157..500].to_vec();
    rig.checkpoint();
    let rig = ModelledStore::open(rig.disk);
    assert_eq!(rig.store.volume(stripe), Some(&expected));
    assert!(
        !ModelledStore::open(rig.disk).store.add_volume(volume_state(1)),
        "the volume already exists"
    );
}

#[test]
fn a_large_sparse_volume_needs_few_pages() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(GIB));
    let far = (1u64 << 40) / 65536 - 1;
    rig.write(stripe, 0, 1).unwrap();
    rig.checkpoint();
    // The tree grows taller for the first slot beyond it.
    rig.write(stripe, 46 * 200, 1).unwrap();
    rig.write(stripe, far, 3).unwrap();
    rig.checkpoint();
    let report = rig.fsck();
    assert_eq!((report.volumes[0].map_leaves, report.volumes[0].mapped_slots), (3, 3));
    assert!(report.pages_used < 16, "{report}");
    let model = rig.model.clone();
    let mut rig = ModelledStore::open(rig.disk);
    assert_eq!(rig.contents(), model);
    assert_eq!(rig.lookup(stripe, far - 1), MapLookup::Absent);
    assert_eq!(rig.lookup(stripe, far + 1_000_000), MapLookup::Absent);
}

#[test]
fn a_failed_write_or_sync_latches_and_the_old_state_stays() {
    for fail in [Fail::Write, Fail::Sync] {
        let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(GIB));
        rig.write(stripe, 5, 1).unwrap();
        rig.checkpoint();
        let old = rig.model.clone();
        rig.write(stripe, 6, 1).unwrap();
        rig.events.clear();
        rig.disk.fail = Some(fail);
        rig.try_checkpoint();
        let failures =
            rig.events.iter().filter(|event| matches!(event, StoreEvent::Failed(_))).count();
        assert_eq!((failures, rig.store.checkpoint.is_some()), (1, false), "{fail:?}");
        assert!(rig.store.failure.is_some());
        rig.disk.fail = None;
        rig.turn();
        let mut disk = rig.disk;
        disk.power_cut();
        assert_eq!(ModelledStore::open(disk).contents(), old);
    }
}

#[test]
fn reads_go_on_while_a_checkpoint_runs() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(GIB));
    rig.write_many(stripe, 46, 200);
    rig.store.begin_checkpoint(rig.log);
    let mut slot = 0;
    while rig.store.checkpoint.is_some() {
        let record = rig.model.maps[&stripe][&(slot % 200 * 46)];
        assert_eq!(rig.lookup(stripe, slot % 200 * 46), MapLookup::Record(record));
        slot += 7;
        rig.turn();
    }
    assert!(rig.store.cache.limit() as u64 <= CACHE_BYTES / 4096);
}

#[test]
fn a_pinned_or_new_leaf_stays_cached_and_loads_are_merged() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(GIB));
    rig.write_many(stripe, 46, 300);
    rig.checkpoint();
    let mut rig = ModelledStore::open(rig.disk);
    assert_eq!(rig.store.lookup(stripe, SlotNo::new(0)), MapLookup::Miss);
    rig.store.load(stripe, SlotNo::new(0));
    rig.store.load(stripe, SlotNo::new(1));
    let mut queue = IoQueue::new();
    rig.store.flush(&mut queue);
    assert_eq!(queue.len(), 1, "both loads share one read");
    rig.disk.submit(&mut queue);
    while rig.turn() {}
    assert_eq!(rig.events.len(), 1);
    rig.events.clear();
    // After the first lookup, only the pin keeps the leaf in the cache.
    rig.store.lookup(stripe, SlotNo::new(0));
    rig.store.pin(stripe, SlotNo::new(0));
    for leaf in 1..300 {
        assert!(matches!(rig.lookup(stripe, leaf * 46), MapLookup::Record(_)));
    }
    assert_ne!(rig.store.lookup(stripe, SlotNo::new(0)), MapLookup::Miss);
    assert_eq!(
        rig.store.lookup(stripe, SlotNo::new(46)),
        MapLookup::Miss,
        "unpinned leaves were evicted"
    );
    rig.store.unpin(stripe, SlotNo::new(0));
    for leaf in 1..300 {
        rig.lookup(stripe, leaf * 46);
    }
    assert_eq!(rig.store.lookup(stripe, SlotNo::new(0)), MapLookup::Miss);
}
