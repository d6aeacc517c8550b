//! What every part of the node needs: who it is, and how to reach the metadata group,
//! the shard and the other nodes.

use crate::{
    PlaceConfig,
    added::AddedDisks,
    attachments::Attachments,
    clients::Clients,
    disks::Inventory,
    events::Events,
    exports::ExportList,
    opened::OpenedDisks,
    partitions::Misfits,
    peer::{Answer, Ask, Links, LocalFill, LocalUsage, Remains, Report},
    portals::Portals,
    report,
    scrub::{Scrubbed, Scrubs},
    security::Security,
    space::LocalSpace,
};
use holdfast_engine::runtime::{ShardGone, ShardHandle};
use holdfast_meta::caretaker::Rules;
use holdfast_meta::{Catalogue, Command, MetaGroup, Node, Outcome, ProposeError, Volume};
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
pub(crate) struct Member {
    inner: Arc<Inner>,
}

/// See [`Member`].
pub(crate) struct Inner {
    /// Who it is, and where it is found.
    pub(crate) me: Node,
    pub(crate) meta: MetaGroup,
    pub(crate) shard: ShardHandle,
    pub(crate) links: Links,
    pub(crate) security: Security,
    pub(crate) exports: ExportList,
    pub(crate) portals: Portals,
    pub(crate) clients: Clients,
    pub(crate) misfits: Misfits,
    pub(crate) attachments: Attachments,
    pub(crate) disks: Inventory,
    /// Why the next start would not find the data directory as it is now.
    pub(crate) data_dir_fault: std::sync::Mutex<Option<String>>,
    pub(crate) added: AddedDisks,
    pub(crate) opened: OpenedDisks,
    pub(crate) scrubs: Scrubs,
    pub(crate) events: Events,
    /// By which rules replicas are placed and replaced.
    pub(crate) rules: Rules,
    /// What this node and its disks are tagged with.
    pub(crate) places: PlaceConfig,
    /// How many distinct seeds this node was started with.
    pub(crate) seed_count: usize,
}

impl std::ops::Deref for Member {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.inner
    }
}

impl Member {
    pub(crate) fn new(inner: Inner) -> Self {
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
    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.meta.propose(command, PROPOSE_MAX).await
    }

    /// Whether the engine of a volume serves on this node.
    pub(crate) async fn serves(&self, volume: VolumeId) -> Result<bool, ShardGone> {
        self.shard.run(move |shard| async move { shard.volume(volume).is_some() }).await
    }

    /// Asks any node, this one included.
    pub(crate) async fn ask(
        &self,
        node: NodeId,
        question: Ask,
        within: Duration,
    ) -> Result<Answer, String> {
        if node == self.me.id {
            return match report::answer(self, question).await {
                Answer::Failed(reason) => Err(reason),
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
            answer = self.links.ask(node, &address, &question, within) => answer,
            Some(ms) = silent, if within <= REPORT_MAX => Err(format!("timed out after {} s", ms / 1000)),
        }
    }

    /// Asks every node at once.
    pub(crate) async fn ask_all(
        &self,
        question: Ask,
        within: Duration,
    ) -> BTreeMap<NodeId, Result<Answer, String>> {
        let others = self.catalogue();
        let others = others.nodes().map(|node| node.id).filter(|node| *node != self.me.id);
        let ask = |node| {
            let (member, question) = (self.clone(), question.clone());
            async move { (node, member.ask(node, question, within).await) }
        };
        let asked: JoinSet<_> = others.chain([self.me.id]).map(ask).collect();
        asked.join_all().await.into_iter().collect()
    }

    /// For how long nothing was heard of another node, at least; `None` while it is there.
    pub(crate) async fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.shard.run(move |shard| async move { shard.silent_ms(node) }).await.ok().flatten()
    }

    /// How a volume is used on a node, as far as that says so.
    pub(crate) async fn usage(&self, node: NodeId, volume: VolumeId) -> LocalUsage {
        match self.ask(node, Ask::Usage { volume }, REPORT_MAX).await {
            Ok(Answer::Usage(usage)) => usage,
            _ => LocalUsage::default(),
        }
    }

    /// How far a node is with filling its replica of a volume, if it says so: earlier releases do not.
    pub(crate) async fn fill(&self, node: NodeId, volume: VolumeId) -> Option<LocalFill> {
        match self.ask(node, Ask::Fill { volume }, REPORT_MAX).await {
            Ok(Answer::Fill(fill)) => fill,
            _ => None,
        }
    }

    /// What there is of a volume in a replica on a node, or why that cannot be said.
    pub(crate) async fn remains(
        &self,
        node: NodeId,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Result<Remains, String> {
        match self.ask(node, Ask::Remains { volume, replica }, REPORT_MAX).await? {
            Answer::Remains(remains) => Ok(remains),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }

    /// Why nodes take no part in the metadata group at the moment, as far as they say so: earlier releases
    /// do not.
    pub(crate) async fn ailing(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, String> {
        let mut asked = JoinSet::new();
        for node in nodes {
            let member = self.clone();
            asked.spawn(async move {
                match member.ask(node, Ask::Ailing, REPORT_MAX).await {
                    Ok(Answer::Ailing(Some(cause))) => Some((node, cause)),
                    _ => None,
                }
            });
        }
        let mut ailing = BTreeMap::new();
        while let Some(answered) = asked.join_next().await {
            ailing.extend(answered.ok().flatten());
        }
        ailing
    }

    /// How much of the disks of these nodes is taken, as far as they say so: earlier releases do not.
    pub(crate) async fn spaces(&self, nodes: Vec<NodeId>) -> Vec<LocalSpace> {
        let mut asked = JoinSet::new();
        for node in nodes {
            let member = self.clone();
            asked.spawn(async move {
                match member.ask(node, Ask::Space, REPORT_MAX).await {
                    Ok(Answer::Space(disks)) => disks,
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
    pub(crate) async fn scrubbed(
        &self,
        node: NodeId,
        volume: VolumeId,
        begin: bool,
    ) -> Result<Scrubbed, String> {
        match self.ask(node, Ask::Scrub { volume, begin }, REPORT_MAX).await? {
            Answer::Scrub(scrubbed) => Ok(scrubbed),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }

    /// What the nodes say that answer.
    pub(crate) async fn reports(&self) -> BTreeMap<NodeId, Report> {
        let nodes = self.catalogue().nodes().map(|node| node.id).collect();
        let asked = self.reports_of(nodes).await.into_iter();
        asked.filter_map(|(node, report)| Some((node, report.ok()?))).collect()
    }

    /// How things stand on each of these nodes, or why it does not say.
    pub(crate) async fn reports_of(
        &self,
        nodes: Vec<NodeId>,
    ) -> BTreeMap<NodeId, Result<Report, String>> {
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
    pub(crate) async fn report(&self, node: NodeId) -> Result<Report, String> {
        match self.ask(node, Ask::Report, REPORT_MAX).await? {
            Answer::Report(report) => Ok(*report),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }
}
