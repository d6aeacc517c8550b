//! Snapshots of single volumes.
//!
//! A snapshot's CSI id is its Holdfast id, which is never reused. Calls also accept `VOLUME@NAME`,
//! so that an administrator can register an existing snapshot by name. The id of a backup is a
//! [`BackupHandle`]. Listings show a backup only when they ask for its id.

use super::{
    ControllerService,
    describe::{self, Page},
};
use crate::{
    ids::{BackupHandle, VolumeHandle, is_snapshot_handle, snapshot_name},
    parameters::SnapshotParameters,
    proto,
    schedules::SNAPSHOT_PREFIX,
    status::{found, of_api, require},
};
use holdfast_api::{
    client::ClientError,
    types::{
        CreateSnapshot, DeletedVolume, ErrorCode, Reason, SnapshotDetail, SnapshotFilter,
        SnapshotState, SnapshotStatus,
    },
};
use tonic::Status;

/// The largest page of snapshots that the node's API returns.
const API_PAGE_MAX: u32 = 1000;

impl ControllerService {
    /// Returns the snapshot if it exists and is ready. CSI does not show one that is being created.
    pub(super) async fn lookup_snapshot(&self, id: &str) -> Result<Option<SnapshotStatus>, Status> {
        require(id, "snapshot id")?;
        if !is_snapshot_handle(id) {
            return Ok(None);
        }
        let snapshot = self.client.snapshot(id, SnapshotDetail::default()).await;
        Ok(found(snapshot, Reason::NoSnapshot)?.filter(is_ready))
    }

    pub(super) async fn find_snapshot(&self, id: &str) -> Result<SnapshotStatus, Status> {
        self.lookup_snapshot(id).await?.ok_or_else(|| not_found(id))
    }

    /// Returns the snapshot or the backup that has this id.
    pub(super) async fn describe_snapshot(
        &self,
        id: &str,
    ) -> Result<Option<proto::Snapshot>, Status> {
        Ok(match BackupHandle::parse(id) {
            Some(handle) => self.lookup_backup(handle).await?.as_ref().map(describe::backup),
            None => self.lookup_snapshot(id).await?.as_ref().map(describe::snapshot),
        })
    }

    pub(super) async fn take_snapshot(
        &self,
        request: proto::CreateSnapshotRequest,
    ) -> Result<proto::Snapshot, Status> {
        require(&request.name, "name")?;
        require(&request.source_volume_id, "source volume id")?;
        let SnapshotParameters { target, labels } = SnapshotParameters::of(&request.parameters)?;
        let create = CreateSnapshot { name: snapshot_name(&request.name), labels };
        let (this, name) = (self.clone(), create.name.clone());
        let work = async move {
            let source_volume_id = request.source_volume_id;
            let Some(target) = target else {
                let snapshot = this.ensure_snapshot(&source_volume_id, &create).await?;
                return Ok(describe::snapshot(&snapshot));
            };
            let backup = this.ensure_backup(&source_volume_id, &target, &create.name).await?;
            // Report the requested volume as the source. The backup names the stored volume, whose
            // id differs for a promoted standby.
            Ok(proto::Snapshot { source_volume_id, ..describe::backup(&backup) })
        };
        self.snapshot_locks.take(&name, work).await
    }

    async fn ensure_snapshot(
        &self,
        volume_id: &str,
        create: &CreateSnapshot,
    ) -> Result<SnapshotStatus, Status> {
        // Search all volumes for the name. A CSI name is unique in the cluster, but a Holdfast name
        // only within its volume. Looking first also lets a retry succeed after the volume has been
        // deleted.
        let filter = SnapshotFilter { name: Some(create.name.clone()), ..Default::default() };
        let namesakes = self.client.all_snapshots(filter).await.map_err(of_api)?;
        match (namesakes.iter().find(|it| is_of(it, volume_id)), namesakes.first()) {
            (Some(existing), _) if is_ready(existing) => return Ok(existing.clone()),
            (None, Some(other)) => {
                return Err(Status::already_exists(format!(
                    "snapshot {} already exists for a different volume, {}",
                    other.name, other.volume
                )));
            }
            _ => {}
        }
        let volume = self.find(volume_id).await?;
        let created = self.only(Some(volume.id)).create_snapshot(&volume.name, create).await;
        created.map_err(of_api)
    }

