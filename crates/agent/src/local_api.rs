//! The operations that devices, the CSI driver and probes need on a restricted node's Unix socket.
//! Its refusals only explain the role, which the storage nodes enforce.

use crate::uplink::{Uplink, unexpected};
use holdfast_api::{
    AccessControl, AuditEvent, BackupApi, Caller, ClusterApi, DiagnosticsApi, DiskApi, GuardFuture,
    HealthApi, NodeApi, RequestOrigin, ScheduleApi, SecurityApi, ServerConfig, ServiceFuture,
    SnapshotApi, TrashApi, ValueApi, VolumeApi,
    operation::Needs,
    types::{
        ApiResult, AuditEntry, ChangeLabels, ErrorBody, ErrorCode, Expect, Status, Version,
        VolumeStatus,
    },
};
use holdfast_cluster::peer::restricted::{Reply, Request};
use std::sync::Arc;

const OPERATIONS: [&str; 6] =
    ["healthz", "readyz", "version", "status", "show_volume", "label_volume"];
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) struct LocalApi {
    pub(crate) uplink: Arc<Uplink>,
    /// The URI of the NBD socket.
    pub(crate) listener: String,
}

fn forbidden() -> ErrorBody {
    let message = "a restricted node can only show and serve the volumes that are attached to it";
    ErrorBody::new(ErrorCode::Forbidden, message, "send the request to a storage node")
}

impl AccessControl for LocalApi {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        None
    }

    fn advertised(&self) -> &str {
        ""
    }

    fn identify(&self, _: RequestOrigin, _: Option<&str>) -> ServiceFuture<'_, Caller> {
        Box::pin(async { Ok(Caller::admin("anybody")) })
    }

    fn offers(&self, operation: &str) -> ApiResult<()> {
        OPERATIONS.contains(&operation).then_some(()).ok_or_else(forbidden)
    }

    fn wait_for_start(&self, needs: Needs) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            if needs == Needs::Nothing { Ok(()) } else { self.uplink.address(None).map(drop) }
        })
    }

    // The storage nodes keep the audit log.
    fn audit_refusal(&self, _: AuditEvent, _: &str) {}

    fn audit_start(&self, _: AuditEvent) -> GuardFuture<'_, AuditEntry> {
        Box::pin(async { AuditEntry::default() })
    }

    fn audit_outcome(&self, _: AuditEntry) -> GuardFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl HealthApi for LocalApi {
    async fn live(&self) -> ApiResult<()> {
        Ok(())
    }

    async fn ready(&self) -> ApiResult<()> {
        self.uplink.check_ready()
    }
}

impl ClusterApi for LocalApi {
    async fn version(&self) -> ApiResult<Version> {
        let protocol = holdfast_wire::peer::PROTOCOL_VERSION;
        Ok(Version { version: VERSION.to_owned(), protocol })
    }

    async fn status(&self, _: Caller) -> ApiResult<Status> {
        let Reply::Status(mut status) = self.uplink.ask(Request::Status).await? else {
            return Err(unexpected());
        };
        status.nodes.iter_mut().for_each(|me| me.version = Some(VERSION.to_owned()));
        let listeners = vec![self.listener.clone()];
        Ok(Status { version: VERSION.to_owned(), listeners, ..*status })
    }
}

impl VolumeApi for LocalApi {
    async fn volume(&self, volume: String) -> ApiResult<VolumeStatus> {
        match self.uplink.ask(Request::Volume { volume }).await? {
            Reply::Volume(status) => Ok(*status),
            _ => Err(unexpected()),
        }
    }

    async fn label_volume(
        &self,
        volume: String,
        expect: Expect,
        change: ChangeLabels,
    ) -> ApiResult<()> {
        let (id, attachment) = expect.if_id.zip(expect.if_attachment).ok_or_else(forbidden)?;
        if change != ChangeLabels::journal_replayed(&id, attachment) {
            return Err(forbidden());
        }
        self.uplink.ask(Request::RecordReplay { volume, attachment }).await.map(drop)
    }
}

impl BackupApi for LocalApi {}
impl DiagnosticsApi for LocalApi {}
impl DiskApi for LocalApi {}
impl NodeApi for LocalApi {}
impl ScheduleApi for LocalApi {}
impl SecurityApi for LocalApi {}
impl SnapshotApi for LocalApi {}
impl TrashApi for LocalApi {}
impl ValueApi for LocalApi {}
