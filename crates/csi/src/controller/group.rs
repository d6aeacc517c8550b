//! The CSI group controller service, which snapshots several volumes at one write-ordered instant.

use super::{ControllerService, describe, snapshot::is_of};
use crate::{
    ids::{is_snapshot_handle, snapshot_name},
    parameters::SnapshotParameters,
    proto::{self, group_controller_server::GroupController},
    status::{found, missing, of_api, require},
};
use holdfast_api::types::{
    CreateSnapshotGroup, Reason, SnapshotGroupStatus, SnapshotState, SnapshotStatus,
};
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

impl ControllerService {
    /// Returns the group with this id or name, if it exists and is ready.
    async fn lookup_group(&self, id: &str) -> Result<Option<SnapshotGroupStatus>, Status> {
        require(id, "group snapshot id")?;
        if !is_snapshot_handle(id) {
            return Ok(None);
        }
        let group = found(self.client.snapshot_group(id).await, Reason::NoSnapshot)?;
        Ok(group.filter(|group| group.state == SnapshotState::Ready))
    }

    async fn ensure_group(
        &self,
        volume_ids: &BTreeSet<String>,
        mut create: CreateSnapshotGroup,
    ) -> Result<SnapshotGroupStatus, Status> {
        // Looking first lets a retry succeed after a volume has been deleted.
        let group = match self.lookup_group(&create.name).await? {
            Some(existing) => existing,
            None => {
                for volume_id in volume_ids {
                    create.volumes.push(self.find(volume_id).await?.name);
                }
                self.client.create_snapshot_group(&create).await.map_err(of_api)?
            }
        };
        let is_covered = |volume_id: &String| group.snapshots.iter().any(|it| is_of(it, volume_id));
        if group.snapshots.len() != volume_ids.len() || !volume_ids.iter().all(is_covered) {
            return Err(Status::already_exists(format!(
                "group snapshot {} already exists for different volumes",
                group.name
            )));
        }
        Ok(group)
    }

    /// Checks the caller's list of a group's snapshots. The list may still name deleted snapshots,
    /// because the group could otherwise never be deleted after the loss of one.
    async fn check_members(
        &self,
        group: &SnapshotGroupStatus,
        listed: &[String],
    ) -> Result<(), Status> {
        let is = |member: &SnapshotStatus, id: &str| member.id == id || member.full_name() == id;
        let mismatch = |what: String| {
            Err(Status::invalid_argument(format!(
                "the snapshot ids do not match group snapshot {}: {what}",
                group.name
            )))
        };
        for member in &group.snapshots {
            if !listed.iter().any(|id| is(member, id)) {
                return mismatch(format!("its snapshot {} is not listed", member.id));
            }
        }
        for id in listed {
            let is_member = group.snapshots.iter().any(|member| is(member, id));
            if !is_member && self.lookup_snapshot(id).await?.is_some() {
                return mismatch(format!("snapshot {id} is not part of it"));
            }
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl GroupController for ControllerService {
    async fn group_controller_get_capabilities(
        &self,
        _: Request<proto::GroupControllerGetCapabilitiesRequest>,
    ) -> Result<Response<proto::GroupControllerGetCapabilitiesResponse>, Status> {
        use proto::group_controller_service_capability::{Rpc, Type, rpc};
        let rpc = Rpc { r#type: rpc::Type::CreateDeleteGetVolumeGroupSnapshot as i32 };
        let capabilities =
            vec![proto::GroupControllerServiceCapability { r#type: Some(Type::Rpc(rpc)) }];
        Ok(Response::new(proto::GroupControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn create_volume_group_snapshot(
        &self,
        request: Request<proto::CreateVolumeGroupSnapshotRequest>,
    ) -> Result<Response<proto::CreateVolumeGroupSnapshotResponse>, Status> {
        let request = request.into_inner();
        require(&request.name, "name")?;
        if request.source_volume_ids.is_empty() {
            return Err(missing("source volume ids"));
        }
        let (this, name) = (self.clone(), snapshot_name(&request.name));
        let SnapshotParameters { target, labels } = SnapshotParameters::of(&request.parameters)?;
        if target.is_some() {
            return Err(Status::invalid_argument(
                "a group snapshot cannot be a backup; use a class without `type: backup`, and back \
                 the group up with `holdfast backup create`",
            ));
        }
        let create = CreateSnapshotGroup { name: name.clone(), volumes: Vec::new(), labels };
        let volume_ids = request.source_volume_ids.into_iter().collect();
        let work = async move { this.ensure_group(&volume_ids, create).await };
        let group_snapshot = Some(describe::group(&self.snapshot_locks.take(&name, work).await?));
        Ok(Response::new(proto::CreateVolumeGroupSnapshotResponse { group_snapshot }))
    }

    async fn delete_volume_group_snapshot(
        &self,
        request: Request<proto::DeleteVolumeGroupSnapshotRequest>,
    ) -> Result<Response<proto::DeleteVolumeGroupSnapshotResponse>, Status> {
        let request = request.into_inner();
        let id = &request.group_snapshot_id;
        if let Some(group) = self.lookup_group(id).await? {
            self.check_members(&group, &request.snapshot_ids).await?;
        }
        // This node's catalogue may lag and lack the group. The deletion is sent anyway, because
        // only a write goes through the metadata group.
        if is_snapshot_handle(id) {
            found(self.client.delete_snapshot_group(id).await, Reason::NoSnapshot)?;
        }
        Ok(Response::new(proto::DeleteVolumeGroupSnapshotResponse {}))
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<proto::GetVolumeGroupSnapshotRequest>,
    ) -> Result<Response<proto::GetVolumeGroupSnapshotResponse>, Status> {
        let request = request.into_inner();
        let id = &request.group_snapshot_id;
        let group = self.lookup_group(id).await?;
        let group =
            group.ok_or_else(|| Status::not_found(format!("there is no group snapshot {id}")))?;
        self.check_members(&group, &request.snapshot_ids).await?;
        if request.snapshot_ids.len() > group.snapshots.len() {
            return Err(Status::invalid_argument(format!(
                "group snapshot {} has only {} of the {} listed snapshots",
                group.name,
                group.snapshots.len(),
                request.snapshot_ids.len()
            )));
        }
        let group_snapshot = Some(describe::group(&group));
        Ok(Response::new(proto::GetVolumeGroupSnapshotResponse { group_snapshot }))
    }
}
