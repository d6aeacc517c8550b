//! Connections between nodes. One listener takes them all: the first frame says what
//! a connection is for. The metadata group's, and what nodes ask each other for
//! the management API, stay on the control plane; the data plane's move to the shard.

mod backup_query;
mod diagnostics_query;
mod error;
#[cfg(test)]
mod golden;
mod health_query;
mod listener;
mod pool;
mod query;
mod records;
mod snapshot_query;
mod space_query;
#[cfg(test)]
mod tests;

pub(crate) use backup_query::{BackupQuery, TransferReport, TransferRole};
pub(crate) use diagnostics_query::{
    CpuTime, DiagnosticsQuery, DiagnosticsResponse, DiskSample, DiskWork, Exceptions, IoSample,
    LoadSample, MemberTrace, ProbeReport, RebuildSample, ShardSample, ThrottledSample, Trend,
    VolumeSample, VolumeTrace,
};
pub(crate) use error::QueryError;
pub(crate) use health_query::{HealthHistory, Onset, Subject, Task, TaskKind, Vitals};
pub(crate) use listener::{PeerHandler, PeerListener, RelayOrigin, until_stopped};
pub(crate) use pool::PeerPool;
pub(crate) use query::{
    ClientReport, DiskReport, EngineReport, LocalEvent, LogEnd, MemberReport, NodeReport,
    OrphanReplica, PeerQuery, PeerResponse, RebuildReport, ReplicaReport, ScrubRecord,
    SlotChecksums, SurvivingState, UsageReport,
};
pub(crate) use records::{AuditRecord, IoCounters, RecoveryReport};
pub(crate) use snapshot_query::{SnapshotQuery, SnapshotResponse};
pub(crate) use space_query::{SpaceQuery, SpaceResponse};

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
pub(crate) async fn enforce_level(identity: NodeIdentity, meta: MetaGroup) {
    let mut catalogue = meta.catalogue();
    loop {
        let level = catalogue.borrow_and_update().feature_level();
        identity.gate.set_version_min(if level > level_of(1) { level.get() } else { 1 });
        if catalogue.changed().await.is_err() {
            return;
        }
    }
}

/// Who this node is, to others. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct NodeIdentity {
    pub(crate) node: NodeId,
    gate: PeerGate,
    cluster: Arc<OnceLock<ClusterId>>,
}

impl NodeIdentity {
    /// A node that is in no cluster, as far as is known yet.
    pub(crate) fn new(node: NodeId, gate: PeerGate) -> Self {
        Self { node, gate, cluster: Arc::default() }
    }

    /// Its cluster.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// It is part of this cluster, for ever.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        // Said again, it is the same one: a cluster's id never changes.
        let _ = self.cluster.set(cluster);
    }
}
