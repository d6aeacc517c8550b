//! Tests and fixtures that need neither a metadata group nor a shard.

use super::*;
use holdfast_meta::{
    Access, DiskSpec, NodeSpec, ReplicaMember as Copy, SnapshotChange, SnapshotLabel, SnapshotPart,
};
use holdfast_types::VolumeId;
use holdfast_types::{HistoryId, Lsn, NodeId, SnapshotId};

pub(crate) const VOLUME: VolumeId = VolumeId::from_u128(1);

pub(crate) fn copy(n: u128) -> Copy {
    let (replica, node) = (ReplicaId::from_u128(0x300 + n), NodeId::from_u128(0x100 + n));
    Copy { replica, node, disk: DiskId::from_u128(0x200 + n), ready: true }
}

/// A catalogue with one volume on three nodes.
pub(crate) fn one_volume() -> Catalogue {
    let mut catalogue = Catalogue::default();
    let mut apply = |command| catalogue.apply(&command).unwrap();
    for n in 1..=3 {
        let Copy { node: id, disk, .. } = copy(n);
        let text = |what: &str| format!("{what}{n}");
        apply(Command::PutNode(NodeSpec {
            id,
            name: text("n"),
            zone: String::new(),
            peer: text("h:"),
            api: String::new(),
            nbd: String::new(),
        }));
        apply(Command::PutDisk(DiskSpec {
            id: disk,
            node: id,
            path: text("/d"),
            capacity_bytes: 1 << 40,
        }));
    }
    apply(Command::create(holdfast_meta::NewVolume {
        id: VOLUME,
        name: "demo".parse().unwrap(),
        size_bytes: 1 << 30,
        logical_block_bytes: 512,
        history: HistoryId::from_u128(9),
        members: (1..=3).map(copy).collect(),
        replicas: 3,
        min_replicas: 1,
    }));
    catalogue
}

/// Stores the intent of the snapshot with the id `n`.
pub(crate) fn begin_snapshot(catalogue: &mut Catalogue, n: u128, name: Option<&str>) {
    let label = SnapshotLabel { name: name.map(|it| it.parse().unwrap()), ..Default::default() };
    let part = SnapshotPart { id: SnapshotId::from_u128(n), volume: VOLUME, engine: copy(1).node };
    catalogue
        .apply(&Command::Snapshot(SnapshotChange::Begin { label, parts: vec![part] }))
        .unwrap();
}

/// Adds a finished snapshot whose id and LSN are `n`.
pub(crate) fn take_snapshot(catalogue: &mut Catalogue, n: u128, name: Option<&str>) {
    begin_snapshot(catalogue, n, name);
    let finish = SnapshotChange::Finish(vec![(SnapshotId::from_u128(n), Lsn::new(n as u64))]);
    catalogue.apply(&Command::Snapshot(finish)).unwrap();
}

/// [`one_volume`], attached to the first node.
pub(crate) fn attached_volume() -> Catalogue {
    let (mut catalogue, access) = (one_volume(), Access::Unnumbered { read_only: false });
    catalogue.apply(&Command::Attach { volume: VOLUME, node: copy(1).node, access }).unwrap();
    catalogue
}

/// A missing replica's promises are unknown, so the node grants no lease until it has a floor.
#[test]
fn a_replica_on_no_open_disk_at_startup_counts_as_missing() {
    let catalogue = one_volume();
    let away = |node, held: &[u128]| {
        let held = held.iter().map(|n| copy(*n).replica).collect();
        crate::storage::disks::volumes_with_missing_replicas(&catalogue, node, &held)
    };
    assert_eq!(away(copy(2).node, &[]), [VOLUME.first_stripe()]);
    assert_eq!(
        away(copy(2).node, &[1, 3]),
        [VOLUME.first_stripe()],
        "other nodes' replicas do not replace this node's"
    );
    assert_eq!(away(copy(2).node, &[2]), []);
    assert_eq!(away(NodeId::from_u128(99), &[]), []);
}
