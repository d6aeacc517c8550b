//! Moves that gain nothing, and moves of clones.

use super::{
    rebalancing::{GIB, rest},
    *,
};
use crate::TagOwner;
use holdfast_types::{DiskId, SnapshotId};

/// Volumes of 1 GiB on the first of three nodes. That node's disk holds 40 of its 100 GiB.
fn crowded(volumes: usize) -> (RepairFixture, ObservedState, DiskId) {
    let mut world = RepairFixture::default();
    world.add_node();
    (0..volumes).for_each(|_| world.add_volume(1, GIB));
    let Drive { id: disk, node, .. } = world.drives[0];
    for volume in world.volumes() {
        world.apply(&Command::attach(volume.id, node)).unwrap();
    }
    rest(&mut world, &mut ChaCha8Rng::seed_from_u64(1), 1);
    (0..2).for_each(|_| world.add_node());
    world.drives.iter_mut().for_each(|drive| drive.bytes = 100 * GIB);
    let mut observed = world.look();
    observed.spaces.insert(disk, DiskUtilization { used_bytes: 40 * GIB, free_bytes: 60 * GIB });
    (world, observed, disk)
}

#[test]
fn logged_writes_do_not_move_a_replica_to_an_equal_disk() {
    let (mut world, mut observed, disk) = crowded(1);
    assert_eq!(preview::rebalance(&world.catalogue, &observed, RULES, None).len(), 1);
    observed.unattributed_bytes.insert(disk, 39 * GIB);
    assert_eq!(preview::rebalance(&world.catalogue, &observed, RULES, None), []);
    world.apply(&Command::NoteFullness { disk, fullness: Fullness::Full }).unwrap();
    observed.spaces.insert(disk, DiskUtilization { used_bytes: 95 * GIB, free_bytes: 5 * GIB });
    observed.unattributed_bytes.insert(disk, 94 * GIB);
    assert_eq!(preview::rebalance(&world.catalogue, &observed, RULES, None), []);
}

#[test]
fn clones_are_not_separated_for_balance_and_a_drain_copies_their_origin_once() {
    let (mut world, mut observed, disk) = crowded(4);
    for volume in world.volumes() {
        let footprint =
            Footprint { own_bytes: GIB, layers: vec![(SnapshotId::from_u128(1), 5 * GIB)] };
        observed.sharing.insert(disk, volume.stripes[0].set.members[0].replica, footprint);
    }
    assert_eq!(preview::rebalance(&world.catalogue, &observed, RULES, None), []);
    let moves =
        preview::drain(&world.catalogue, &observed, RULES, TagOwner::Disk(disk.drive())).moves;
    let sizes: Vec<_> = moves.iter().map(|it| (it.bytes / GIB, it.freed_bytes / GIB)).collect();
    assert_eq!(sizes, [(6, 1), (1, 1), (1, 1), (1, 6)]);
    world.apply(&Command::DrainDisk { drive: disk.drive(), draining: true }).unwrap();
    let commands = plan(&world.catalogue, &observed, RULES, ReplicaId::random);
    assert!(matches!(commands[..], [Command::AddReplica { .. }]), "{commands:?}");
}
