//! The controller services, which manage the volumes and snapshots of the cluster.
//!
//! A volume stays attached to a node until it is unpublished there. Another node can take it
//! earlier only if the first is *gone*, which means that no node has heard from it for
//! [`Config::gone_after`]. The old node is then fenced: requests under its attachment are rejected,
//! so it does not matter whether it is dead or partitioned.

mod backup;
mod capacity;
mod create;
mod describe;
mod group;
mod metadata;
mod publish;
mod share;
mod snapshot;
mod source;
mod trash;

use crate::{
    Config,
    capability::VolumeUsageMode,
    ids::VolumeHandle,
    parameters::{Parameters, atomic_pages, is_luks},
    proto::{self, controller_server::Controller, controller_service_capability::rpc},
    status::{found, missing, of_api, require},
    topology,
    volume_locks::VolumeLocks,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        ChangeLabels, ChangeSettings, Expect, Reason, ResizeVolume, SetPlacement, SetReplicas,
        VolumePatch, VolumePhase, VolumeStatus,
    },
};
use holdfast_kubernetes::{ClaimReader, Shares};
use proto::validate_volume_capabilities_response::Confirmed;
use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};
use tonic::{Request, Response, Status};

/// The capabilities that the controller service advertises.
const CAPABILITIES: [rpc::Type; 16] = [
    rpc::Type::CreateDeleteVolume,
    rpc::Type::PublishUnpublishVolume,
    rpc::Type::PublishReadonly,
    rpc::Type::ListVolumes,
    rpc::Type::ListVolumesPublishedNodes,
    rpc::Type::GetVolume,
    rpc::Type::GetCapacity,
    rpc::Type::ExpandVolume,
    rpc::Type::ModifyVolume,
    rpc::Type::SingleNodeMultiWriter,
    rpc::Type::GetVolumeHealth,
    rpc::Type::ListVolumeHealth,
    rpc::Type::CreateDeleteSnapshot,
    rpc::Type::ListSnapshots,
    rpc::Type::GetSnapshot,
    rpc::Type::CloneVolume,
];

/// The CSI controller service, which creates, attaches, expands, snapshots and deletes volumes.
#[derive(Clone)]
pub(crate) struct ControllerService {
    client: Client,
    gone_after: Duration,
    shares: Option<Shares>,
    claims: Option<ClaimReader>,
    locks: VolumeLocks,
    /// Locks by snapshot or group name, so that creating one does not block calls on its volumes.
    snapshot_locks: VolumeLocks,
    capacity: capacity::Cache,
}

impl ControllerService {
    pub(crate) fn new(config: &Config) -> Self {
        let Config { client, gone_after, shares, claims, .. } = config.clone();
        let (locks, snapshot_locks, capacity) = Default::default();
        Self { client, gone_after, shares, claims, locks, snapshot_locks, capacity }
    }

    /// Checks that this driver can provide a volume with this context in all of these modes.
    fn check_usable(
        &self,
        usages: &[VolumeUsageMode],
        context: &HashMap<String, String>,
    ) -> Result<(), Status> {
        usages.iter().try_for_each(|usage| atomic_pages(context, usage).map(drop))?;
        if usages.iter().any(|usage| usage.share().is_some()) {
            self.shares()?;
            if is_luks(context)? {
                return Err(Status::invalid_argument(
                    "a ReadWriteMany file system cannot use LUKS, because its NFS server does not \
                     receive the passphrase; use `encryption: holdfast`",
                ));
            }
        }
        Ok(())
    }

    /// Returns the id of a volume, or `None` if the handle has no id and there is no such volume.
    async fn id_of(&self, volume: &VolumeHandle) -> Result<Option<String>, Status> {
        if volume.id.is_some() || self.shares.is_none() {
            return Ok(volume.id.clone());
        }
        Ok(found(self.client.volume(&volume.name).await, Reason::NoVolume)?.map(|it| it.id))
    }

