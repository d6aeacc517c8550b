//! Takes the volumes of deleted claims out of the trash, and describes their objects.

use super::{ExistingObjects, Rebind, RebindError, Rebound, Recorded, plan};
use holdfast_api::{
    client::{Client, ClientError},
    types::{DeletedVolume, UndeleteVolume, VolumeStatus},
};

impl Rebind {
    /// Like [`Self::run`], for the volumes in the trash. A volume leaves the trash only if it can get
    /// its claim back.
    ///
    /// # Errors
    /// The cluster's volumes cannot be listed.
    pub async fn undelete(
        &self,
        client: &Client,
        existing: &ExistingObjects,
    ) -> Result<Vec<(String, Result<Rebound, RebindError>)>, ClientError> {
        let deleted = client.trash().await?;
        let is_deleted = |volume: &VolumeStatus| deleted.iter().any(|it| it.id == volume.id);
        let mut volumes = client.volumes().await?;
        volumes.retain(|it| !is_deleted(it));
        volumes.extend(deleted.iter().map(undeleted));
        let (selected, mut all) = (self.select(volumes), Vec::new());
        for recorded @ (volume, record) in &selected {
            let planned = plan(self, recorded, &selected, existing, is_deleted(volume));
            let outcome = match planned {
                _ if is_deleted(volume) => self.take_out(client, recorded, planned, existing).await,
                // An interrupted run has left this volume without its objects.
                Ok(Rebound::Bind { .. }) if volume.attached.is_none() => planned,
                Ok(Rebound::Exists) if !is_bound(existing, volume) => Err(RebindError::Released),
                Ok(Rebound::Exists) => planned,
                _ => continue,
            };
            let claim =
                record.as_ref().map(|it| format!(" of claim {}/{}", it.namespace, it.claim));
            all.push((format!("volume {}{}", volume.name, claim.unwrap_or_default()), outcome));
        }
        Ok(all)
    }

    async fn take_out(
        &self,
        client: &Client,
        (volume, _): &Recorded,
        planned: Result<Rebound, RebindError>,
        existing: &ExistingObjects,
    ) -> Result<Rebound, RebindError> {
        let outcome = match planned? {
            // The volume was deleted behind the back of Kubernetes, whose objects still fit it.
            Rebound::Exists if is_bound(existing, volume) => {
                Rebound::Bind { objects: Vec::new(), detached: Vec::new() }
            }
            Rebound::Exists => return Err(RebindError::Released),
            other => other,
        };
        if matches!(outcome, Rebound::Bind { .. }) && !self.dry_run {
            client.undelete_volume(&volume.id, &UndeleteVolume::default()).await?;
        }
        Ok(outcome)
    }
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
