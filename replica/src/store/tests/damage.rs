//! Tests that corrupt pages and blocks are detected.

use super::{
    super::{page::PAGE_BYTES, *},
    disk::{Rng, TestDisk},
    rig::{CACHE_BYTES, ModelledStore},
};
use holdfast_types::StripeId;

fn prepared() -> (TestDisk, StripeId) {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::directory(1 << 30));
    rig.write_every(stripe, 46, 20, 0xf);
    rig.checkpoint();
    // The store may still be growing its data file.
    rig.idle();
    (rig.disk, stripe)
}

/// Byte offsets of all metadata pages in use: level, offset, and whether in a map.
fn pages(store: &SlotStore) -> Vec<(usize, u64, bool)> {
    let map = store.volumes.iter().flat_map(|(_, volume)| volume.map.pages());
    let others = store.slots.tree.pages().chain(store.volumes.catalogue.pages());
    map.map(|(level, _, child)| (level, child.page, true))
        .chain(others.map(|(level, _, child)| (level, child.page, false)))
        .map(|(level, page, map)| (level, store.superblock.page_offset(page), map))
        .collect()
}

#[test]
fn a_flipped_bit_in_any_page_is_found() {
    let (disk, stripe) = prepared();
    let pages = pages(&ModelledStore::open(disk.fork(0)).store);
    assert!(pages.len() > 24);
    let mut rng = Rng(5);
    for (level, offset, map) in pages {
        for _ in 0..20 {
            let mut damaged = disk.fork(0);
            damaged.flip("data", offset + rng.below(PAGE_BYTES as u64), rng.below(8) as u32);
            let report = fsck(&mut damaged, &FsckOptions::default()).unwrap();
            assert!(!report.faults.is_empty(), "level {level} at {offset}");
            let opened = SlotStore::open(&mut damaged, BufPool::new(0), CACHE_BYTES);
            if !map || level > 0 {
                assert!(matches!(opened, Err(StoreError::Damaged(_))));
                continue;
            }
            // A corrupt leaf is detected when it is loaded, and only the slots that it maps are
            // lost.
            let mut rig = ModelledStore::open(damaged);
            let misses =
                (0..20).filter(|leaf| rig.lookup(stripe, leaf * 46) == MapLookup::Miss).count();
            assert_eq!(misses, 1);
        }
    }
}

#[test]
fn a_stale_or_misplaced_page_is_found() {
    let (disk, stripe) = prepared();
    let mut rig = ModelledStore::open(disk);
    rig.model = rig.contents();
    let before = rig.disk.fork(0);
    let leaf = |store: &SlotStore| store.volumes.get(0).unwrap().map.leaf(0);
    let file = rig.store.files.data;
    let old = leaf(&rig.store);
    rig.write(stripe, 0, 1).unwrap();
    rig.checkpoint();
    let new = leaf(&rig.store);
    assert_ne!(old.page, new.page);
    // Simulate a lost write, which leaves the old leaf in place.
    let mut page = vec![0; PAGE_BYTES];
    before.look(file, rig.store.superblock.page_offset(old.page), &mut page);
    let offset = rig.store.superblock.page_offset(new.page);
    rig.disk.overwrite(file, offset, &page);
    let mut rig = ModelledStore::open(rig.disk);
    assert_eq!(rig.lookup(stripe, 0), MapLookup::Miss);
    assert_ne!(rig.lookup(stripe, 46), MapLookup::Miss);
}

#[test]
fn a_flipped_bit_in_a_block_is_found_by_a_deep_check_only_and_can_be_excused() {
    let (disk, stripe) = prepared();
    let mut rig = ModelledStore::open(disk);
    let MapLookup::Record(record) = rig.lookup(stripe, 46) else {
        panic!("the written slot must be mapped")
    };
    let (_, offset) = rig.store.location(record.phys.unwrap());
    rig.disk.flip("data", offset + 2 * 4096 + 17, 3);
    rig.disk.flip("data", offset + 5 * 4096, 3);
    let shallow = fsck(&mut rig.disk.fork(0), &FsckOptions::default()).unwrap();
    assert_eq!(shallow.faults, []);
    let deep = FsckOptions { deep: true, ..FsckOptions::default() };
    let report = fsck(&mut rig.disk.fork(0), &deep).unwrap();
    let block = holdfast_types::BlockNo::new(46 * 16 + 2);
    assert_eq!(report.faults, [Inconsistency::Block { stripe, block }], "block 5 is not present");
    assert_eq!(report.blocks_checked, 80);
    let excused = FsckOptions { skip: &|_, at| at == block, ..deep };
    assert_eq!(fsck(&mut rig.disk.fork(0), &excused).unwrap().faults, []);
}

