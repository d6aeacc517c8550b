//! Connections between nodes. One listener accepts them all, and the first frame states each
//! connection's purpose. Raft traffic and queries stay on the control plane, while data plane
//! connections move to a shard.

mod backup_query;
mod diagnostics_query;
mod drives;
mod encoding;
mod error;
#[cfg(test)]
mod golden;
mod health_query;
mod listener;
mod paths;
mod pool;
mod prober;
mod query;
mod reason;
mod records;
pub mod released;
mod reports;
pub mod restricted;
mod routes;
mod snapshot_query;
mod space_query;
mod state;
#[cfg(test)]
mod tests;
mod tunnel;

pub use backup_query::{BackupQuery, TransferReport, TransferRole, ViewRead};
pub use diagnostics_query::{
    CpuTime, CurrentSet, CutOffUser, DiagnosticsQuery, DiagnosticsResponse, DiskSample, DiskWork,
    Exceptions, IoSample, LoadSample, MapCacheSample, MemberTrace, ProbeReport, RebuildSample,
    ShardSample, ThrottledSample, Trend, VolumeSample, VolumeTrace,
};
pub use error::QueryError;
pub use health_query::{DiskPace, HealthHistory, Onset, Subject, Task, TaskKind};
pub use listener::{PeerHandler, PeerListener, RelayOrigin, until_stopped};
pub use paths::{PathFault, Symptom};
pub use pool::PeerPool;
pub use prober::probe_paths;
pub(crate) use prober::{fails_test, suspect_paths};
pub use query::{PeerQuery, PeerResponse};
pub use reason::{Fault, FaultKind, Obstacle, ObstacleKind};
pub use records::{AuditRecord, IoCounters, RecoveryReport};
pub use reports::{
    ClientReport, DiskReport, EngineReport, LocalEvent, LogEnd, MemberReport, NodeReport,
    OrphanReplica, RebuildReport, ReplicaReport, ScrubRecord, SlotChecksums, StaleVolume,
    SurvivingState, UsageReport,
};
pub use routes::Router;
pub use snapshot_query::{SnapshotQuery, SnapshotResponse};
pub use space_query::{ClaimState, ReservedQuery, Room, SpaceClaim, SpaceQuery, SpaceResponse};
pub use state::{ClientWaits, NodeState, PortalAddresses, StateRequest, Topic, Vitals};
pub use tunnel::splice;

use holdfast_link::gate::PeerGate;
use holdfast_meta::{FeatureLevel, MetaGroup};
use holdfast_types::{ClusterId, NodeId};
use holdfast_wire::peer::PROTOCOL_VERSION;
use std::sync::{Arc, OnceLock};

const _: () = assert!(PROTOCOL_VERSION == FeatureLevel::NEWEST.get());

/// The highest feature level that a node with this protocol version may support. Releases 0.1 and
/// 0.2 both speak version 1.
fn level_of(version: u16) -> FeatureLevel {
    FeatureLevel::new(version).max(FeatureLevel::V2)
}

/// Keeps this node from dialling nodes below the cluster's feature level. Runs until it is dropped.
pub async fn enforce_level(identity: NodeIdentity, meta: MetaGroup) {
    let mut catalogue = meta.catalogue();
    loop {
        let level = catalogue.borrow_and_update().feature_level();
        identity.gate.set_version_min(if level > level_of(1) { level.get() } else { 1 });
        if catalogue.changed().await.is_err() {
            return;
        }
    }
}

/// The identity that this node presents to its peers. Cloned handles share the same state.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    pub(crate) node: NodeId,
    gate: PeerGate,
    cluster: Arc<OnceLock<ClusterId>>,
}

impl NodeIdentity {
    /// Creates an identity whose cluster is not known yet.
    pub fn new(node: NodeId, gate: PeerGate) -> Self {
        Self { node, gate, cluster: Arc::default() }
    }

    /// Returns `None` until the node has formed or joined a cluster.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// Sets the node's cluster permanently.
    pub fn set_cluster(&self, cluster: ClusterId) {
        // A repeated call passes the same id, because a cluster's id never changes.
        let _ = self.cluster.set(cluster);
    }
}
