//! The results of commands. They are stored and sent between nodes, so variants and fields are only
//! appended.

use crate::{DiskSpec, NodeSpec, SnapshotRejection, VolumeName, VolumeSummary};
use holdfast_types::{
    AttachmentNo, ClusterId, DriveId, Epoch, Generation, NodeId, ReplicaId, VolumeId, advice,
    reservations::ReservationError,
};
use serde::{Deserialize, Serialize};

/// The answer of the catalogue to a command.
pub(crate) type CommandResult = Result<CommandOutcome, Rejected>;

/// What an accepted command did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The cluster has this id.
    Cluster(ClusterId),
    /// The node as it is now.
    Node(NodeSpec),
    /// The disk as it is now.
    Disk(DiskSpec),
    /// The volume as it is now.
    Volume(VolumeSummary),
    /// The object that the command was to remove no longer exists.
    Gone,
    /// The reservations were changed.
    Reserved {
        /// The new fence. The change takes effect once the engine enforces it.
        fence: u64,
    },
    /// The command succeeded, and has nothing to return.
    Done,
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejected {
    /// The name is taken by another volume.
    #[error("a volume named {0} exists; choose another name")]
    NameTaken(VolumeName),
    /// The id is taken.
    #[error("volume {0} exists")]
    Exists(VolumeId),
    /// No such volume.
    #[error("there is no volume {0}")]
    NoVolume(VolumeId),
    /// Size or block size is out of range.
    #[error("{0}")]
    Geometry(String),
    /// Another engine was granted an epoch meanwhile.
    #[error("precondition failed: epoch is {held}, expected {expected}; read the catalogue again")]
    EpochMoved {
        /// The current epoch.
        held: Epoch,
        /// The epoch that the proposer expected.
        expected: Epoch,
    },
    /// The volume is attached to this node.
    #[error("the volume is attached on node {0}; detach it first")]
    Attached(NodeId),
    /// The members do not form a valid replica set.
    #[error("invalid replica set: {0}")]
    Members(String),
    /// The cluster has an id already.
    #[error("this is cluster {0}; a cluster's id never changes")]
    Cluster(ClusterId),
    /// No such node.
    #[error("there is no node {0}; see `holdfast node list`")]
    NoNode(NodeId),
    /// Another node, at another address, has the name.
    #[error(
        "node {holder} already has the name {name}; give this node another name, or, if this machine was \
         reinstalled, run `{mark_reinstalled}`",
        mark_reinstalled = advice::mark_reinstalled(.holder)
    )]
    NodeNameTaken {
        /// The requested name.
        name: String,
        /// The node that has the name.
        holder: NodeId,
    },
    /// A name, label, address, path or other argument is invalid.
    #[error("{0}")]
    Text(String),
    /// No such disk.
    #[error("there is no disk {0}; see `holdfast disk list`")]
    NoDisk(DriveId),
    /// The disk belongs to another node.
    #[error("disk {drive} belongs to node {node}; remove it there first")]
    DiskElsewhere {
        /// The disk named in the command.
        drive: DriveId,
        /// The node that owns the disk.
        node: NodeId,
    },
    /// The node or disk to remove still holds replicas.
    #[error(
        "it holds replicas of {0}; move them first (holdfast node drain, or holdfast disk drain) or, \
         if it is permanently lost, wait until they are served without it (holdfast volume show), \
         which takes as long as --replace-after, \
         or recover those without a quorum (holdfast volume recover); \
         a volume in the trash can also be purged (holdfast volume purge), which the forced \
         removal of a node that is down does for those that only it holds"
    )]
    HoldsReplicas(String),
    /// The node serves a volume.
    #[error("volume {0} is attached there; attach it elsewhere or detach it first")]
    HoldsAttachment(VolumeName),
    /// No such replica of that volume.
    #[error("volume {volume} has no replica {replica}")]
    NoReplica {
        /// The volume named in the command.
        volume: VolumeId,
        /// The replica that the volume does not list.
        replica: ReplicaId,
    },
    /// The volume is being deleted.
    #[error("volume {0} is being deleted")]
    Deleting(VolumeId),
    /// The volume has not been deleted.
    #[error("volume {0} is in use; its replicas cannot be released")]
    InUse(VolumeId),
    /// The volume is not attached to the expected node. The field is its actual node, if any.
    #[error("the volume is attached {}", match .0 { Some(node) => format!("on node {node}"), None => "nowhere".to_owned() })]
    NotAttached(Option<NodeId>),
    /// The replica set changed meanwhile.
    #[error(
        "precondition failed: replica set generation is {held}, expected {expected}; read the catalogue again"
    )]
    GenerationMoved {
        /// The current generation.
        held: Generation,
        /// The generation that the proposer expected.
        expected: Generation,
    },
    /// Volumes only grow.
    #[error("the volume already has {held_bytes} bytes; a volume cannot shrink")]
    Shrinks {
        /// The volume's current size.
        held_bytes: u64,
    },
    /// Not enough nodes with a disk.
    #[error(
        "{wanted} replicas need {wanted} nodes with a usable disk, but the cluster has {have} when \
         draining, cordoned, full and unavailable ones are left out; add nodes or disks, or lower \
         the replica count"
    )]
    TooFewNodes {
        /// The number of usable nodes.
        have: usize,
        /// The number of nodes that are needed.
        wanted: usize,
    },
    /// The node was taken out of the cluster.
    #[error(
        "node {0} was removed from the cluster; to rejoin, it needs a new data directory, \
         which gives it a new id"
    )]
    Removed(NodeId),
    /// A list of the catalogue is full.
    #[error("the catalogue is limited to {0}")]
    Full(String),
    /// The volume's persistent reservations forbid the change.
    #[error("{0}")]
    Reservation(ReservationError),
    /// The volume is unconfirmed ([`UnconfirmedVolume`](crate::UnconfirmedVolume)).
    #[error(
        "the catalogue was recovered and may be older than the volume: {heard} of its {of} \
         replicas have been checked so far, and a majority is needed"
    )]
    VolumeUnconfirmed {
        /// The number of members that have reported their labels.
        heard: usize,
        /// The size of the replica set.
        of: usize,
    },
    /// The placement rules leave too few disks for the volume's replicas.
    #[error("{0}")]
    NoPlacement(String),
    /// The volume was taken over meanwhile, or never had that attachment.
    #[error("precondition failed: attachment number is {held}, expected {expected}")]
    AttachmentMoved {
        /// The current attachment number.
        held: AttachmentNo,
        /// The attachment number that the proposer expected.
        expected: AttachmentNo,
    },
    /// The change to keys, tokens or clients is not allowed.
    #[error("{0}")]
    Security(String),
    /// The node's key is not listed.
    #[error(
        "the cluster is secure or is being secured; a node needs a token to join it (--join-token-file)"
    )]
    NoKey,
    /// The state of a snapshot does not allow the command.
    #[error(transparent)]
    Snapshot(#[from] SnapshotRejection),
    /// The state of a backup, a target or a restore does not allow the command.
    #[error(transparent)]
    Backup(#[from] crate::BackupRejection),
    /// The volume cannot be deleted until its deletion protection is turned off.
    #[error("volume {0} is locked against deletion")]
    DeletionProtected(VolumeName),
}
