//! The replica count of a new volume that may start degraded.
//!
//! The default count depends on the cluster's setting or its size, never on which nodes accept replicas at the moment. If
//! too few do, the volume starts degraded and the repair controller completes it.

use holdfast_cluster::Cluster;
use holdfast_meta::{Catalogue, Drive, MEMBERS_MAX, placement};
use std::collections::BTreeSet;

/// The smallest count that tolerates the loss of a node without a pause.
const REPLICAS_DEFAULT: usize = 3;

/// The replica count that the volume should have.
pub(crate) fn wanted(cluster: &Cluster, catalogue: &Catalogue) -> u8 {
    let tie_breakers = catalogue.storage_nodes().count() - catalogue.replica_node_count();
    let nodes = crate::formation::expected_nodes(cluster, catalogue).saturating_sub(tie_breakers);
    catalogue.default_replicas().unwrap_or(nodes.clamp(1, REPLICAS_DEFAULT) as u8)
}

/// The replica count that the volume can start with.
pub(crate) fn available(catalogue: &Catalogue) -> u8 {
    let drives = catalogue.drives().filter(|drive| is_in_service(catalogue, drive));
    BTreeSet::from_iter(drives.map(|drive| drive.node)).len().clamp(1, MEMBERS_MAX) as u8
}

/// Whether `drive` takes new replicas if it has the space.
pub(super) fn is_in_service(catalogue: &Catalogue, drive: &Drive) -> bool {
    let node = catalogue.node(drive.node);
    !drive.draining && node.is_some_and(|it| placement::admission(it).accepts(false))
}

/// The replica count that a volume with `allow_degraded` starts with: the highest that `fits`, but
/// not less than its minimum unless the cluster has fewer `nodes` than that.
pub(crate) fn degraded(
    wanted: u8,
    min_replicas: u8,
    nodes: usize,
    fits: impl Fn(u8) -> bool,
) -> u8 {
    let floor = min_replicas.min(u8::try_from(nodes).unwrap_or(u8::MAX)).max(1).min(wanted);
    (floor..=wanted).rev().find(|count| fits(*count)).unwrap_or(floor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_degraded_volume_keeps_its_minimum_unless_the_cluster_is_smaller() {
        let count = |nodes, usable| degraded(3, 2, nodes, |count| count <= usable);
        assert_eq!([count(5, 5), count(3, 2), count(3, 1)], [3, 2, 2]);
        assert_eq!([count(1, 1), count(2, 2), count(2, 1)], [1, 2, 2]);
    }
}
