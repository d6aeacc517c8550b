//! What every part of the node needs: who it is, and how to reach the metadata group,
//! the shard and the other nodes.

use crate::{
    PlacementConfig,
    cluster::events::EventLog,
    cluster::portals::Portals,
    cluster::reports,
    controllers::attachments::Attachments,
    controllers::scrub::{ScrubRecord, ScrubSchedule},
    frontends::clients::ClientRegistry,
    frontends::exports::ExportList,
    frontends::partition_check::SectorSizeMismatches,
    peer::{
        NodeReport, PeerPool, PeerQuery, PeerResponse, RebuildReport, SurvivingState, UsageReport,
    },
    security::Security,
    storage::added_disks::AddedDisks,
    storage::disks::DiskInventory,
    storage::known_disks::KnownDisks,
    storage::space::SpaceReport,
};
use holdfast_engine::runtime::{ShardGone, ShardHandle};
use holdfast_meta::repair_controller::RepairPolicy;
use holdfast_meta::{Catalogue, Command, CommandOutcome, MetaGroup, Node, ProposeError, Volume};
use holdfast_types::{NodeId, ReplicaId, VolumeId};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::task::JoinSet;

/// Longest wait for the metadata group to agree on one command: an election or two.
pub(crate) const PROPOSE_MAX: Duration = Duration::from_secs(10);
/// Longest wait for another node's report; one that is alive answers in milliseconds.
pub(crate) const REPORT_MAX: Duration = Duration::from_millis(1500);
/// The same for a node that has been silent for [`SILENT_MS`]. One without power refuses no connection, and would hold
/// up every step that moves its volumes elsewhere.
const SILENT_REPORT_MAX: Duration = Duration::from_millis(200);
/// Longer than it takes a node that starts to connect to the others.
const SILENT_MS: u64 = 3000;

/// This node as a member of its cluster. Clones share everything.
#[derive(Clone)]
pub(crate) struct NodeContext {
    inner: Arc<NodeContextInner>,
}

/// See [`NodeContext`].
pub(crate) struct NodeContextInner {
    /// Who it is, and where it is found.
    pub(crate) me: Node,
    pub(crate) meta: MetaGroup,
    pub(crate) shard: ShardHandle,
    pub(crate) links: PeerPool,
    pub(crate) security: Security,
    pub(crate) exports: ExportList,
    pub(crate) portals: Portals,
    pub(crate) clients: ClientRegistry,
    pub(crate) sector_mismatches: SectorSizeMismatches,
    pub(crate) attachments: Attachments,
    pub(crate) disks: DiskInventory,
    /// Why the next start would not find the data directory as it is now.
    pub(crate) data_dir_fault: std::sync::Mutex<Option<String>>,
    pub(crate) added_disks: AddedDisks,
    pub(crate) known_disks: KnownDisks,
    pub(crate) scrubs: ScrubSchedule,
    pub(crate) events: EventLog,
    /// By which rules replicas are placed and replaced.
    pub(crate) rules: RepairPolicy,
    /// What this node and its disks are tagged with.
    pub(crate) placement: PlacementConfig,
    /// How many distinct seeds this node was started with.
    pub(crate) seed_count: usize,
}

impl std::ops::Deref for NodeContext {
    type Target = NodeContextInner;

    fn deref(&self) -> &NodeContextInner {
        &self.inner
    }
}

impl NodeContext {
    pub(crate) fn new(inner: NodeContextInner) -> Self {
        Self { inner: Arc::new(inner) }
    }

    /// The catalogue as applied here.
    pub(crate) fn catalogue(&self) -> Arc<Catalogue> {
        self.meta.catalogue().borrow().clone()
    }

    /// A volume, as the catalogue has it here.
    pub(crate) fn volume(&self, id: VolumeId) -> Option<Volume> {
        self.catalogue().volume(id).cloned()
    }

    /// Has the metadata group agree on a command.
    pub(crate) async fn propose(&self, command: Command) -> Result<CommandOutcome, ProposeError> {
        self.meta.propose(command, PROPOSE_MAX).await
    }

    /// Whether the engine of a volume serves on this node.
    pub(crate) async fn serves(&self, volume: VolumeId) -> Result<bool, ShardGone> {
        self.shard.run(move |shard| async move { shard.volume(volume).is_some() }).await
    }

    /// Asks any node, this one included.
    pub(crate) async fn query(
        &self,
        node: NodeId,
        question: PeerQuery,
        within: Duration,
    ) -> Result<PeerResponse, String> {
        if node == self.me.id {
            return match reports::handle_query(self, question).await {
                PeerResponse::Failed(reason) => Err(reason),
                answer => Ok(answer),
            };
        }
        let Some(address) = self.catalogue().node(node).map(|node| node.peer.clone()) else {
            return Err(format!("there is no node {node} in the cluster any more"));
        };
        if address.is_empty() {
            return Err(format!("node {node} does not listen for other nodes"));
        }
        let silent = async {
            tokio::time::sleep(SILENT_REPORT_MAX).await;
            self.silent_ms(node).await.filter(|ms| *ms >= SILENT_MS)
        };
        tokio::select! {
            biased;
            answer = self.links.query(node, &address, &question, within) => answer,
            Some(ms) = silent, if within <= REPORT_MAX => Err(format!("timed out after {} s", ms / 1000)),
        }
    }

