//! Operations on the cluster as a whole.

use crate::{
    Caller,
    operation::{Json, PageKey, Pages, Route, Since, operations, query},
    types::{
        ClusterExport, Event, MovePlan, RebalanceCluster,
        Role::{self, Operator, User, Viewer},
        Status, Version, ZoneRule,
    },
};
use serde::{Deserialize, Serialize};

operations! {
    /// Operations on the cluster as a whole.
    trait ClusterApi, tag "cluster";

    /// Returns this node's program and protocol versions.
    fn version() -> Json<Version>
        = Route::get("/v1/version").without_cluster().roles(&[User, Viewer, Operator]),
        within 10 s, depends on [];

    /// Returns the name and role of the caller, and the name of this node.
    fn caller(context caller: Caller) -> Json<CallerStatus>
        = Route::get("/v1/caller").diagnostic().id("show_caller").roles(&[User, Viewer, Operator]),
        within 10 s, depends on [];

    /// Returns the cluster, nodes, disks and volumes as this node sees them. A `user` token sees
    /// the nodes and its own volume.
    fn status(context caller: Caller) -> Json<Status>
        = Route::get("/v1/status").diagnostic().roles(&[User, Viewer, Operator]),
        within 10 s, depends on [];

    /// Lists events, oldest first, with at most 1000 from each node.
    fn events(query since_ms: Since) -> Pages<Event>
        = Route::get("/v1/events").diagnostic().roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Exports the catalogue as a file from which a lost metadata group can be recovered.
    fn export_cluster() -> Json<ClusterExport>
        = Route::get("/v1/cluster/export").audited(),
        within 10 s, depends on [];

    /// Rebalances disk usage by moving a few replicas at a time, or previews the moves.
    fn rebalance(body rebalance: RebalanceCluster) -> Json<MovePlan>
        = Route::post("/v1/cluster/rebalance").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Raises the feature level as far as all nodes support, which rules out a downgrade.
    fn raise_level(body raise: RaiseLevel) -> Json<FeatureLevelStatus>
        = Route::post("/v1/cluster/raise-level"),
        within 30 s, depends on [Metadata, AllNodes];

    /// Lists the wrapping keys that volumes and backup targets use, and tests each on this node.
    fn wrapping_keys() -> Json<WrappingKeys>
        = Route::get("/v1/wrapping-keys").diagnostic().id("test_wrapping_keys"),
        within 10 s, depends on [];

    /// Returns the room for new volumes with the given settings. It counts the space that the trash
    /// would give up, and assumes that a volume may start degraded.
    fn capacity(query volumes: CapacityQuery) -> Json<Capacity>
        = Route::get("/v1/capacity").id("show_capacity").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Returns the defaults for creating and deleting volumes.
    fn defaults() -> Json<VolumeDefaults>
        = Route::get("/v1/cluster/defaults").id("show_defaults").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Sets the defaults for creating and deleting volumes. Existing volumes do not change.
    fn set_defaults(body defaults: SetDefaults) -> Json<VolumeDefaults>
        = Route::post("/v1/cluster/defaults"),
        within 30 s, depends on [Metadata];
}

/// The settings of the volumes that `GET /v1/capacity` is about. Each has the default of a new volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct CapacityQuery {
    /// The number of replicas.
    pub replicas: Option<u8>,
    /// The fewest replicas with which a volume may start.
    pub min_replicas: Option<u8>,
    /// The number of stripes.
    pub stripes: Option<u8>,
    /// The tags that the disks must have, separated by commas.
    pub tags: Option<String>,
    /// Whether replicas must be in different zones.
    #[cfg_attr(test, param(inline))]
    pub zones: Option<ZoneRule>,
    /// Whether the space is reserved.
    pub reserve: Option<bool>,
}

query!(
    CapacityQuery,
    "give replicas=, min_replicas=, stripes=, tags=, zones=, reserve= or nothing"
);

/// The room for new volumes of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Capacity {
    /// The data that they can hold together.
    pub available_bytes: u64,
    /// The size of the largest one, if a reservation or the limit on overcommitment bounds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub largest_bytes: Option<u64>,
}

/// The settings that apply where the creation or the deletion of a volume leaves them out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct VolumeDefaults {
    /// The number of replicas. If it is absent, a volume gets 3, or one for each node that holds replicas
    /// if those are fewer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The `min_replicas` of a volume with three or more replicas: 1 or 2. It starts as 2, or as 1
    /// if the cluster was formed before release 0.7.
    pub min_replicas: u8,
    /// How long a deleted volume stays in the trash. Volumes are deleted for good if it is zero, or
    /// absent because it was never set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_s: Option<u64>,
    /// Whether the cluster has reached feature level 8, which the trash needs.
    #[serde(default)]
    pub has_trash: bool,
    /// The limit on the combined size of each disk's replicas, in percent of its capacity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommit_percent: Option<u32>,
}

/// The defaults to change. At least one field is required, and the others stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SetDefaults {
    /// The number of replicas of a new volume: 1 to 7, or zero to let it follow the size of the cluster.
    /// It needs feature level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The `min_replicas` of a new volume with three or more replicas: 1 or 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u8>,
    /// How long a deleted volume stays in the trash, up to a year. Zero deletes volumes for good.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_s: Option<u64>,
    /// The limit on the combined size of each disk's replicas, in percent of its capacity. It is at
    /// least 100, or zero for no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommit_percent: Option<u32>,
}

/// The caller of a request, as the responding node has authenticated it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct CallerStatus {
    /// Its name in the audit log.
    pub name: String,
    /// Its role. In a plain cluster, every caller is an admin.
    pub role: Role,
    /// The volume of a `user` token, unless that was deleted.
    pub volume: Option<String>,
    /// The name of the responding node.
    pub node: String,
    /// Whether that node requires TLS and a token over TCP.
    pub secure: bool,
}

/// The wrapping keys that are in use, named as in a volume's `wrapped_by`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct WrappingKeys {
    /// The keys with which the responding node can unwrap.
    pub available: Vec<String>,
    /// The keys that it lacks, or whose key server does not answer.
    pub unavailable: Vec<String>,
}

/// `POST /v1/cluster/raise-level`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RaiseLevel {
    /// Names or ids of nodes that need not answer. If one returns with an older release, it is
    /// refused until it is upgraded.
    #[serde(default)]
    pub without: Vec<String>,
}

/// The cluster's feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct FeatureLevelStatus {
    /// The level in force.
    pub current: u16,
    /// The highest level that the responding node supports.
    pub newest: u16,
    /// One sentence for each node that keeps the cluster from that level.
    pub waits_for: Vec<String>,
}

impl PageKey for Event {
    fn page_key(&self) -> String {
        format!("{:020}\0{}\0{:020}", self.at_ms, self.node, self.number)
    }
}
