//! Takes the volumes of deleted claims out of the trash, and describes their objects.

use super::{ExistingObjects, Planned, Rebind, RebindError, Rebound, is_in, plan, subject};
use crate::record::{Record, has_recorded_claim};
use holdfast_api::{
    client::{Client, ClientError},
    types::{DeletedVolume, UndeleteVolume, VolumePhase, VolumeStatus},
};
use std::collections::BTreeSet;

impl Rebind {
    /// Like [`Self::run`], for the volumes in the trash. A volume leaves the trash only if it can get
    /// its claim back. `warn` gets the cluster's notices, such as those of lost schedules.
    ///
    /// # Errors
    /// The cluster's volumes cannot be listed.
    pub async fn undelete(
        &self,
        client: &Client,
        existing: &ExistingObjects,
        warn: fn(&str),
    ) -> Result<Vec<(String, Result<Rebound, RebindError>)>, ClientError> {
        let (volumes, trash) = (client.volumes().await?, client.trash().await?);
        let live =
            volumes.iter().filter(|it| it.phase == VolumePhase::Active && !is_in(&trash, it));
        let mut names: BTreeSet<_> = live.map(|it| it.name.clone()).collect();
        self.passed_over(&trash).iter().for_each(|it| warn(it));
        let mut all = Vec::new();
        for ((volume, record), mut outcome) in self.plan_undelete(volumes, &trash, existing) {
            let leaves_trash =
                matches!(outcome, Ok(Rebound::Bind { .. })) && is_in(&trash, &volume);
            if leaves_trash && !names.insert(volume.name.clone()) {
                outcome = Err(RebindError::VolumeNameTaken(volume.id.clone()));
            } else if leaves_trash && !self.dry_run {
                let taken_out =
                    client.undelete_volume(&volume.id, &UndeleteVolume::default()).await;
                taken_out.iter().filter_map(|it| it.notice.as_deref()).for_each(warn);
                outcome = taken_out.map_err(RebindError::from).and(outcome);
            }
            all.push((subject(&volume, record.as_ref()), outcome));
        }
        Ok(all)
    }

    /// A notice about the volumes of matching claims that return only if the request names them.
    fn passed_over(&self, trash: &[DeletedVolume]) -> Option<String> {
        let unrecorded = trash.iter().filter(|it| !has_recorded_claim(&it.labels));
        let released = unrecorded.filter_map(|it| Record::last_from_labels(&it.labels));
        let is_selected = |it: &Record| {
            self.namespace.as_ref().is_none_or(|name| *name == it.namespace)
                && self.claim.as_ref().is_none_or(|name| *name == it.claim)
        };
        let count = released.filter(is_selected).count();
        (count > 0 && self.volume.is_none()).then(|| {
            format!(
                "the volumes of ephemeral or short-lived claims stay in the trash unless --volume \
                 names one; `kubectl holdfast volume list --deleted` shows {count} of this selection"
            )
        })
    }

    /// Live volumes count too, because the policy Retain or an interrupted run leaves them without
    /// their objects.
    pub(super) fn plan_undelete(
        &self,
        volumes: Vec<VolumeStatus>,
        trash: &[DeletedVolume],
        existing: &ExistingObjects,
    ) -> Vec<Planned> {
        let (selected, mut all) = (self.select(with_trash(volumes, trash)), Vec::new());
        for recorded @ (volume, record) in &selected {
            let plan_with =
                |objects: &ExistingObjects| match plan(self, recorded, &selected, objects, trash) {
                    // The claim has moved to other storage.
                    Err(RebindError::Outdated(by)) if existing.named(&by).is_some() => {
                        Ok(Rebound::Replaced(by))
                    }
                    other => other,
                };
            let outcome = match plan_with(existing) {
                Ok(Rebound::NoClaim) if !is_in(trash, volume) => continue,
                // A released PersistentVolume is no obstacle if its volume is not wanted.
                Ok(Rebound::Exists) if !is_bound(existing, volume) => {
                    let chosen = record.as_ref().and_then(|it| existing.chosen(it));
                    match (chosen, plan_with(&ExistingObjects::default())) {
                        (Some(by), _) | (None, Ok(Rebound::Replaced(by)))
                            if self.volume.is_none()
                                && record.as_ref().is_some_and(|it| it.volume != by) =>
                        {
                            Ok(Rebound::Replaced(by))
                        }
                        _ => Err(RebindError::Released),
                    }
                }
                // The volume was deleted behind the back of Kubernetes, whose objects still fit it.
                Ok(Rebound::Exists) if is_in(trash, volume) => {
                    Ok(Rebound::Bind { objects: Vec::new(), detached: Vec::new() })
                }
                bind @ Ok(Rebound::Bind { .. }) => match &volume.attached {
                    Some(attached) => Err(RebindError::InUse(attached.user_names())),
                    None => bind,
                },
                other => other,
            };
            all.push((recorded.clone(), outcome));
        }
        all
    }
}

/// Adds the volumes in the trash to the live ones.
pub(super) fn with_trash(
    mut volumes: Vec<VolumeStatus>,
    trash: &[DeletedVolume],
) -> Vec<VolumeStatus> {
    volumes.retain(|it| !is_in(trash, it));
    volumes.extend(trash.iter().map(undeleted));
    volumes
}

/// Whether the volume's PersistentVolume has a claim that is not being deleted.
pub(super) fn is_bound(existing: &ExistingObjects, volume: &VolumeStatus) -> bool {
    let claim =
        existing.persistent_volume(volume).and_then(|it| it.spec.as_ref()?.claim_ref.as_ref());
    let mut live = existing.claims.iter().filter(|it| it.metadata.deletion_timestamp.is_none());
    claim.is_some_and(|claim| live.any(|it| it.metadata.uid == claim.uid))
}

/// What the choice of a claim's volume needs to know about a deleted one.
fn undeleted(volume: &DeletedVolume) -> VolumeStatus {
    let DeletedVolume { name, id, size_bytes, labels, .. } = volume.clone();
    VolumeStatus { name, id, size_bytes, labels, ..VolumeStatus::default() }
}
