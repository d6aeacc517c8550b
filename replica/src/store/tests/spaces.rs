//! Tests of allocating and freeing slots.

use super::{
    super::{slots::SlotState, *},
    disk::TestDisk,
    rig::{ModelledStore, options},
};
use holdfast_types::SlotNo;

fn small(capacity_mib: u64) -> ModelledStore {
    let mut disk = TestDisk::directory(1 << 30);
    let capacity_bytes = Some(capacity_mib << 20);
    SlotStore::format(
        &mut disk,
        &StoreOptions { capacity_bytes, ..options() },
        &WipeConsent::default(),
    )
    .unwrap();
    ModelledStore::open(disk)
}

#[test]
fn a_freed_slot_is_not_reused_before_its_checkpoint_is_durable() {
    let mut rig = small(16);
    let stripe = rig.add(1);
    let first = rig.write(stripe, 0, 1).unwrap();
    rig.checkpoint();
    let second = rig.write(stripe, 0, 2).unwrap();
    assert_eq!(rig.store.deferred_slots(), 1);
    // Allocate every available slot. The freed slot must not be among them, either before or during
    // the checkpoint.
    let mut held = Vec::new();
    let mut take_all = |store: &mut SlotStore| {
        while let Some(run) = store.alloc_run(16) {
            held.extend(run.start.0..run.start.0 + u64::from(run.count));
        }
        held.contains(&first.0)
    };
    assert!(!take_all(&mut rig.store));
    rig.store.begin_checkpoint(rig.log);
    while rig.store.checkpoint.is_some() {
        assert!(!take_all(&mut rig.store), "the slot was reused during the checkpoint");
        rig.turn();
    }
    assert_eq!(rig.store.slots.get(first), Some(SlotState::Free));
    assert_eq!(rig.store.slots.get(second), Some(SlotState::Data));
    assert_eq!(rig.store.deferred_slots(), 0);
}

#[test]
fn slots_taken_but_never_mapped_are_free_after_a_restart() {
    let mut rig = small(16);
    let run = rig.store.alloc_run(4).unwrap();
    assert_eq!((run.start, run.count), (PhysSlot(0), 4), "the lowest slot is allocated first");
    rig.checkpoint();
    let mut rig = ModelledStore::open(rig.disk);
    assert!(rig.store.mark_used(PhysSlot(2)));
    assert!(!rig.store.mark_used(PhysSlot(2)));
    assert!(!rig.store.mark_used(PhysSlot(1 << 40)));
    let run = rig.store.alloc_run(4).unwrap();
    assert_ne!(run.start, PhysSlot(2));
    rig.store.free_deferred(PhysSlot(2));
    rig.checkpoint();
    rig.store.free_unused(run.start);
    assert_eq!(rig.store.slots.get(PhysSlot(2)), Some(SlotState::Free));
}

#[test]
fn promised_slots_can_be_written_however_scattered() {
    let mut rig = small(64);
    let stripe = rig.add(1);
    let promised = rig.store.free_slots();
    assert!(promised > 700, "{promised}");
    for n in 0..promised {
        if rig.store.dirty_bytes() >= rig.store.dirty_limit() {
            rig.checkpoint();
        }
        // Give each slot its own leaf and interior page.
        assert!(rig.write(stripe, n * 46 * 200, 1).is_some(), "slot {n} of {promised}");
    }
    rig.checkpoint();
    let report = rig.fsck();
    assert_eq!(report.volumes[0].mapped_slots, promised);
    // Discarding needs no further space, because replaced pages and slots become free again.
    for n in 0..promised {
        if rig.store.dirty_bytes() >= rig.store.dirty_limit() || rig.store.free_slots() == 0 {
            rig.checkpoint();
        }
        rig.discard(stripe, n * 46 * 200);
    }
    rig.checkpoint();
    assert_eq!(rig.fsck().data_slots, 0);
}

#[test]
fn the_data_file_grows_until_space_runs_out_and_resumes_when_it_returns() {
    let mut disk = TestDisk::directory(400 << 20);
    SlotStore::format(&mut disk, &options(), &WipeConsent::default()).unwrap();
    let mut rig = ModelledStore::open(disk);
    let mut taken = Vec::new();
    for _ in 0..100_000 {
        rig.turn();
        while let Some(run) = rig.store.alloc_run(64) {
            taken.push(run);
        }
    }
    // The file has taken all of the file system's space, with smaller steps at the end.
    let slots = rig.store.slots.count();
    assert!((6200..=6400).contains(&slots), "{slots}");
    assert!(!rig.store.can_grow());
    rig.checkpoint();
    assert!(rig.store.can_grow(), "growth is retried after each checkpoint");
    for _ in 0..4 {
        rig.turn();
    }
    assert!(!rig.store.can_grow());
    rig.disk.available = 1 << 30;
    rig.turn();
    assert!(rig.store.is_idle(), "growth is not retried until the caller allows it");
    rig.store.retry_growth();
    rig.turn();
    assert!(rig.store.slots.count() > slots);
    assert!(rig.store.failure.is_none());
    // The growth is not in any checkpoint, but WAL records may name its slots.
    let grown = rig.store.slots.count();
    let mut rig = ModelledStore::open(rig.disk);
    assert_eq!(rig.store.slots.count(), grown);
    assert!(rig.store.mark_used(PhysSlot(grown - 1)));
}

