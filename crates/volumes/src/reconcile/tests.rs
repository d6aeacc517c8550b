//! Tests that need neither a metadata group nor a shard.

use holdfast_fixtures::{VOLUME, copy, one_volume};
use holdfast_types::NodeId;

/// A missing replica's promises are unknown, so the node grants no lease until it has a floor.
#[test]
fn a_replica_on_no_open_disk_at_startup_counts_as_missing() {
    let catalogue = one_volume();
    let away = |node, held: &[u128]| {
        let held = held.iter().map(|n| copy(*n).replica).collect();
        holdfast_local::disks::volumes_with_missing_replicas(&catalogue, node, &held)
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
