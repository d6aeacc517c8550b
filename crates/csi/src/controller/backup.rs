//! Backups as CSI snapshots, volumes that are restored from them, and the backup policy of a class.
//!
//! The snapshotter repeats `CreateSnapshot` until the snapshot is ready, which for a backup is when
//! its upload is complete. A backup's name is unique only within its volume, because a wider check
//! would read the whole target.

use super::ControllerService;
use crate::{
    backup_policy::BackupPolicy,
    ids::{BackupHandle, VolumeHandle},
    status::{found, of_api},
};
use holdfast_api::{
    client::ClientError,
    types::{
        BackupStatus, Changed, CreateBackup, CreateVolume, Reason, RestoreVolume, TransferKind,
        VolumeFilter, VolumePatch,
    },
};
use tonic::{Code, Status};

impl ControllerService {
    /// Returns the backup, complete or running, if it exists.
    pub(super) async fn lookup_backup(
        &self,
        handle: BackupHandle<'_>,
    ) -> Result<Option<BackupStatus>, Status> {
        let backup =
            found(self.client.backup(handle.target, &handle.path()).await, Reason::NoBackup)?;
        // Require a match by id. The API also accepts a volume's name, which could later mean
        // another volume.
        Ok(backup.filter(|it| it.volume_id == handle.volume_id))
    }

    /// Starts the backup unless it exists, and returns when its snapshot has been taken.
    pub(super) async fn ensure_backup(
        &self,
        volume_id: &str,
        target: &str,
        name: &str,
    ) -> Result<BackupStatus, Status> {
        let source = VolumeHandle::parse(volume_id).map(|it| it.id.unwrap_or(it.name));
        // Upload failures are checked first, so that the call that starts a backup always returns
        // the backup's handle.
        if let Some(source) = &source {
            self.check_upload(source, target, name).await?;
        }
        let volume = match (self.find(volume_id).await, &source) {
            // A retry must also succeed after the volume has been deleted.
            (Err(absent), Some(source)) if absent.code() == Code::NotFound => {
                let handle = BackupHandle { target, volume_id: source, name };
                return self.lookup_backup(handle).await?.ok_or(absent);
            }
            (found, _) => found?,
        };
        let name = Some(name.to_owned());
        let create = CreateBackup { sources: vec![volume.name], name, ..CreateBackup::default() };
        let started = self.client.create_backup(target, &create).await;
        let started = started.map_err(of_api)?.pop();
        started.ok_or_else(|| Status::aborted("the backup was cancelled as it started"))
    }

    /// Fails while the backup's upload fails, or that of an earlier backup for which it waits.
    async fn check_upload(&self, volume: &str, target: &str, name: &str) -> Result<(), Status> {
        let filter = VolumeFilter { volume: Some(volume.to_owned()) };
        let mut uploads = self.client.transfers(filter).await.map_err(of_api)?;
        uploads.retain(|it| it.kind == TransferKind::Backup && it.target == target);
        let is_running = uploads.iter().any(|it| it.backup.as_deref() == Some(name));
        match uploads.into_iter().find_map(|it| it.error).filter(|_| is_running) {
            // Return Internal. After a code that means "still in progress", such as Unavailable,
            // the snapshotter would refuse to delete the snapshot, and the upload could not be
            // cancelled.
            Some(cause) => Err(Status::internal(format!(
                "the upload to backup target {target} is failing, and is retried: {cause}"
            ))),
            None => Ok(()),
        }
    }

    /// Deletes the backup, or cancels its upload.
    pub(super) async fn remove_backup(&self, handle: BackupHandle<'_>) -> Result<(), Status> {
        if self.lookup_backup(handle).await?.is_none() {
            return Ok(());
        }
        let deleted = self.client.delete_backup(handle.target, &handle.path()).await;
        found(deleted, Reason::NoBackup).map(drop)
    }

    /// Returns the size of a backup from which `create` can be restored.
    pub(super) async fn restorable_size(
        &self,
        handle: BackupHandle<'_>,
        create: &CreateVolume,
    ) -> Result<u64, Status> {
        let (target, path) = (handle.target, handle.path());
        let backup = self.lookup_backup(handle).await?.ok_or_else(|| {
            Status::not_found(format!("backup target {target} has no backup {path}"))
        })?;
        if !backup.complete {
            return Err(Status::unavailable(format!("backup {path} is still being uploaded")));
        }
        if let Some(wanted) = create.logical_block_bytes {
            let filter = VolumeFilter { volume: Some(backup.volume_id) };
            let stored = self.client.stored_volumes(target, filter).await;
            let stored = stored.map_err(of_api)?;
            if stored.iter().any(|it| it.settings.logical_block_bytes != wanted) {
                return Err(Status::invalid_argument(format!(
                    "backup {path} does not have the class's block size of {wanted} bytes"
                )));
            }
        }
        Ok(backup.size_bytes)
    }

    /// Creates a volume whose data arrives in the background. The placement rules of the source are
    /// not inherited, because they may describe another cluster.
    pub(super) async fn restore(
        &self,
        handle: BackupHandle<'_>,
        create: CreateVolume,
    ) -> Result<Changed, ClientError> {
        let restore = RestoreVolume {
            source: handle.volume_id.to_owned(),
            backup: Some(handle.name.to_owned()),
            name: Some(create.name),
            size_bytes: Some(create.size_bytes),
            stripes: create.stripes,
            settings: VolumePatch {
                tags: Some(create.settings.tags.unwrap_or_default()),
                zones: Some(create.settings.zones.unwrap_or_default()),
                // These follow the restore, because a node of an earlier release refuses them here.
                reserve: None,
                qos: Default::default(),
                ..create.settings
            },
            near: create.near,
            // A class can add encryption, but never removes it.
            encrypted: create.encrypted.then_some(true),
            ..RestoreVolume::default()
        };
        self.client.restore_volume(handle.target, &restore).await
    }

    /// Refuses a policy before its volume is created, if the cluster cannot write to its target.
    pub(super) async fn check_policy(&self, policy: &BackupPolicy) -> Result<(), Status> {
        let targets = self.client.backup_targets().await.map_err(of_api)?;
        let problem = match targets.iter().find(|it| it.name == policy.target) {
            Some(target) if !target.read_only => return Ok(()),
            Some(_) => "is read-only",
            None => "does not exist; see `holdfast backup target list`",
        };
        let target = &policy.target;
        Err(Status::failed_precondition(format!("the class's backup target {target} {problem}")))
    }

    /// Gives a new volume its schedules and its protection. Both are idempotent.
    pub(super) async fn apply_policy(
        &self,
        name: &str,
        policy: &BackupPolicy,
    ) -> Result<(), Status> {
        // Return a retryable code. After a final error, the provisioner would assume that no volume
        // was created.
        let failed = |error: ClientError| {
            Status::unavailable(format!("cannot set up the backups of volume {name}: {error}"))
        };
        for schedule in &policy.schedules {
            self.client.set_backup_schedule(name, schedule).await.map_err(failed)?;
        }
        if let Some(protection) = &policy.protection {
            self.client.protect_volume(name, protection).await.map_err(failed)?;
        }
        Ok(())
    }
}
