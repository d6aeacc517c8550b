//! Lists a volume's snapshots for a scrub, and repairs their blocks in place.

use holdfast_cluster::{Cluster, SnapshotCallError, hung::unless_hung, name_of};
use holdfast_meta::{FeatureLevel, StripeRef};
use holdfast_types::{BlockNo, SnapshotId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotReport, SnapshotRequest};

/// Returns the snapshots of all voters that answer. The scrub itself reports the others.
pub(super) async fn list(cluster: &Cluster, stripe: StripeRef<'_>) -> Vec<SnapshotReport> {
    let mut reports = Vec::new();
    if cluster.catalogue().feature_level() >= FeatureLevel::V4 {
        for member in stripe.set.members.iter() {
            let listed = cluster.replica_snapshots(stripe.id, member).await;
            reports.extend(listed.unwrap_or_default());
        }
    }
    reports
}

/// Rewrites the corrupt copies of a block with an intact one. The scrub then reads them again.
pub(super) async fn repair_block(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    snapshot: SnapshotId,
    block: BlockNo,
) {
    let (mut intact, mut corrupt) = (None, Vec::new());
    for member in stripe.set.members.iter() {
        if cluster.silent_ms(member.node).await.is_some() {
            continue;
        }
        let read = SnapshotRequest::ReadBlock { snapshot, block };
        let asked = cluster.snapshot_request(stripe.id, member, read);
        match unless_hung(cluster, member.node, member.disk, asked).await {
            Ok(SnapshotReply::Block(data)) => intact = Some(data),
            Err(SnapshotCallError::Corrupt(_)) => corrupt.push(member),
            Ok(_) | Err(_) => {}
        }
    }
    let Some(data) = intact else { return };
    for member in corrupt {
        let repair = SnapshotRequest::RepairBlock { snapshot, block, data: data.clone() };
        let result = cluster.snapshot_request(stripe.id, member, repair).await;
        tracing::warn!(
            volume = %stripe.volume.name, %snapshot, block = block.get(),
            node = %name_of(cluster, member.node), error = ?result.err(),
            "a replica had a corrupt copy of a snapshot's block; repairing it from another replica"
        );
    }
}
