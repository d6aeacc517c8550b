//! What passes between the group and the daemon.

use super::{Incarnation, LevelBlocked, LevelPolicy};
use crate::{FeatureLevel, Rejected};
use holdfast_types::{ClusterId, NodeId};
use std::{collections::BTreeMap, path::PathBuf, pin::Pin};

/// A future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How to take part.
#[derive(Clone, Debug)]
pub struct MetaConfig {
    /// The store's directory; this node's alone.
    pub dir: PathBuf,
    /// This node.
    pub node: NodeId,
    /// Where other nodes reach it: `host:port`, as the seeds' lists name it. Empty when none can:
    /// a cluster of one.
    pub advertise: String,
    /// Where other nodes are found now, as far as the user said; its own address may be among them.
    pub seeds: Vec<String>,
    /// How often a leader is heard.
    pub heartbeat_ms: u64,
    /// How long a leader may be silent: at least, at most.
    pub election_ms: (u64, u64),
    /// How many voters to keep, if there are as many nodes: 1, 3 or 5. `None`: 3, and 5 from five
    /// nodes on.
    pub voters: Option<u8>,
    /// A voter that was silent for so long makes room for another node.
    pub replace_after_ms: u64,
    /// The node holds volumes of a cluster: it looks for that, and forms no new one.
    pub only_joins: bool,
    /// How it forms one otherwise.
    pub bootstrap_mode: BootstrapMode,
    /// Whether this node lets the feature level rise automatically.
    pub level_policy: LevelPolicy,
}

/// What a node without a cluster does when none of its seeds knows one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BootstrapMode {
    /// It forms one with a majority of them. All have the same list.
    #[default]
    Together,
    /// It forms one by itself. Somebody sees to it that no other node does.
    Alone,
    /// It waits until one does.
    Never,
}

/// Takes messages to other nodes' [`MetaGroup::handle`](crate::MetaGroup::handle).
pub trait Transport: Send + Sync + 'static {
    /// One request, one answer. `to` is who must be found at `address`; `None` when nothing
    /// but the address is known. The caller drops the future when it waited long enough. The
    /// request is not sent to a node whose release does not support the level that it `needs`.
    ///
    /// # Errors
    /// Why there is no answer. The request may have arrived.
    fn call(
        &self,
        to: Option<NodeId>,
        address: &str,
        needs: FeatureLevel,
        request: Vec<u8>,
    ) -> BoxFuture<'static, Result<Vec<u8>, String>>;
}

/// What a node knows of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaStatus {
    /// The cluster, when it is part of one.
    pub cluster: Option<ClusterId>,
    /// Which group of that cluster it is.
    pub incarnation: Incarnation,
    /// The leader, as far as known.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// Who votes; while that changes, who does so before and after.
    pub voters: Vec<NodeId>,
    /// Who only receives.
    pub learners: Vec<NodeId>,
    /// Whether a change of these is under way: until it ends, it counts on both sets of voters.
    pub changing: bool,
    /// Where each of them is reached.
    pub addresses: BTreeMap<NodeId, String>,
    /// Index of the last log entry that is in this node's catalogue.
    pub last_applied: u64,
    /// Index of the last log entry that this node has.
    pub last_log: u64,
    /// Milliseconds since a quorum of voters was last known to answer the leader; on the leader only.
    pub quorum_silent_ms: Option<u64>,
    /// Why this node takes no part: its store failed, say, or waits for room.
    pub failed: Option<String>,
}

/// Why a node cannot take part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The store failed; nothing is known of what was to be written.
    #[error("the metadata store {path}: {cause}", path = path.display())]
    Store {
        /// The path of the store.
        path: PathBuf,
        /// What the system or the store says.
        cause: String,
    },
    /// The store is another node's.
    #[error("the metadata store {path} belongs to node {held}, not to this one", path = path.display())]
    OtherNode {
        /// The path of the store.
        path: PathBuf,
        /// The node that the store belongs to.
        held: NodeId,
    },
    /// A setting is out of range.
    #[error("{0}")]
    Config(String),
    /// The cluster knows this node, but its store is empty: it cannot know what it voted for.
    #[error(
        "cluster {cluster} knows node {node}, whose metadata store is empty; empty the whole data directory, so that it joins under a new id"
    )]
    LostState {
        /// This node.
        node: NodeId,
        /// The cluster.
        cluster: ClusterId,
    },
    /// The node holds volumes of a cluster that nobody else can know.
    #[error(
        "the disks of this node hold volumes that are unknown to its data directory; start with \
         the --data-dir that they belong to, use empty disks or, if that metadata is permanently \
         lost, recover the volumes with `holdfast cluster recover`"
    )]
    Forgotten,
    /// Another process is this node.
    #[error(
        "node {node} is already running at {address}: {dir} is a copy of its data directory, and \
         a node must not run twice; to make this machine another node, start it with an empty \
         data directory and empty disks, or stop the other process if this one is to replace it", dir = dir.display()
    )]
    RunsTwice {
        /// This node.
        node: NodeId,
        /// Where the other process is reached.
        address: String,
        /// This process's data directory.
        dir: PathBuf,
    },
    /// The group was recovered on another node, and this one has not begun anew yet.
    #[error(
        "this node's metadata group was presumed lost and has been recovered elsewhere; restart \
         this node to join the recovered group"
    )]
    Superseded,
    /// A later release has raised the cluster's feature level beyond what this one supports.
    #[error(
        "the cluster is at feature level {0}, but this release supports only level {newest}; \
         upgrade holdfast on this node", newest = FeatureLevel::NEWEST
    )]
    LevelUnsupported(FeatureLevel),
    /// The Raft core stopped.
    #[error("the metadata group on this node has stopped: {0}")]
    Stopped(String),
}

/// Why nothing was answered to a proposal, or no.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The catalogue says no; nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The command needs a higher feature level, so it was not proposed.
    #[error(transparent)]
    Level(#[from] LevelBlocked),
    /// It was not agreed on, and will not be.
    #[error("the metadata group does not answer: {0}")]
    Unavailable(String),
    /// It may have been agreed on, or may be yet: look at the catalogue, or ask again if
    /// repeating does no harm.
    #[error(
        "the metadata group did not answer in time; the change may or may not have been applied"
    )]
    Unknown,
}
