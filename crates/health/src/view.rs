//! A point-in-time view of the cluster, built from the local catalogue and the nodes' reports.

mod ask;
mod changes;
mod collect;
mod disks;
mod drains;
mod ephemeral;
mod evidence;
mod failover_keys;
mod obstacles;
pub(crate) mod rebuild_progress;
mod restricted;
pub mod search;
mod suspects;
pub mod usage;
mod volumes;

use crate::diagnostics::diagnosis::{Conditions, Evidence};
use holdfast_api::types::{Cluster, NodeDuty, NodeRole, NodeStatus};
use holdfast_cluster::{
    NodeStates, QUORUM_SILENT_MS_MAX, SILENT_MS,
    peer::{NodeReport, Topic},
    uri,
};
use holdfast_local::{disks::UnopenedDisk, space::SpaceReport};
use holdfast_meta::{
    Catalogue, FillLimits, LifecyclePhase, MetaStatus, Node, Presence, SchedulingState, TagOwner,
    Volume,
};
use holdfast_serving::portals::Portals;
use holdfast_types::{DiskId, DriveId, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A snapshot of the cluster: the locally applied catalogue and the status of each reachable node.
pub struct ClusterView {
    me: Node,
    pub(crate) catalogue: Arc<Catalogue>,
    /// The input of the diagnostic rules, derived from the other fields.
    pub(crate) evidence: Evidence,
    pub conditions: Conditions,
    meta: MetaStatus,
    pub states: NodeStates,
    late_topics: BTreeSet<(NodeId, Topic)>,
    spaces: BTreeMap<DriveId, SpaceReport<DriveId>>,
    /// The parts without space. Another part of their drive may have some.
    full_parts: Vec<DiskId>,
    /// The space that only snapshots hold on each disk.
    snapshot_bytes: BTreeMap<DriveId, u64>,
    /// The data in the trash on each drive that is short of space.
    trash_bytes: BTreeMap<DriveId, u64>,
    /// The disks of this node that did not open.
    unopened: Vec<UnopenedDisk>,
    fill_limits: FillLimits,
    /// How long each unreachable node has been silent.
    silent_ms: BTreeMap<NodeId, u64>,
    /// What the leader has heard from each node, if the cluster has compute nodes.
    presence: BTreeMap<NodeId, Presence>,
    /// Where nodes listen for iSCSI initiators.
    portals: Arc<Portals>,
    tls: uri::TlsPolicy,
}

impl ClusterView {
    fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.states.report(node)
    }

    fn metadata_fault(&self, node: NodeId) -> Option<String> {
        self.states.known.get(&node)?.metadata_fault().map(ToString::to_string)
    }

    fn name(&self, node: NodeId) -> String {
        match self.catalogue.node(node) {
            Some(node) => node.name.clone(),
            None if node == self.me.id => self.me.name.clone(),
            None => node.to_string(),
        }
    }

    /// The cluster's id and the state of its metadata group.
    pub fn cluster(&self) -> Cluster {
        let blind_spot = self.conditions.blind_spot.map(str::to_owned);
        Cluster {
            id: self.meta.cluster.map(|id| id.to_string()),
            leader: self.meta.leader.map(|node| self.name(node)),
            term: self.meta.term,
            stale: self.evidence.why_outdated().or(blind_spot),
        }
    }

    /// All nodes, by name.
    pub fn nodes(&self) -> Vec<NodeStatus> {
        self.describe_nodes(self.catalogue.all_nodes().collect())
    }

    /// The nodes whose failure matters, by name.
    pub(crate) fn active_nodes(&self) -> Vec<NodeStatus> {
        let nodes = self.catalogue.active_nodes().chain(self.restricted_with_verdict());
        self.describe_nodes(nodes.collect())
    }

    fn describe_nodes<'a>(&'a self, mut known: Vec<&'a Node>) -> Vec<NodeStatus> {
        if self.catalogue.node(self.me.id).is_none() {
            known.push(&self.me);
        }
        let mut all: Vec<_> = known.into_iter().map(|node| self.node(node)).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    fn node(&self, node: &Node) -> NodeStatus {
        let role = if self.meta.leader == Some(node.id) {
            NodeRole::Leader
        } else if self.meta.voters.contains(&node.id) {
            NodeRole::Voter
        } else if self.meta.learners.contains(&node.id) {
            NodeRole::Learner
        } else {
            NodeRole::None
        };
        let (error, presence) = (self.states.errors.get(&node.id), self.presence.get(&node.id));
        // An idle compute node is not queried, so the leader answers for it.
        let version = match self.report(node.id) {
            Some(report) => Some(report.version.clone()),
            None if error.is_some() => None,
            None => {
                presence.filter(|it| it.silent_ms < SILENT_MS).and_then(|it| it.version.clone())
            }
        };
        // This node times the silence only of the nodes with which it renews leases.
        let from_leader = presence
            .map(|it| it.silent_ms)
            .filter(|_| version.is_none() && (node.is_compute || self.me.is_compute));
        NodeStatus {
            id: node.id.to_string(),
            name: node.name.clone(),
            zone: node.zone.clone(),
            peer: node.peer.clone(),
            api: node.api.clone(),
            nbd: node.nbd.clone(),
            iscsi: self.portals.address(self.me.id, node.id).unwrap_or_default(),
            role,
            duty: match self.catalogue.scheduling_state(node.id) {
                SchedulingState::Full => NodeDuty::Full,
                SchedulingState::Cordoned => NodeDuty::Cordoned,
                SchedulingState::Draining => NodeDuty::Draining,
            },
            compute: node.is_compute,
            tie_breaker: node.is_tie_breaker,
            restricted: node.is_restricted(),
            online: version.is_some(),
            error: error.map(ToString::to_string),
            silent_ms: self.silent_ms.get(&node.id).copied().or(from_leader),
            metadata_fault: self.metadata_fault(node.id),
            version,
            tags: self.tags(TagOwner::Node(node.id)),
        }
    }

    /// The tags set directly on a node or a disk.
    fn tags(&self, tag_owner: TagOwner) -> Vec<String> {
        let (declared, given) = self.catalogue.tags(tag_owner);
        declared.union(&given).map(ToString::to_string).collect()
    }
}

/// Whether a volume counts in the reports of health.
pub(crate) fn has_health(volume: &Volume) -> bool {
    volume.phase == LifecyclePhase::Active && !volume.is_internal() && !volume.is_in_trash()
}

/// Why this node's catalogue may be out of date and changes are refused, if that is so.
pub fn stale_reason(meta: &MetaStatus) -> Option<String> {
    if meta.cluster.is_none() {
        Some("this node is not part of a cluster yet".to_owned())
    } else if let Some(failed) = &meta.failed {
        Some(format!("the metadata group on this node has failed: {failed}"))
    } else if meta.leader.is_none() {
        Some("this node knows of no leader of the metadata group".to_owned())
    } else {
        let silent = meta.quorum_silent_ms.filter(|ms| *ms > QUORUM_SILENT_MS_MAX);
        silent.map(|ms| format!("a majority of the metadata group has not responded for {ms} ms"))
    }
}
