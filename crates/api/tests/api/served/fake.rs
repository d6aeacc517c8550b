//! Implements the API for the parent module's `Daemon`, which answers each [`Call`] with JSON. The
//! fuzz target includes this file too.

use super::Daemon;
use holdfast_api::{
    AccessControl, AuditEvent, Caller, GuardFuture, RequestOrigin, ServerConfig, ServiceFuture,
    types::*,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;

/// A request body follows the semicolon, and must survive a JSON round trip.
macro_rules! forward {
    ($($Api:ident {
        $($name:ident($($arg:ident: $Arg:ty),* $(; $body:ident: $Body:ty)?) -> $Reply:ty;)*
    })*) => {
        /// A service method and its arguments.
        #[derive(Debug)]
        #[allow(non_camel_case_types, dead_code, clippy::large_enum_variant)]
        pub(crate) enum Call {$($($name($($Arg,)* $($Body)?),)*)*}

        $(impl holdfast_api::$Api for Daemon {$(
            async fn $name(&self, $($arg: $Arg,)* $($body: $Body)?) -> ApiResult<$Reply> {
                $(assert_eq!(parse::<$Body>(json!($body)), $body);)?
                self.answer(Call::$name($($arg,)* $($body)?)).await.map(parse)
            }
        )*})*
    };
}

forward! {
    HealthApi {
        live() -> ();
        ready() -> ();
        metrics() -> String;
    }
    ClusterApi {
        version() -> Version;
        status(caller: Caller) -> Status;
        events(since_ms: u64) -> Vec<Event>;
        export_cluster() -> ClusterExport;
        rebalance(; body: RebalanceCluster) -> MovePlan;
    }
    VolumeApi {
        volumes() -> Vec<VolumeStatus>;
        volume(name: String) -> VolumeStatus;
        create_volume(; body: CreateVolume) -> Changed;
        delete_volume(name: String, expect: Expect) -> ();
        resize_volume(name: String, expect: Expect; body: ResizeVolume) -> Changed;
        attach_volume(name: String, expect: Expect; body: AttachVolume) -> Changed;
        detach_volume(name: String, expect: Expect) -> Changed;
        share_volume(name: String, expect: Expect; body: AttachVolume) -> Changed;
        release(name: String, expect: Expect; body: ReleaseVolume) -> Changed;
        move_volume(name: String, expect: Expect; body: MoveVolume) -> Changed;
        relay_volume(name: String, expect: Expect; body: RelayVolume) -> Changed;
        set_replicas(name: String, expect: Expect; body: SetReplicas) -> Changed;
        set_placement(name: String, expect: Expect; body: SetPlacement) -> Changed;
        recovery(name: String) -> Recovery;
        recover_volume(name: String, expect: Expect; body: RecoverVolume) -> Changed;
        orphans() -> Vec<StrayVolume>;
        adopt_volume(name: String) -> Changed;
        scrub_volume(name: String, expect: Expect) -> Changed;
        verify_volume(name: String) -> VerifyReport;
    }
    NodeApi {
        nodes() -> Vec<NodeStatus>;
        join(; body: JoinCluster) -> Vec<NodeStatus>;
        set_scheduling_state(node: String; body: SetDuty) -> NodeStatus;
        remove_node(node: String, force: bool) -> ();
        tag_node(node: String; body: ChangeTags) -> NodeStatus;
        preview_drain(node: String) -> MovePlan;
    }
    DiskApi {
        disks() -> Vec<DiskStatus>;
        add_disk(; body: AddDisk) -> DiskStatus;
        tag_disk(disk: String; body: ChangeTags) -> DiskStatus;
        set_disk_limits(disk: String; body: SetDiskLimits) -> DiskStatus;
        preview_disk_drain(disk: String) -> MovePlan;
        drain_disk(disk: String) -> DiskStatus;
        cancel_disk_drain(disk: String) -> DiskStatus;
        remove_disk(disk: String) -> ();
    }
    TrashApi {}
    SnapshotApi {}
    BackupApi {}
    ScheduleApi {}
    SecurityApi {}
    DiagnosticsApi {}
    ValueApi {}
}

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_str(&value.to_string()).unwrap_or_else(|error| panic!("{value}: {error}"))
}

/// Answers a call without any state. Between them, the refusals use the common error codes.
pub(crate) fn default_answer(call: &Call) -> Result<Value, ErrorBody> {
    use Call::*;
    let refuse = |code| Err(ErrorBody::new(code, "the cause", "the remedy"));
    match call {
        live() | remove_node(..) => Ok(Value::Null),
        metrics() => Ok(json!("up 1\n")),
        version() => Ok(json!({ "version": "1.2.3", "protocol": 7 })),
        export_cluster() => Ok(json!(ClusterExport { text: "{}".to_owned(), stale: None })),
        events(_) | orphans() | nodes() | join(_) | disks() => Ok(json!([])),
        rebalance(_) | preview_drain(_) | preview_disk_drain(_) => Ok(json!(MovePlan::default())),
        ready() => refuse(ErrorCode::Unavailable),
        delete_volume(..) | scrub_volume(..) => refuse(ErrorCode::Conflict),
        verify_volume(_) => refuse(ErrorCode::Timeout),
        add_disk(_) => refuse(ErrorCode::Internal),
        remove_disk(_) => refuse(ErrorCode::Invalid),
        _ => refuse(ErrorCode::NotFound),
    }
}

pub(crate) fn status(volumes: Vec<VolumeStatus>) -> Status {
    Status {
        security: Default::default(),
        version: "0".to_owned(),
        node: "id".to_owned(),
        name: "node1".to_owned(),
        listeners: Vec::new(),
        feature_level: None,
        cluster: Cluster { id: None, leader: None, term: 3, stale: Some("no leader".to_owned()) },
        nodes: Vec::new(),
        disks: Vec::new(),
        volumes,
        conditions: None,
        internal_volumes: Vec::new(),
    }
}

/// A token is the name of a role, and no token means `admin`.
impl AccessControl for Daemon {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        None
    }

    fn advertised(&self) -> &str {
        "node1.example:10829"
    }

    fn identify(&self, _: RequestOrigin, token: Option<&str>) -> ServiceFuture<'_, Caller> {
        let name = token.unwrap_or("admin").to_owned();
        let role = serde_json::from_value(name.clone().into());
        let role = role.map_err(|_| ErrorBody::new(ErrorCode::Unauthorized, "no role", ""));
        Box::pin(async { Ok(Caller { name, role: role?, volume: Some("mine".to_owned()) }) })
    }

    fn audit_refusal(&self, _: AuditEvent, _: &str) {}

    fn audit_start(&self, event: AuditEvent) -> GuardFuture<'_, AuditEntry> {
        self.audit(event.what);
        Box::pin(async { AuditEntry::default() })
    }

    fn audit_outcome(&self, _: AuditEntry) -> GuardFuture<'_, ()> {
        Box::pin(async {})
    }
}
