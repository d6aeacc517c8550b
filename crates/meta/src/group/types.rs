//! The types of the interface between the group and the daemon.

use super::{Incarnation, LevelBlocked, LevelPolicy};
use crate::{FeatureLevel, Rejected};
use holdfast_types::{ClusterId, NodeId};
use std::{collections::BTreeMap, path::PathBuf, pin::Pin};

/// A future that may move between threads.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A node's settings for the metadata group.
#[derive(Clone, Debug)]
pub struct MetaConfig {
    /// The store's directory, which no other node may use.
    pub dir: PathBuf,
    /// This node.
    pub node: NodeId,
    /// Whether this process drew the node's id, so that no duplicate instance can have it.
    pub has_new_id: bool,
    /// The node's peer address as `host:port`, spelled as in the seed lists. It is empty for a
    /// single node without peers.
    pub advertise: String,
    /// The host's name and the peer port, as `host:port`, if the node does not listen on loopback.
    pub by_host_name: Option<String>,
    /// The configured addresses of other nodes, which may include this node's own.
    pub seeds: Vec<String>,
    /// The leader's heartbeat interval.
    pub heartbeat_ms: u64,
    /// The minimum and maximum time without a leader before an election starts.
    pub election_ms: (u64, u64),
    /// The desired number of voters: 1, 3 or 5. `None` means 3, or 5 with at least five nodes.
    pub voters: Option<u8>,
    /// A voter that is silent for this long is replaced by another node.
    pub replace_after_ms: u64,
    /// The node must join and never form a cluster, because its disks hold an existing cluster's
    /// volumes.
    pub only_joins: bool,
    /// How the node forms a cluster, unless `only_joins` is set.
    pub bootstrap_mode: BootstrapMode,
    /// Whether this node lets the feature level rise automatically.
    pub level_policy: LevelPolicy,
    /// The node copies the log without joining the Raft group. It needs [`BootstrapMode::Never`].
    pub is_compute: bool,
    /// As the leader, the node forgets an idle compute node that is silent for this long.
    pub forget_after_ms: u64,
}

/// What a node without a cluster does when none of its seeds knows one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BootstrapMode {
    /// The node forms a cluster with a majority of the seeds, which must all have the same seed
    /// list.
    #[default]
    Together,
    /// The node forms a cluster alone. The deployment must ensure that no other node does.
    Alone,
    /// The node waits until a seed belongs to a cluster.
    Never,
}

/// Delivers messages to other nodes' [`MetaGroup::handle`](crate::MetaGroup::handle).
pub trait Transport: Send + Sync + 'static {
    /// Sends one request and returns its response. `to` is the node that must answer at `address`,
    /// or `None` if only the address is known. The caller times out by dropping the future. The
    /// request is not sent to a node whose release does not support the level that it `needs`.
    ///
    /// # Errors
    /// No response arrived. The request may still have been delivered.
    fn call(
        &self,
        to: Option<NodeId>,
        address: &str,
        needs: FeatureLevel,
        request: Vec<u8>,
    ) -> BoxFuture<'static, std::io::Result<Vec<u8>>>;
}

/// What a node knows of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaStatus {
    /// The cluster that the node belongs to, if any.
    pub cluster: Option<ClusterId>,
    /// The incarnation of the node's group.
    pub incarnation: Incarnation,
    /// The leader, as far as known.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// The voters. During a membership change, only those in both configurations are listed.
    pub voters: Vec<NodeId>,
    /// The members that are not listed as voters.
    pub learners: Vec<NodeId>,
    /// Whether a membership change is in progress, during which both sets of voters need a quorum.
    pub changing: bool,
    /// The peer address of each member.
    pub addresses: BTreeMap<NodeId, String>,
    /// Index of the last log entry that is in this node's catalogue.
    pub last_applied: u64,
    /// Index of the last log entry that this node has.
    pub last_log: u64,
    /// Milliseconds since a quorum of voters was last known to answer the leader; on the leader
    /// only.
    pub quorum_silent_ms: Option<u64>,
    /// Why this node cannot participate, for example because its store has failed or is full.
    pub failed: Option<String>,
}

/// Why a node cannot participate in the metadata group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The store failed, and the outcome of any pending write is unknown.
    #[error("the metadata store {path}: {cause}", path = path.display())]
    Store {
        /// The path of the store.
        path: PathBuf,
        /// The underlying error message.
        cause: String,
    },
    /// The store's contents are damaged.
    #[error("the metadata store {path} is damaged ({cause})", path = path.display())]
    Damaged {
        /// The path of the store.
        path: PathBuf,
        /// What the check found.
        cause: String,
    },
    /// The store belongs to another node.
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
        "cluster {cluster} knows node {node}, whose metadata store is empty; start it with a new data directory and keep the old one, so that it joins under a new id"
    )]
    LostState {
        /// This node.
        node: NodeId,
        /// The cluster that still lists this node.
        cluster: ClusterId,
    },
    /// The node's disks hold volumes, but it has lost its metadata and has no other seed to ask.
    #[error(
        "the disks of this node hold volumes that are unknown to its data directory; start with \
         the --data-dir that they belong to, choose other disks or, if that metadata is permanently \
         lost, recover the volumes with `holdfast cluster recover`"
    )]
    Forgotten,
    /// Another process runs with this node's id.
    #[error(
        "node {node} is already running at {address}, and a node must not run twice: {dir} is a \
         copy of its data directory, or the reverse; stop the process on the copy, and keep the disks of \
         both machines until `holdfast status` is healthy; the copy can then join as another node \
         with a new data directory", dir = dir.display()
    )]
    RunsTwice {
        /// This node.
        node: NodeId,
        /// The address of the other process.
        address: String,
        /// This process's data directory.
        dir: PathBuf,
    },
    /// A process with this node's id has started from an older copy of its data.
    #[error(
        "node {node} is already running at {address}, where it was started from an older copy of \
         its data; if this machine is the original, keep its disks as they are, stop the process \
         at {address}, and start this one again"
    )]
    OlderCopyRuns {
        /// This node.
        node: NodeId,
        /// The address of the other process.
        address: String,
    },
    /// This data directory was refused as a copy before, and the peers cannot confirm it is current.
    #[error(
        "this data directory is an outdated copy of node {node}, which was running at {address} and \
         may only be restarting; if this machine is to replace that one, delete {marker} and start \
         it again", marker = marker.display()
    )]
    OutdatedCopy {
        /// This node.
        node: NodeId,
        /// The address at which the original ran.
        address: String,
        /// The file that marks the copy.
        marker: PathBuf,
    },
    /// The group was recovered on another node, and this node must restart to join it.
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

/// Why a proposal failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The catalogue rejected the command, and nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// The command needs a higher feature level, so it was not proposed.
    #[error(transparent)]
    Level(#[from] LevelBlocked),
    /// The command was not committed, and never will be.
    #[error("the metadata group does not answer: {0}")]
    Unavailable(String),
    /// The command may have been committed, or still may be. Read the catalogue, or retry if the
    /// command is idempotent.
    #[error(
        "the metadata group did not answer in time; the change may or may not have been applied"
    )]
    Unknown,
}