    /// Runs `work` under the lock of a volume, given by its handle or name. The work completes even
    /// if the call is cancelled.
    async fn change<T, F>(
        &self,
        volume_id: String,
        work: impl FnOnce(Self, String) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>> + Send + 'static,
        T: Send + 'static,
    {
        require(&volume_id, "volume id")?;
        let name = volume_id.split('.').next().unwrap_or_default().to_owned();
        self.locks.take(&name, work(self.clone(), volume_id)).await
    }

    /// The volume that a request names.
    async fn find(&self, volume_id: &str) -> Result<VolumeStatus, Status> {
        require(volume_id, "volume id")?;
        let none = || Status::not_found(format!("there is no volume {volume_id}"));
        let handle = VolumeHandle::parse(volume_id).ok_or_else(none)?;
        let volume = found(self.client.volume(&handle.name).await, Reason::NoVolume)?;
        volume.filter(|it| it.phase == VolumePhase::Active && handle.is(&it.id)).ok_or_else(none)
    }

    /// Returns a client whose changes require this volume id, so that they cannot affect a later
    /// volume of the same name.
    fn only(&self, if_id: Option<String>) -> Client {
        self.client.expecting(Expect { if_id, ..Expect::default() })
    }

    /// Adds labels to a volume, unless the cluster is too old to store labels.
    async fn label(
        &self,
        volume: &VolumeStatus,
        labels: BTreeMap<String, String>,
    ) -> Result<(), Status> {
        if labels.is_empty() {
            return Ok(());
        }
        let labels = labels.into_iter().map(|(key, value)| (key, Some(value))).collect();
        let change = ChangeLabels { labels };
        match self.only(Some(volume.id.clone())).label_volume(&volume.name, &change).await {
            Err(ClientError::Refused(old))
                if matches!(old.reason, Reason::OldRelease | Reason::NoPath) =>
            {
                Ok(())
            }
            // Return a retryable code. After a final error, the provisioner would assume that no
            // volume was created.
            labelled => labelled.map_err(|error| Status::unavailable(error.to_string())),
        }
    }

    async fn delete(&self, volume_id: &str) -> Result<(), Status> {
        let Some(volume) = VolumeHandle::parse(volume_id) else { return Ok(()) };
        let id = self.id_of(&volume).await?;
        self.discard(volume_id, &volume).await?;
        let Some(id) = id else { return Ok(()) };
        self.delete_share(&id).await?;
        self.remove_scheduled(&volume.name, &id).await
    }

    /// Grows a volume to at least the requested size, and returns the resulting size in bytes.
    async fn expand(&self, volume_id: &str, size: create::SizeRange) -> Result<u64, Status> {
        let volume = self.find(volume_id).await?;
        if volume.size_bytes >= size.least {
            return size.check(volume.size_bytes).map(|()| volume.size_bytes);
        }
        let resize = ResizeVolume { size_bytes: size.least };
        let resized = self.only(Some(volume.id)).resize_volume(&volume.name, &resize).await;
        Ok(resized.map_err(of_api)?.volume.size_bytes)
    }

    async fn modify(&self, volume_id: &str, settings: VolumePatch) -> Result<(), Status> {
        self.set(&self.find(volume_id).await?, settings).await.map_err(of_api)
    }

    /// Changes a volume's settings at once or, on a node of an earlier release, through its routes.
    async fn set(&self, volume: &VolumeStatus, settings: VolumePatch) -> Result<(), ClientError> {
        if settings.is_empty() {
            return Ok(());
        }
        let (name, only) = (&volume.name, self.only(Some(volume.id.clone())));
        if self.client.version().await?.protocol >= ChangeSettings::PROTOCOL_MIN {
            let change = ChangeSettings { settings, dry_run: false };
            return only.change_settings(name, &change).await.map(drop);
        }
        let VolumePatch { replicas, min_replicas, tags, zones, local, reserve, qos, .. } = settings;
        if !qos.is_empty() {
            only.set_qos(name, &qos).await?;
        }
        let placement = SetPlacement { tags, zones, local, reserve, spread_group: None };
        if placement != SetPlacement::default() {
            self.client.set_placement(name, &placement).await?;
        }
        if replicas.or(min_replicas).is_some() {
            let replicas = replicas.unwrap_or(volume.replicas_wanted);
            self.client.set_replicas(name, &SetReplicas { replicas, min_replicas }).await?;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Controller for ControllerService {
    async fn create_volume(
        &self,
        request: Request<proto::CreateVolumeRequest>,
    ) -> Result<Response<proto::CreateVolumeResponse>, Status> {
        let asked = create::VolumeRequest::of(request.into_inner())?;
        let name = asked.create.name.clone();
        let work = |this: Self, _| async move { this.create(&asked).await };
        let made = self.change(name, work).await?;
        Ok(Response::new(proto::CreateVolumeResponse { volume: Some(made) }))
    }

    async fn delete_volume(
        &self,
        request: Request<proto::DeleteVolumeRequest>,
    ) -> Result<Response<proto::DeleteVolumeResponse>, Status> {
        let id = request.into_inner().volume_id;
        self.change(id, |this, id| async move { this.delete(&id).await }).await?;
        Ok(Response::new(proto::DeleteVolumeResponse {}))
    }

    async fn controller_publish_volume(
        &self,
        request: Request<proto::ControllerPublishVolumeRequest>,
    ) -> Result<Response<proto::ControllerPublishVolumeResponse>, Status> {
        let (id, asked) = publish::AttachRequest::of(request.into_inner())?;
        let published = self.change(id, |this, id| async move { this.publish(&id, &asked).await });
        let publish_context = published.await?;
        Ok(Response::new(proto::ControllerPublishVolumeResponse { publish_context }))
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<proto::ControllerUnpublishVolumeRequest>,
    ) -> Result<Response<proto::ControllerUnpublishVolumeResponse>, Status> {
        let proto::ControllerUnpublishVolumeRequest { volume_id, node_id, .. } =
            request.into_inner();
        let work = |this: Self, id: String| async move { this.unpublish(&id, &node_id).await };
        self.change(volume_id, work).await?;
        Ok(Response::new(proto::ControllerUnpublishVolumeResponse {}))
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<proto::ValidateVolumeCapabilitiesRequest>,
    ) -> Result<Response<proto::ValidateVolumeCapabilitiesResponse>, Status> {
        let asked = request.into_inner();
        if asked.volume_capabilities.is_empty() {
            return Err(missing("volume capabilities"));
        }
        self.find(&asked.volume_id).await?;
        let usable = VolumeUsageMode::of_all(&asked.volume_capabilities)
            .and_then(|usages| self.check_usable(&usages, &asked.volume_context))
            .and_then(|()| Parameters::of_new(&asked.parameters, &asked.mutable_parameters));
        let message = usable.as_ref().err().map_or("", Status::message).to_owned();
        let confirmed = usable.ok().map(|_| Confirmed {
            volume_context: asked.volume_context,
            volume_capabilities: asked.volume_capabilities,
            parameters: asked.parameters,
            mutable_parameters: asked.mutable_parameters,
        });
        Ok(Response::new(proto::ValidateVolumeCapabilitiesResponse { confirmed, message }))
    }

    async fn list_volumes(
        &self,
        request: Request<proto::ListVolumesRequest>,
    ) -> Result<Response<proto::ListVolumesResponse>, Status> {
        let proto::ListVolumesRequest { max_entries, starting_token } = request.into_inner();
        let page = describe::Page::of(max_entries, &starting_token)?;
        let volumes = self.client.volumes().await.map_err(of_api)?;
        Ok(Response::new(page.of_volumes(volumes, &self.shares_in_use().await?)))
    }

    async fn get_capacity(
        &self,
        request: Request<proto::GetCapacityRequest>,
    ) -> Result<Response<proto::GetCapacityResponse>, Status> {
        let asked = request.into_inner();
        // Fall back to the defaults if the parameters are invalid. An error here would reach the
        // user only as "not enough free storage". `CreateVolume` refuses invalid parameters, and
        // its message becomes an event of the claim.
        let parameters = Parameters::of_new(&asked.parameters, &[].into()).unwrap_or_default();
        let usable = asked.volume_capabilities.iter().all(|it| {
            VolumeUsageMode::of(Some(it))
                .and_then(|usage| self.check_usable(&[usage], &parameters.context))
                .is_ok()
        });
        // All members report the same capacity. A node whose driver has registered before it joined
        // the cluster reports none.
        let (cache, client) = (&self.capacity, &self.client);
        let is_member = match asked.accessible_topology.as_ref().and_then(topology::node) {
            Some(name) => cache.is_member(client, name).await.map_err(of_api)?,
            None => true,
        };
        let (available, largest) = match usable && is_member {
            true => cache.room(client, asked.parameters, parameters).await.map_err(of_api)?,
            false => (0, 0),
        };
        Ok(Response::new(proto::GetCapacityResponse {
            available_capacity: available.cast_signed(),
            maximum_volume_size: Some(largest.cast_signed()),
            minimum_volume_size: None,
        }))
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<proto::ControllerGetCapabilitiesRequest>,
    ) -> Result<Response<proto::ControllerGetCapabilitiesResponse>, Status> {
        use proto::controller_service_capability::{Rpc, Type};
        let capability = |kind: rpc::Type| proto::ControllerServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: kind as i32 })),
        };
        let capabilities = CAPABILITIES.into_iter().map(capability).collect();
        Ok(Response::new(proto::ControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<proto::ControllerExpandVolumeRequest>,
    ) -> Result<Response<proto::ControllerExpandVolumeResponse>, Status> {
        let asked = request.into_inner();
        let range = asked.capacity_range.ok_or_else(|| missing("capacity range"))?;
        let size = create::SizeRange::of(Some(&range))?;
        let work = |this: Self, id: String| async move { this.expand(&id, size).await };
        let bytes = self.change(asked.volume_id, work).await?;
        Ok(Response::new(proto::ControllerExpandVolumeResponse {
            capacity_bytes: bytes.cast_signed(),
            node_expansion_required: true,
        }))
    }

    async fn controller_get_volume(
        &self,
        request: Request<proto::ControllerGetVolumeRequest>,
    ) -> Result<Response<proto::ControllerGetVolumeResponse>, Status> {
        let volume = self.find(&request.into_inner().volume_id).await?;
        let published_node_ids =
            describe::published(&volume, self.share_of(&volume.id).await?.as_ref());
        Ok(Response::new(proto::ControllerGetVolumeResponse {
            volume: Some(describe::volume(&volume)),
            status: Some(proto::controller_get_volume_response::VolumeStatus {
                published_node_ids,
            }),
        }))
    }

    async fn controller_modify_volume(
        &self,
        request: Request<proto::ControllerModifyVolumeRequest>,
    ) -> Result<Response<proto::ControllerModifyVolumeResponse>, Status> {
        let asked = request.into_inner();
        self.find(&asked.volume_id).await?;
        let to = Parameters::of_change(&asked.mutable_parameters)?;
        let work = |this: Self, id: String| async move { this.modify(&id, to.settings).await };
        self.change(asked.volume_id, work).await?;
        Ok(Response::new(proto::ControllerModifyVolumeResponse {}))
    }

    async fn controller_get_volume_health(
        &self,
        request: Request<proto::ControllerGetVolumeHealthRequest>,
    ) -> Result<Response<proto::ControllerGetVolumeHealthResponse>, Status> {
        let volume = self.find(&request.into_inner().volume_id).await?;
        let volume_health = Some(describe::health(&volume));
        Ok(Response::new(proto::ControllerGetVolumeHealthResponse { volume_health }))
    }

    async fn controller_list_volume_health(
        &self,
        request: Request<proto::ControllerListVolumeHealthRequest>,
    ) -> Result<Response<proto::ControllerListVolumeHealthResponse>, Status> {
        let asked = request.into_inner();
        let page = describe::Page::of(asked.max_entries, &asked.starting_token)?;
        let volumes = self.client.volumes().await.map_err(of_api)?;
        Ok(Response::new(page.of_health(volumes)))
    }

    async fn create_snapshot(
        &self,
        request: Request<proto::CreateSnapshotRequest>,
    ) -> Result<Response<proto::CreateSnapshotResponse>, Status> {
        let snapshot = Some(self.take_snapshot(request.into_inner()).await?);
        Ok(Response::new(proto::CreateSnapshotResponse { snapshot }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<proto::DeleteSnapshotRequest>,
    ) -> Result<Response<proto::DeleteSnapshotResponse>, Status> {
        self.remove_snapshot(&request.into_inner().snapshot_id).await?;
        Ok(Response::new(proto::DeleteSnapshotResponse {}))
    }

    async fn list_snapshots(
        &self,
        request: Request<proto::ListSnapshotsRequest>,
    ) -> Result<Response<proto::ListSnapshotsResponse>, Status> {
        let (snapshots, next_token) = self.snapshot_page(&request.into_inner()).await?;
        let entry = |it| proto::list_snapshots_response::Entry { snapshot: Some(it) };
        let entries = snapshots.into_iter().map(entry).collect();
        Ok(Response::new(proto::ListSnapshotsResponse { entries, next_token }))
    }

    async fn get_snapshot(
        &self,
        request: Request<proto::GetSnapshotRequest>,
    ) -> Result<Response<proto::GetSnapshotResponse>, Status> {
        let id = request.into_inner().snapshot_id;
        let found = self.describe_snapshot(&id).await?.ok_or_else(|| snapshot::not_found(&id))?;
        Ok(Response::new(proto::GetSnapshotResponse { snapshot: Some(found) }))
    }
}
