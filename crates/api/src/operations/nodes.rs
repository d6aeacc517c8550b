//! Operations on nodes, and their request bodies.

use crate::{
    operation::{Force, Json, List, Null, PageKey, Pages, Route, operations},
    types::{
        ChangeTags, MovePlan, NodeDuty, NodeStatus,
        Role::{Operator, Viewer},
    },
};
use serde::{Deserialize, Serialize};

operations! {
    /// Operations on nodes.
    trait NodeApi, tag "nodes";

    /// Lists all nodes.
    fn nodes() -> Pages<NodeStatus>
        = Route::get("/v1/nodes").diagnostic().id("list_nodes").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Compares the wall clock of every other node with this node's.
    fn clocks() -> List<NodeClock>
        = Route::get("/v1/clocks").diagnostic().id("list_clocks").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Joins this node to a cluster.
    fn join(body join: JoinCluster) -> List<NodeStatus>
        = Route::post("/v1/nodes/join").id("join_cluster").without_cluster(),
        within 90 s, depends on [Metadata, Node];

    /// Sets a node's scheduling state, to cordon it, drain it or return it to service.
    fn set_scheduling_state(path node, body set: SetDuty) -> Json<NodeStatus>
        = Route::post("/v1/nodes/{node}/duty").id("set_duty")
            .alias("/v1/nodes/{node}/scheduling-state", "set_scheduling_state")
            .roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Adds and removes tags of a node.
    fn tag_node(path node, body change: ChangeTags) -> Json<NodeStatus>
        = Route::post("/v1/nodes/{node}/tags").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Lists the moves that a drain of the node would make.
    fn preview_drain(path node) -> Json<MovePlan>
        = Route::get("/v1/nodes/{node}/drain").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Removes a node from the cluster, by name or id.
    fn remove_node(path node, query force: Force) -> Null
        = Route::delete("/v1/nodes/{node}"),
        within 90 s, depends on [Metadata];

    /// Removes an unreachable node whose machine has left, and keeps the join tokens valid.
    fn forget_node(path node) -> Null
        = Route::post("/v1/nodes/{node}/forget"),
        within 90 s, depends on [Metadata];

    /// Lists the nodes that were removed most recently.
    fn removed_nodes() -> List<RemovedNode>
        = Route::get("/v1/removed-nodes").id("list_removed_nodes").roles(&[Viewer, Operator]),
        within 10 s, depends on [];
}

/// A node that cannot join again under its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RemovedNode {
    /// The node's id.
    pub id: String,
    /// Whether `forget_node` has removed it.
    pub forgotten: bool,
}

impl PageKey for NodeStatus {
    fn page_key(&self) -> String {
        format!("{}\0{}", self.name, self.id)
    }
}

/// Another node's wall clock, relative to that of the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodeClock {
    /// The node's name.
    pub node: String,
    /// The address at which other nodes reach it.
    pub peer: String,
    /// The seconds by which its clock is ahead, to within a second; negative if it is behind.
    pub offset_s: Option<i64>,
    /// Why its clock could not be read.
    pub error: Option<String>,
}

/// The cluster that the node which receives the request joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// The peer address (`HOST:PORT`) of any node of that cluster.
    pub seed: String,
}

/// A change of a node's scheduling state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetDuty {
    /// The node's new scheduling state. The field may also be named `scheduling_state`, and `full`
    /// may be written `schedulable`.
    #[serde(alias = "scheduling_state")]
    pub duty: NodeDuty,
}
