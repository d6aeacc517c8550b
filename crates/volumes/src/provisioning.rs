//! Claims reserved space (ADR 0111).

use holdfast_api::types::{ApiResult, Expect};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
};
use holdfast_meta::{Command, FeatureLevel, ProposeError, ProvisioningChange, Rejected, Volume};
use holdfast_types::VolumeId;
use std::collections::BTreeSet;

/// Proposes a command once the volume's disks keep the space that it reserves.
pub(crate) async fn claim_and_propose(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    command: Command,
) -> ApiResult<()> {
    preconditions::rehearse(cluster, volume, expect, &command)?;
    let claims = cluster.claim_for(volume.id, &command, BTreeSet::new()).await;
    let claims = claims.map_err(|it| errors::refused(cluster, it.into()))?;
    let result = preconditions::propose(cluster, volume, expect, command).await;
    if result.is_err() {
        claims.release(cluster).await;
    }
    result.map(drop)
}

/// Like [`claim_and_propose`], without preconditions. The `spared` volumes do not give way to the claim.
pub(crate) async fn propose_claimed(
    cluster: &Cluster,
    volume: VolumeId,
    command: Command,
    spared: BTreeSet<VolumeId>,
) -> Result<(), ProposeError> {
    let claims = cluster.claim_for(volume, &command, spared).await?;
    let result = cluster.propose(command).await;
    if result.is_err() {
        claims.release(cluster).await;
    }
    result.map(drop)
}

/// Claims the reservation of a volume that `undelete` takes out of the trash. A lack of space must not
/// keep users from their data, so the volume then becomes thin, which the returned notice says.
pub(crate) async fn reclaim(
    cluster: &Cluster,
    volume: &Volume,
    undelete: &Command,
) -> ApiResult<Option<String>> {
    let claimed = cluster.claim_for(volume.id, undelete, BTreeSet::new()).await;
    let Err(Rejected::NoPlacement(cause)) = claimed else { return Ok(None) };
    let command = Command::Provisioning(ProvisioningChange::Reserve(volume.id, false));
    errors::propose(cluster, command).await?;
    Ok(Some(format!("its space is no longer reserved, because {cause}")))
}

/// Reserves the space of a restored volume. As in `reclaim`, a refusal is only a notice.
/// The catalogue records the `spared` volumes only from feature level 9 on, so the claim names them.
pub async fn reserve_restored(
    cluster: &Cluster,
    name: &str,
    spared: BTreeSet<VolumeId>,
) -> Option<String> {
    let reserve = async {
        let volume = errors::volume(cluster, name)?;
        errors::require_level(cluster, FeatureLevel::V8).await?;
        let command = Command::Provisioning(ProvisioningChange::Reserve(volume.id, true));
        let result = propose_claimed(cluster, volume.id, command, spared).await;
        result.map_err(|error| errors::refused(cluster, error))
    };
    reserve.await.err().map(|it| format!("its space is no longer reserved, because {}", it.message))
}
