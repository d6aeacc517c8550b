//! The cluster's default for the minimum number of copies (ADR 0086).

use super::errors;
use crate::cluster::Cluster;
use holdfast_api::types::ErrorBody;
use holdfast_meta::Command;
use holdfast_types::VolumeId;

/// Records that the minimum of a volume that was just created is the default. The volume starts
/// with the right value, so a failure here only keeps it from following later changes.
pub(super) async fn mark(
    cluster: &Cluster,
    volume: VolumeId,
    replicas: u8,
) -> Result<(), ErrorBody> {
    let command = Command::SetReplicasWithDefaultMinimum { volume, replicas };
    cluster.propose(command).await.map(drop).map_err(|error| errors::refused(cluster, error))
}
