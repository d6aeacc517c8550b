//! A damaged map page fails only its replica, not the whole disk.

use super::rig::{TestStore, Writer, range};
use holdfast_types::StripeId;
use holdfast_wire::{RecordOp, Refusal};

const VOLUME: StripeId = StripeId::from_u128(5);
const OTHER: StripeId = StripeId::from_u128(6);

/// Creates two volumes with one applied block each.
fn written(seed: u64) -> TestStore {
    let mut rig = TestStore::new(seed);
    for (stripe, value) in [(VOLUME, 101), (OTHER, 201)] {
        rig.create(stripe, 4096);
        let mut writer = Writer::start(&mut rig, stripe, 1);
        writer.commit_write(&mut rig, 1, 1, value);
    }
    rig.drain();
    rig
}

/// Whether a page is a leaf of that volume's map (docs/format/store.md).
fn is_map_of(stripe: StripeId, page: &[u8]) -> bool {
    page[..4] == *b"HFPG" && page[6..8] == [3, 0] && page[16..32] == stripe.to_bytes()
}

#[test]
fn a_write_under_a_damaged_map_page_fails_only_its_replica() {
    let mut rig = written(1);
    assert!(rig.disk.damage("data", |page| is_map_of(VOLUME, page)) > 0);
    rig.disk.power_cut();
    rig.open_again();
    let mut writer = Writer::attach(&mut rig, VOLUME, 2);
    assert!(
        rig.read(VOLUME, 2, writer.last, range(1, 1)).is_err(),
        "the damaged replica serves no reads"
    );
    assert!(
        !rig.disk_store.volume_report(VOLUME).unwrap().suspect,
        "the replica's intact data may still be needed"
    );

    writer.append(&mut rig, vec![RecordOp::EpochStart]);
    writer.write(&mut rig, 2, 1, 102);
    writer.apply_all(&mut rig);
    assert!(rig.disk_store.failure().is_none(), "{:?}", rig.disk_store.failure());
    assert_eq!(rig.refused(), Refusal::Suspect, "the engine is notified of the damage");
    for _ in 0..2 {
        let held = rig.disk_store.volume_report(VOLUME).unwrap();
        assert!(held.suspect && held.map_lost);
        // The replica cannot be reset.
        assert!(rig.reset(VOLUME, 2).is_err());
        let other = Writer::attach(&mut rig, OTHER, 3);
        assert_eq!(other.read(&mut rig, 1, 1), [201]);
        // Reopen without a store check, which would report the lost slots as leaked.
        rig.disk.power_cut();
        rig.open_again();
    }

    // A new replica can replace the abandoned one.
    rig.abandon(VOLUME);
    rig.delete(VOLUME).unwrap();
    rig.create(VOLUME, 4096);
    rig.drain();
    assert!(!rig.disk_store.volume_report(VOLUME).unwrap().map_lost);
}