    pub(super) async fn remove_snapshot(&self, id: &str) -> Result<(), Status> {
        if let Some(handle) = BackupHandle::parse(id) {
            return self.remove_backup(handle).await;
        }
        if let Some(group) = self.lookup_snapshot(id).await?.and_then(|it| it.group_id) {
            return Err(Status::invalid_argument(format!(
                "snapshot {id} is part of group snapshot {group}; delete the group instead"
            )));
        }
        if !is_snapshot_handle(id) {
            return Ok(());
        }
        // This node's catalogue may lag and lack the snapshot. The deletion is sent anyway, because
        // only a write goes through the metadata group.
        found(self.client.delete_snapshot(id).await, Reason::NoSnapshot).map(drop)
    }

    /// Deletes the snapshots that the schedules of a deleted volume's class have taken. They have no
    /// Kubernetes object and no longer expire, so nothing else would free their space.
    pub(super) async fn remove_scheduled(&self, name: &str, id: &str) -> Result<(), Status> {
        let filter = SnapshotFilter { volume: Some(name.to_owned()), ..Default::default() };
        // A node of an earlier release does not support snapshots.
        let all =
            found(self.client.all_snapshots(filter).await, Reason::NoPath)?.unwrap_or_default();
        let is_of_class = |it: &&SnapshotStatus| {
            it.volume_id == id
                && it.schedule.as_ref().is_some_and(|it| it.starts_with(SNAPSHOT_PREFIX))
        };
        let own: Vec<_> = all.iter().filter(is_of_class).filter(|it| it.volume_deleted).collect();
        // A volume in the trash keeps them until it is purged.
        let is_this = |it: &DeletedVolume| it.id == id;
        if own.is_empty() || self.client.trash().await.map_err(of_api)?.iter().any(is_this) {
            return Ok(());
        }
        for snapshot in own {
            self.remove_snapshot(&snapshot.id).await?;
        }
        Ok(())
    }

    /// Returns a page of snapshots, and the token for the next page.
    pub(super) async fn snapshot_page(
        &self,
        request: &proto::ListSnapshotsRequest,
    ) -> Result<(Vec<proto::Snapshot>, String), Status> {
        let Page { after, most } = Page::of(request.max_entries, &request.starting_token)?;
        let source = request.source_volume_id.as_str();
        let selected =
            |it: &SnapshotStatus| is_ready(it) && (source.is_empty() || is_of(it, source));
        if !request.snapshot_id.is_empty() {
            let is_selected = |it: &proto::Snapshot| {
                let (name, id) = it.source_volume_id.split_once('.').unwrap_or_default();
                source.is_empty() || VolumeHandle::names(source, name, id)
            };
            let found = self.describe_snapshot(&request.snapshot_id).await?;
            return Ok((found.into_iter().filter(is_selected).collect(), String::new()));
        }
        let volume = VolumeHandle::parse(source).map(|handle| handle.name);
        if volume.is_none() && !source.is_empty() {
            return Ok(Default::default());
        }
        let mut filter = SnapshotFilter { volume, after, ..Default::default() };
        let mut found = Vec::new();
        while found.len() < most {
            let wanted = u32::try_from(most - found.len()).unwrap_or(u32::MAX);
            filter.limit = Some(wanted.min(API_PAGE_MAX));
            let page =
                self.client.snapshots(filter.clone()).await.map_err(|error| match error {
                    ClientError::Refused(body) if body.code == ErrorCode::Invalid => {
                        Page::invalid_token(&request.starting_token)
                    }
                    error => of_api(error),
                })?;
            found.extend(page.snapshots.iter().filter(|it| selected(it)).map(describe::snapshot));
            filter.after = page.next;
            if filter.after.is_none() {
                break;
            }
        }
        Ok((found, Page::token(filter.after.as_deref())))
    }
}

pub(super) fn not_found(id: &str) -> Status {
    Status::not_found(format!("there is no snapshot {id}"))
}

fn is_ready(snapshot: &SnapshotStatus) -> bool {
    snapshot.state == SnapshotState::Ready
}

/// Whether the snapshot was taken of the volume with this CSI id.
pub(super) fn is_of(snapshot: &SnapshotStatus, volume_id: &str) -> bool {
    VolumeHandle::names(volume_id, &snapshot.volume, &snapshot.volume_id)
}
