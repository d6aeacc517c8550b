//! Compactions, with concurrent writes and power cuts.

use super::rig::{MIB, TestStore, Writer, options};
use crate::store::MapLookup;
use holdfast_types::{SlotNo, StripeId};

const VOLUME: StripeId = StripeId::from_u128(5);
const SLOTS: u64 = 128;
const BOUNDARY: u64 = 64;

/// Starts a compaction, and lets the disk become idle.
fn begin(rig: &mut TestStore) {
    rig.disk_store.storage.store.begin_compaction(BOUNDARY);
    rig.disk_store.tick(1);
    rig.disk_store.tick(3000);
}

fn slots_above_boundary(rig: &mut TestStore) -> usize {
    let store = &mut rig.disk_store.storage.store;
    let is_above = |slot: &u64| match store.lookup(VOLUME, SlotNo::new(*slot)) {
        MapLookup::Record(record) => record.phys.is_some_and(|it| it.0 >= BOUNDARY),
        other => panic!("slot {slot} is {other:?}"),
    };
    (0..SLOTS).filter(is_above).count()
}

#[test]
fn a_compaction_vacates_the_high_slots_and_survives_a_power_cut_at_any_point() {
    for turns in 0..60 {
        let mut rig = TestStore::with(turns, 64 * MIB, options());
        let mut writer = Writer::create(&mut rig, VOLUME, SLOTS * 16);
        // The first of every four slots stays.
        let starts = || (0..SLOTS * 16).step_by(64);
        starts().for_each(|start| writer.commit_write(&mut rig, start, 64, start + 1));
        rig.drain();
        for start in starts() {
            writer.discard(&mut rig, start + 16, 48);
        }
        writer.apply_all(&mut rig);
        assert!(slots_above_boundary(&mut rig) > 8);
        let changed = SLOTS * 16 - 61;
        writer.commit_write(&mut rig, changed, 1, 7777);
        begin(&mut rig);
        rig.turns(turns * turns / 8);
        rig.crash();

        let writer = Writer::serve(&mut rig, VOLUME, 2);
        rig.drain();
        begin(&mut rig);
        rig.drain();
        for start in starts() {
            let expected = (start..start + 64).map(|block| match block {
                _ if block == changed => 7777,
                _ if block < start + 16 => block + 1,
                _ => 0,
            });
            assert_eq!(writer.read(&mut rig, start, 64), Vec::from_iter(expected));
        }
        assert_eq!(slots_above_boundary(&mut rig), 0);
        rig.crash();
    }
}