    /// Asks every node at once.
    pub(crate) async fn query_all(
        &self,
        question: PeerQuery,
        within: Duration,
    ) -> BTreeMap<NodeId, Result<PeerResponse, String>> {
        let others = self.catalogue();
        let others = others.nodes().map(|node| node.id).filter(|node| *node != self.me.id);
        let ask = |node| {
            let (member, question) = (self.clone(), question.clone());
            async move { (node, member.query(node, question, within).await) }
        };
        let asked: JoinSet<_> = others.chain([self.me.id]).map(ask).collect();
        asked.join_all().await.into_iter().collect()
    }

    /// For how long nothing was heard of another node, at least; `None` while it is there.
    pub(crate) async fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.shard.run(move |shard| async move { shard.silent_ms(node) }).await.ok().flatten()
    }

    /// How a volume is used on a node, as far as that says so.
    pub(crate) async fn usage(&self, node: NodeId, volume: VolumeId) -> UsageReport {
        match self.query(node, PeerQuery::Usage { volume }, REPORT_MAX).await {
            Ok(PeerResponse::Usage(usage)) => usage,
            _ => UsageReport::default(),
        }
    }

    /// How far a node is with filling its replica of a volume, if it says so: earlier releases do not.
    pub(crate) async fn rebuild_progress(
        &self,
        node: NodeId,
        volume: VolumeId,
    ) -> Option<RebuildReport> {
        match self.query(node, PeerQuery::RebuildProgress { volume }, REPORT_MAX).await {
            Ok(PeerResponse::RebuildProgress(fill)) => fill,
            _ => None,
        }
    }

    /// What there is of a volume in a replica on a node, or why that cannot be said.
    pub(crate) async fn surviving_state(
        &self,
        node: NodeId,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Result<SurvivingState, String> {
        match self.query(node, PeerQuery::SurvivingState { volume, replica }, REPORT_MAX).await? {
            PeerResponse::SurvivingState(remains) => Ok(remains),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }

    /// Why nodes take no part in the metadata group at the moment, as far as they say so: earlier releases
    /// do not.
    pub(crate) async fn metadata_faults(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, String> {
        let mut asked = JoinSet::new();
        for node in nodes {
            let member = self.clone();
            asked.spawn(async move {
                match member.query(node, PeerQuery::MetadataFault, REPORT_MAX).await {
                    Ok(PeerResponse::MetadataFault(Some(cause))) => Some((node, cause)),
                    _ => None,
                }
            });
        }
        let mut metadata_fault = BTreeMap::new();
        while let Some(answered) = asked.join_next().await {
            metadata_fault.extend(answered.ok().flatten());
        }
        metadata_fault
    }

    /// How much of the disks of these nodes is taken, as far as they say so: earlier releases do not.
    pub(crate) async fn disk_space(&self, nodes: Vec<NodeId>) -> Vec<SpaceReport> {
        let mut asked = JoinSet::new();
        for node in nodes {
            let member = self.clone();
            asked.spawn(async move {
                match member.query(node, PeerQuery::Space, REPORT_MAX).await {
                    Ok(PeerResponse::Space(disks)) => disks,
                    _ => Vec::new(),
                }
            });
        }
        let mut disks = Vec::new();
        while let Some(answered) = asked.join_next().await {
            disks.extend(answered.unwrap_or_default());
        }
        disks
    }

    /// How far a node is with reading a volume's replicas, as far as that says so; `begin` has it do that.
    pub(crate) async fn scrub_progress(
        &self,
        node: NodeId,
        volume: VolumeId,
        begin: bool,
    ) -> Result<ScrubRecord, String> {
        match self.query(node, PeerQuery::Scrub { volume, begin }, REPORT_MAX).await? {
            PeerResponse::Scrub(scrubbed) => Ok(scrubbed),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }

    /// What the nodes say that answer.
    pub(crate) async fn reports(&self) -> BTreeMap<NodeId, NodeReport> {
        let nodes = self.catalogue().nodes().map(|node| node.id).collect();
        let asked = self.reports_of(nodes).await.into_iter();
        asked.filter_map(|(node, report)| Some((node, report.ok()?))).collect()
    }

    /// How things stand on each of these nodes, or why it does not say.
    pub(crate) async fn reports_of(
        &self,
        nodes: Vec<NodeId>,
    ) -> BTreeMap<NodeId, Result<NodeReport, String>> {
        let mut asked = JoinSet::new();
        for node in nodes {
            let member = self.clone();
            asked.spawn(async move { (node, member.report(node).await) });
        }
        let mut reports = BTreeMap::new();
        while let Some(answered) = asked.join_next().await {
            // One that panicked is one that did not answer.
            if let Ok((node, report)) = answered {
                reports.insert(node, report);
            }
        }
        reports
    }

    /// How things stand on a node.
    pub(crate) async fn report(&self, node: NodeId) -> Result<NodeReport, String> {
        match self.query(node, PeerQuery::Report, REPORT_MAX).await? {
            PeerResponse::Report(report) => Ok(*report),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }
}
