//! The cluster's default for the minimum number of copies (ADR 0086).

use super::errors;
use crate::cluster::Cluster;
use holdfast_api::types::{ErrorBody, ErrorCode, VolumeDefaults};
use holdfast_meta::Command;
use holdfast_types::VolumeId;

pub(super) fn show(cluster: &Cluster) -> VolumeDefaults {
    VolumeDefaults { min_replicas: 1 + u8::from(cluster.catalogue().defaults_to_two_copies()) }
}

pub(super) async fn set(
    cluster: &Cluster,
    defaults: VolumeDefaults,
) -> Result<VolumeDefaults, ErrorBody> {
    if !(1..=2).contains(&defaults.min_replicas) {
        let message = "the default minimum must be 1 or 2";
        let remedy = "set a higher minimum on each volume that needs it";
        return Err(ErrorBody::new(ErrorCode::Invalid, message, remedy));
    }
    let command = Command::SetDefaults { two_copies: defaults.min_replicas == 2 };
    cluster.propose(command).await.map_err(|error| errors::refused(cluster, error))?;
    Ok(defaults)
}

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
