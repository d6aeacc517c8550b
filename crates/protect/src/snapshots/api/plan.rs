//! Decides how a revert begins and has ended, and which snapshots can be compared. This module performs no I/O.

use super::{conflict, failed, find, invalid};
use crate::snapshots::create::CreateError;
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::Cluster;
use holdfast_meta::{Catalogue, FeatureLevel, Snapshot, Volume, VolumeName};
use holdfast_types::{Epoch, SnapshotId};

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum RevertFailure {
    #[error("the revert of volume {0} is not committed yet")]
    Pending(VolumeName),
    #[error("the replicas of volume {0} no longer have the snapshot")]
    SnapshotLost(VolumeName),
    #[error("{}", CreateError::NoSpace(.0.clone()))]
    NoSpace(VolumeName),
    #[error("volume {0} was deleted, recovered or reverted again meanwhile")]
    Overtaken(VolumeName),
}

impl RevertFailure {
    pub(super) fn into_error(self, cluster: &Cluster) -> ErrorBody {
        let (message, see_events) = (self.to_string(), "see `holdfast events`");
        match self {
            Self::Pending(_) => ErrorBody::new(
                ErrorCode::Timeout,
                message,
                "it continues when a majority of the replicas is available, and the volume cannot be \
                 attached until then",
            ),
            Self::SnapshotLost(_) => ErrorBody::new(ErrorCode::NotFound, message, see_events),
            Self::NoSpace(volume) => failed(cluster, CreateError::NoSpace(volume)),
            Self::Overtaken(_) => conflict(message, see_events).because(Reason::Overtaken),
        }
    }
}

/// The epoch to skip to before a revert, if `wanted` epochs should be skipped. A maintenance engine
/// skips them by itself, and a pending revert has one.
pub(super) fn epoch_before_revert(
    catalogue: &Catalogue,
    volume: &Volume,
    wanted: u64,
) -> Option<Epoch> {
    let can_skip =
        catalogue.engine_node(volume).is_none() && catalogue.feature_level() >= FeatureLevel::V9;
    (can_skip && wanted > 0).then(|| Epoch::new(volume.epoch.get() + wanted))
}

/// The reverted volume. `catalogue` is the first version without the request, unless the wait timed out.
pub(super) fn reverted<'a>(
    catalogue: Option<&'a Catalogue>,
    volume: &Volume,
    snapshot: SnapshotId,
) -> Result<&'a Volume, RevertFailure> {
    let name = volume.name.clone();
    let Some(catalogue) = catalogue else { return Err(RevertFailure::Pending(name)) };
    match catalogue.volume(volume.id).filter(|it| !it.is_retained()) {
        Some(now) if now.reverted_to == Some(snapshot) => Ok(now),
        Some(_) if catalogue.snapshot(snapshot).is_none() => Err(RevertFailure::SnapshotLost(name)),
        Some(now) if now.revert.is_none() && !now.snapshots_unchecked => {
            Err(RevertFailure::NoSpace(name))
        }
        _ => Err(RevertFailure::Overtaken(name)),
    }
}

/// Resolves the snapshot `text`, and the `base` that it is compared with.
pub(super) fn comparison(
    catalogue: &Catalogue,
    text: &str,
    base: Option<&str>,
) -> Result<(Snapshot, Option<Snapshot>), ErrorBody> {
    let (target, _) = find(catalogue, text)?;
    let base = base.map(|base| match base.contains('@') {
        true => find(catalogue, base),
        false => find(catalogue, base)
            .or_else(|_| find(catalogue, &format!("{}@{base}", target.volume_name))),
    });
    let base = base.transpose()?.map(|(base, _)| base);
    if base.as_ref().is_some_and(|base| base.volume != target.volume) {
        return Err(invalid("the two snapshots belong to different volumes"));
    }
    if base.iter().chain([&target]).any(|it| it.lsn().is_none()) {
        let busy = conflict("the snapshot is still being created", "try again");
        return Err(busy.because(Reason::InProgress));
    }
    Ok((target, base))
}