#[test]
fn a_wal_record_can_claim_an_empty_metadata_slot() {
    let mut rig = small(16);
    let stripe = rig.add(1);
    rig.write(stripe, 0, 1).unwrap();
    rig.checkpoint();
    // Store a metadata slot without pages, as a checkpoint does when it empties one.
    let empty = PhysSlot(100);
    rig.store.slots.set(empty, SlotState::Meta);
    rig.checkpoint();
    let mut rig = ModelledStore::open(rig.disk);
    assert_eq!(rig.store.slots.get(empty), Some(SlotState::Meta));
    assert!(rig.store.mark_used(empty));
    let full = rig.store.slots.all(SlotState::Meta).next().unwrap();
    assert!(!rig.store.mark_used(full));
    assert_eq!(rig.fsck().meta_slots, 2);
}

#[test]
fn a_checkpoint_without_space_for_its_pages_reports_an_error() {
    let mut rig = small(16);
    let stripe = rig.add(1);
    rig.checkpoint();
    let old = rig.model.clone();
    while rig.store.alloc_run(1).is_some() {}
    // Deliberately exceed the dirty limit by far.
    for leaf in 0..400 {
        let record = MapRecord::tombstone(holdfast_types::Lsn::new(1));
        rig.update(stripe, leaf * 46 * 200, Some(record));
    }
    assert!(rig.store.dirty_bytes() > rig.store.dirty_limit());
    rig.store.begin_checkpoint(rig.log);
    rig.turn();
    assert!(matches!(rig.events[..], [.., StoreEvent::Failed(_)]), "{:?}", rig.events);
    assert_eq!(ModelledStore::open(rig.disk).contents(), old);
}

#[test]
#[should_panic(expected = "was not taken")]
fn mapping_a_slot_that_was_not_taken_is_a_programmers_error() {
    let mut rig = small(16);
    let stripe = rig.add(1);
    rig.write(stripe, 0, 1).unwrap();
    let MapLookup::Record(record) = rig.lookup(stripe, 0) else {
        panic!("the written slot must be mapped")
    };
    rig.store.update(stripe, SlotNo::new(1), Some(record));
}

#[test]
fn a_full_run_is_preferred_to_a_partial_one() {
    let mut slots = slots::SlotAllocator::new(slots::SlotAllocator::empty_tree());
    slots.grow(100_000);
    let taken = |slots: &mut slots::SlotAllocator, max| {
        let run = slots.find_run(max).unwrap();
        for slot in run.start.0..run.start.0 + u64::from(run.count) {
            slots.set(PhysSlot(slot), SlotState::Held);
        }
        (run.start.0, run.count)
    };
    for start in 0..25_000 {
        assert_eq!(taken(&mut slots, 4), (start * 4, 4));
    }
    assert_eq!(slots.find_run(1), None);
    assert_eq!(slots.total(SlotState::Free), 0);
    for slot in [31, 32, 33, 16191, 16192, 16193, 16194, 99_999] {
        slots.set(PhysSlot(slot), SlotState::Free);
    }
    assert_eq!(taken(&mut slots, 4), (16191, 4), "a full run is preferred to a lower partial one");
    assert_eq!(taken(&mut slots, 4), (31, 3));
    assert_eq!(taken(&mut slots, 4), (99_999, 1));
    assert_eq!(slots.find_run(4), None);
    assert_eq!(slots.tree.dirty_pages(), 0, "the slots are still free on disk");
}

#[test]
fn a_single_slot_fills_a_hole_and_a_run_takes_the_lowest_free_range() {
    let mut slots = slots::SlotAllocator::new(slots::SlotAllocator::empty_tree());
    slots.grow(1000);
    for slot in 0..1000 {
        slots.set(PhysSlot(slot), SlotState::Held);
    }
    // Free 100 isolated slots, and a run of 100 after them.
    (0..100).for_each(|hole| slots.set(PhysSlot(5 * hole), SlotState::Free));
    (600..700).for_each(|slot| slots.set(PhysSlot(slot), SlotState::Free));
    let single = |slots: &mut slots::SlotAllocator| slots.find_run(1).map(|run| run.start.0);
    assert_eq!(single(&mut slots), Some(0));
    let run =
        |slots: &mut slots::SlotAllocator| slots.find_run(4).map(|run| (run.start.0, run.count));
    assert_eq!(run(&mut slots), Some((600, 4)));
    // This range spans two words of the bitmap, and its last slot is freed last.
    (61..64).for_each(|slot| slots.set(PhysSlot(slot), SlotState::Free));
    slots.set(PhysSlot(60), SlotState::Held);
    assert_eq!(run(&mut slots), Some((600, 4)));
    slots.set(PhysSlot(64), SlotState::Free);
    assert_eq!(run(&mut slots), Some((61, 4)));
    assert_eq!(single(&mut slots), Some(0));
}
