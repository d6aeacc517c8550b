//! Tests of replica labels and of the inventory of a stopped disk.

use super::rig::{TestStore, Writer, history};
use crate::{REPLICA_LABEL_BYTES_MAX, inventory::left_on};
use holdfast_types::{Epoch, Lsn, StripeId};

const VOLUME: StripeId = StripeId::from_u128(5);
const OTHER: StripeId = StripeId::from_u128(6);

#[test]
fn a_replica_label_of_an_idle_disk_is_durable_within_seconds() {
    let mut rig = TestStore::new(1);
    rig.create(VOLUME, 4096);
    rig.drain();
    let replica = rig.disk_store.volumes()[0].replica;
    let longest = vec![7; REPLICA_LABEL_BYTES_MAX];
    rig.disk_store.set_replica_label(VOLUME, replica, longest.clone().into()).unwrap();
    assert!(
        rig.disk_store
            .set_replica_label(VOLUME, replica, vec![7; REPLICA_LABEL_BYTES_MAX + 1].into())
            .is_err()
    );
    assert!(rig.disk_store.set_replica_label(OTHER, replica, longest.clone().into()).is_err());
    for now_ms in [100, 1200] {
        rig.disk_store.tick(now_ms);
        rig.settle();
    }
    rig.crash();
    assert_eq!(*rig.disk_store.volumes()[0].replica_label, *longest);
}

#[test]
fn the_inventory_of_a_stopped_disk_includes_its_wal() {
    let mut rig = TestStore::new(2);
    for stripe in [VOLUME, OTHER] {
        rig.create(stripe, 4096);
    }
    let replica =
        rig.disk_store.volumes().iter().find(|held| held.stripe == VOLUME).unwrap().replica;
    rig.disk_store.set_replica_label(VOLUME, replica, [1, 2, 3][..].into()).unwrap();
    rig.drain();
    let mut writer = Writer::start(&mut rig, VOLUME, 3);
    let last = writer.write(&mut rig, 1, 1, 101);
    rig.acked(VOLUME, last);
    rig.delete(OTHER).unwrap();
    rig.disk.power_cut();
    let left = left_on(&mut rig.disk).unwrap();
    assert_eq!(left.disk, rig.disk_store.disk_id());
    let [only] = &left.replicas[..] else { panic!("{left:?}") };
    assert_eq!((only.stripe, only.replica, only.history), (VOLUME, replica, history()));
    assert_eq!((only.promised, only.last_epoch), (Epoch::new(3), Epoch::new(3)));
    assert_eq!((only.last, only.blocks, only.doubtful), (Lsn::new(last), 4096, false));
    assert_eq!(*only.replica_label, [1, 2, 3]);
}
