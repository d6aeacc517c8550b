//! Brings the catalogue's snapshots in line with the replica that a volume was recovered from.

use holdfast_cluster::Cluster;
use holdfast_meta::{Catalogue, Command, FeatureLevel, ReplicaMember, SnapshotChange};
use holdfast_types::{StripeId, VolumeId};
use std::time::Duration;

/// How long `volume recover` waits for the check of the snapshots, which continues afterwards.
const CHECK_MAX: Duration = Duration::from_secs(10);

/// Requests a check of the catalogue's snapshots against the replica that the volume was recovered
/// from.
pub(super) async fn check_after_recovery(
    cluster: &Cluster,
    stripe: StripeId,
    kept: &ReplicaMember,
) {
    // The replica may still hold snapshots whose deletion it missed. The check adds them back to the
    // catalogue.
    if let Some(request) = check_request(&cluster.catalogue(), stripe.volume())
        && cluster.replica_snapshots(stripe, kept).await.is_ok_and(|held| !held.is_empty())
    {
        let _ = cluster.propose(request).await;
    }
}

/// The recovery itself requests the check if the catalogue lists snapshots.
fn check_request(catalogue: &Catalogue, volume: VolumeId) -> Option<Command> {
    let is_unrequested = catalogue.snapshots_of(volume).next().is_none();
    (is_unrequested && catalogue.feature_level() >= FeatureLevel::V4)
        .then_some(Command::Snapshot(SnapshotChange::RequestCheck(volume)))
}

/// Waits briefly for the check that a recovery has requested.
pub(super) async fn wait_for_check(cluster: &Cluster, volume: VolumeId) {
    let mut catalogues = cluster.meta.catalogue();
    let checked =
        catalogues.wait_for(|now| now.volume(volume).is_none_or(|it| !it.snapshots_unchecked));
    let _ = tokio::time::timeout(CHECK_MAX, checked).await;
}