#[test]
fn slot_states_that_disagree_with_the_maps_are_found() {
    let (disk, stripe) = prepared();
    let mut rig = ModelledStore::open(disk);
    let MapLookup::Record(record) = rig.lookup(stripe, 0) else {
        panic!("the written slot must be mapped")
    };
    let (phys, other) = (record.phys.unwrap(), PhysSlot(900));
    rig.store.slots.set(phys, slots::SlotState::Held);
    rig.store.slots.set(other, slots::SlotState::Data);
    rig.checkpoint();
    let report = fsck(&mut rig.disk, &FsckOptions::default()).unwrap();
    assert_eq!(
        report.faults,
        [Inconsistency::SlotNotData { phys, stripe }, Inconsistency::SlotLeaked(other)]
    );
    assert_eq!(
        ModelledStore::open(rig.disk).lookup(stripe, 0),
        MapLookup::Miss,
        "an inconsistent leaf is never served"
    );

    let (disk, _) = prepared();
    let mut rig = ModelledStore::open(disk);
    rig.lookup(stripe, 46);
    // Simulate a bug by bypassing the check in `update`, so that two records name one slot.
    rig.store.slots.set(phys, slots::SlotState::Held);
    rig.store.update(stripe, holdfast_types::SlotNo::new(46), Some(record));
    rig.checkpoint();
    let report = fsck(&mut rig.disk, &FsckOptions::default()).unwrap();
    assert_eq!(report.faults, [Inconsistency::SlotSharedTwice { phys, stripe }]);

    let slot = holdfast_types::SlotNo::new(46);
    let lsn = holdfast_types::Lsn::new(99);
    rig.store.update(stripe, slot, Some(MapRecord { lsn, ..record }));
    for (fetched, faults) in
        [(98, vec![Inconsistency::SlotNewer { stripe, slot, lsn }]), (99, vec![])]
    {
        rig.store.volume_mut(stripe).unwrap().fetched = holdfast_types::Lsn::new(fetched);
        rig.checkpoint();
        let mut found = fsck(&mut rig.disk, &FsckOptions::default()).unwrap().faults;
        found.retain(|fault| matches!(fault, Inconsistency::SlotNewer { .. }));
        assert_eq!(found, faults);
    }

    let meta = rig.store.slots.all(slots::SlotState::Meta).next().unwrap();
    let options = FsckOptions { external: &[meta, PhysSlot(901)], ..FsckOptions::default() };
    let report = fsck(&mut rig.disk, &options).unwrap();
    assert_eq!(report.faults.last(), Some(&Inconsistency::ExternalNotFree(meta)));
}

#[test]
fn a_removal_frees_all_but_what_a_damaged_leaf_named() {
    let (disk, stripe) = prepared();
    let mut rig = ModelledStore::open(disk);
    let child = rig.store.volumes.get(0).unwrap().map.leaf(3);
    let offset = rig.store.superblock.page_offset(child.page);
    rig.disk.flip("data", offset + 100, 0);
    rig.remove(stripe);
    for _ in 0..20 {
        rig.idle();
        rig.turn();
        rig.checkpoint();
    }
    assert!(!rig.store.is_removing());
    let report = fsck(&mut rig.disk, &FsckOptions::default()).unwrap();
    assert_eq!(report.volumes.len(), 0);
    // The damaged leaf's slots are unknown, so they leak instead of being reused.
    let leaked = |fault: &Inconsistency| matches!(fault, Inconsistency::SlotLeaked(_));
    assert!(!report.faults.is_empty() && report.faults.iter().all(leaked), "{report}");
}
