//! Decides whether a stored volume may be in use. This module performs no I/O.

use crate::backups::{api::conflict, protect::is_protected_in};
use holdfast_api::types::{ErrorBody, PurgeStoredVolume, Reason};
use holdfast_meta::{Catalogue, TargetName, Volume, VolumeName};
use holdfast_types::VolumeId;

/// An owner counts as alive for this long after a write, which covers a weekly schedule.
const ALIVE_DAYS: u64 = 8;

/// The stored volume.
pub(super) struct Facts<'a> {
    pub(super) id: VolumeId,
    pub(super) target: &'a TargetName,
    /// The id of the cluster that owns it.
    pub(super) cluster: &'a str,
    /// The volume that owns it, if that cluster is this one.
    pub(super) own_volume: Option<VolumeId>,
}

/// Each message continues a sentence about the stored volume.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("is in use by volume {0}")]
    InUse(VolumeName),
    #[error("is in use by volume {0}")]
    NeededInTrash(String),
    #[error("belongs to cluster {0}")]
    OtherCluster(String),
    #[error("is the line of another copy of volume {0}")]
    OtherLine(VolumeName),
    #[error("belongs to volume {0}, which exists")]
    OwnerExists(VolumeName),
    #[error("was written in the last {ALIVE_DAYS} days, and may be in use")]
    RecentlyWritten,
}

impl Refusal {
    pub(super) fn into_error(self, subject: &str) -> ErrorBody {
        let remedy = match self {
            Self::InUse(_) => "end its backup, protection, restore or standby first",
            Self::NeededInTrash(_) => {
                "undelete that volume to finish its restore, or purge it from the trash"
            }
            Self::OtherCluster(_) => {
                "if that cluster no longer needs it, give the cluster's id with --cluster"
            }
            Self::OtherLine(_) | Self::OwnerExists(_) | Self::RecentlyWritten => {
                "give --force to delete all its backups anyway"
            }
        };
        conflict(format!("{subject} {self}"), remedy).because(Reason::InUse)
    }
}

pub(super) fn check_unused(
    catalogue: &Catalogue,
    &Facts { id, target: name, cluster, own_volume }: &Facts<'_>,
    purge: &PurgeStoredVolume,
) -> Result<(), Refusal> {
    let uses_it = |volume: &&Volume| {
        let writes =
            is_protected_in(volume, name) || !catalogue.backup_jobs(volume.id, name).is_empty();
        writes && volume.repository(name) == id
            || volume.stored_inflow().is_some_and(|it| it.repository == id)
    };
    if let Some(user) = catalogue.volumes_with_backups().find(uses_it) {
        return Err(Refusal::InUse(user.name.clone()));
    }
    let needs_it = |it: &&Volume| it.unfinished_restore().is_some_and(|it| it.repository == id);
    if let Some(user) = catalogue.trash().find(needs_it) {
        return Err(Refusal::NeededInTrash(user.described_name()));
    }
    if purge.cluster.as_ref().map_or(own_volume.is_none(), |given| given != cluster) {
        return Err(Refusal::OtherCluster(cluster.to_owned()));
    }
    match own_volume.and_then(|it| catalogue.volume(it)).filter(|_| !purge.force) {
        Some(owner) if owner.other_lines(name).contains(&id) => {
            Err(Refusal::OtherLine(owner.name.clone()))
        }
        Some(owner) => Err(Refusal::OwnerExists(owner.name.clone())),
        None => Ok(()),
    }
}

/// Takes the time since the last write, by the target's clock.
pub(super) fn check_abandoned(idle_ms: u64) -> Result<(), Refusal> {
    (idle_ms >= ALIVE_DAYS * 86_400_000).then_some(()).ok_or(Refusal::RecentlyWritten)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, one_volume};

    #[test]
    fn force_overrides_a_living_owner_but_not_another_cluster() {
        let (catalogue, target) = (one_volume(), "vault".parse().unwrap());
        let (other, gone) = (|| Err(Refusal::OtherCluster("c".into())), VolumeId::from_u128(5));
        for (own_volume, cluster, force, expected) in [
            (Some(VOLUME), None, false, Err(Refusal::OwnerExists("demo".parse().unwrap()))),
            (Some(VOLUME), None, true, Ok(())),
            (Some(gone), None, false, Ok(())),
            (Some(gone), Some("d"), true, other()),
            (None, None, true, other()),
            (None, Some("c"), false, Ok(())),
        ] {
            let facts = Facts { id: VOLUME, target: &target, cluster: "c", own_volume };
            let purge =
                PurgeStoredVolume { id: String::new(), cluster: cluster.map(str::to_owned), force };
            assert_eq!(check_unused(&catalogue, &facts, &purge), expected);
        }
        assert_eq!([7, 8].map(|days| check_abandoned(days * 86_400_000).is_ok()), [false, true]);
    }
}
