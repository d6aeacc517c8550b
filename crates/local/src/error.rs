//! Errors that prevent a node from starting or force it to stop. Each message is one line with the
//! cause and the remedy.

use crate::config::FORMAT_VERSION;
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::{MetaError, Rejected};
use holdfast_replica::StoreError;
use holdfast_types::{DriveId, NodeId};
use std::{io, path::PathBuf};
use tokio::task::JoinError;

/// Why a node does not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is inaccessible, for example because of permissions or a read-only mount.
    #[error("cannot use the data directory {}: {source}; check the path (--data-dir), and that it is mounted and writable", path.display())]
    DirectoryAccess { path: PathBuf, source: io::Error },
    /// Another process has locked the data directory.
    #[error("{0} (--data-dir)")]
    InUse(io::Error),
    /// The data directory contains files that do not belong to Holdfast.
    #[error("{} holds other files and is not a holdfast data directory; choose an empty or new one \
         with --data-dir", path.display())]
    Foreign { path: PathBuf },
    /// The directory holds a node's metadata, but no readable marker.
    #[error("{} holds a node's data, but its file `holdfast` is missing or damaged; restore that file with the line `holdfast data format {}` and, below it, the node's id from its log or from `holdfast node list`", path.display(), FORMAT_VERSION)]
    MarkerLost { path: PathBuf },
    /// The absolute path of a new data directory, disk or log disk has a control character.
    #[error(
        "the path {path:?} contains a control character; remove it (a script with Windows line endings adds \\r)"
    )]
    ControlCharacter { path: PathBuf },
    /// A later release wrote the data directory.
    #[error("the data directory {} has format {found}, and this version understands {}; start the newer holdfast that wrote it", path.display(), FORMAT_VERSION)]
    NewerFormat { path: PathBuf, found: u32 },
    /// A release without cluster support wrote the data directory.
    #[error("the data directory {} has format {found} of an earlier version without cluster \
         support; copy its volumes out with that version (nbdcopy), and start with a new \
         --data-dir", path.display())]
    OlderFormat { path: PathBuf, found: u32 },
    /// The file system that should hold the path is not mounted.
    #[error("{} holds no data, and {missing}", path.display())]
    NotMounted { path: PathBuf, missing: NotMounted },
    /// An offline tool was given a path that is not a data directory.
    #[error("{} is not a holdfast data directory; specify one with --data-dir", path.display())]
    NoDirectory { path: PathBuf },
    /// A listener could not be bound. `source` has the address and a remedy, and `option` chooses
    /// another address.
    #[error("{source} ({option})")]
    Listen { source: io::Error, option: &'static str },
    /// The file with secrets for iSCSI initiators cannot be used. `reason` never includes a secret.
    #[error("{reason} (--iscsi-secrets)")]
    Secrets { reason: String },
    /// The allow-list of NVMe hosts cannot be used. `reason` never includes a secret.
    #[error("{reason} (--nvme-hosts)")]
    NvmeHosts { reason: String },
    /// The node has no key that its cluster accepts.
    #[error("{0}")]
    Security(String),
    /// The socket group does not exist on this machine.
    #[error(
        "there is no group {group} on this machine; create it (groupadd {group}), or name another (--socket-group)"
    )]
    NoGroup { group: String },
    /// The system's group database cannot be read.
    #[error("cannot look the group up: {source}; give its number instead (--socket-group)")]
    Groups { source: io::Error },
    /// A group cannot be granted access to a Unix socket.
    #[error(
        "cannot let the group {group} use {socket}: {source}; start the node as a member of the group, or as root (--socket-group)"
    )]
    SocketGroup { socket: String, group: String, source: io::Error },
    /// Other nodes could not connect to the advertised address.
    #[error(
        "other nodes cannot connect to {address}; name an address of this machine that they can reach ({option})"
    )]
    Advertise { address: String, option: &'static str },
    /// The metadata group's store or configuration is unusable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The catalogue rejected this node's registration.
    #[error("the cluster rejected this node: {0}")]
    NotTaken(Rejected),
    /// The cluster has as many nodes as it supports.
    #[error(
        "the cluster has reached its limit of {nodes} storage nodes; remove one first (holdfast node remove)"
    )]
    ClusterFull { nodes: usize },
    /// The node was removed from the cluster.
    #[error(
        "node {node} was removed from its cluster; to rejoin as a new node, start it with a \
         new data directory, keep the old one, and add its disks with `holdfast disk add --take-over`"
    )]
    Removed { node: NodeId },
    /// The disk cannot be opened at all.
    #[error("cannot use the disk {}: {source} (--disk)", path.display())]
    DiskOpen { path: PathBuf, source: io::Error },
    /// The disk's directory contains files that do not belong to Holdfast.
    #[error("{} holds other files and is not a holdfast disk; choose an empty or new directory with --disk", path.display())]
    ForeignDisk { path: PathBuf },
    /// The disk holds replicas that this node's catalogue does not know. `or` is an additional
    /// remedy, which may be empty.
    #[error("the disk {} holds volumes of another data directory; start with that --data-dir (if \
         its metadata is permanently lost: holdfast cluster recover), or choose another \
         --disk{or}", path.display())]
    OthersDisk { path: PathBuf, or: String },
    /// A divided drive that is new to this node has a damaged part.
    #[error("the disk {} has a damaged part, but its other parts may hold intact replicas; to use \
         them, start with the disk's own --data-dir, or run `holdfast disk add --take-over` on a \
         running node of its cluster (if the metadata is permanently lost: holdfast cluster recover \
         --disk). The cause: {cause}", path.display())]
    DamagedPart { path: PathBuf, cause: String },
    /// The path is blank, but previously held a disk that may return.
    #[error(
        "{} is blank, and disk {drive} of this node was there; unless it is an ephemeral disk that was wiped, mount or reconnect that disk, or give its new path (--disk); `holdfast disk add` formats a replacement",
        path.display()
    )]
    BlankDisk { path: PathBuf, drive: DriveId },
    /// The node had a disk at this path, which now holds no Holdfast superblock.
    #[error("the disk that was at {} is no longer there; mount or reconnect it, or give its new path (--disk); `holdfast disk add` formats a replacement", path.display())]
    DiskMissing { path: PathBuf },
    /// Two paths lead to the same disk, or to a disk and its clone. `path` is the second.
    #[error("{} holds disk {drive}, which this node already uses under another path; name each disk once, and no copy of it", path.display())]
    DuplicateDisk { path: PathBuf, drive: DriveId },
    /// The directory for the write-ahead logs cannot be read.
    #[error("cannot use {} for the log: {source}; mount or create that directory (--wal-disk)", path.display())]
    LogDisk { path: PathBuf, source: io::Error },
    /// The disk's store cannot be used.
    #[error("cannot use the disk {}: {source}{}", path.display(), remedy(source))]
    Disk { path: PathBuf, source: Box<StoreError> },
    /// The quick start volume exists with a different size or block size.
    #[error(
        "volume {name} exists with {held}; leave --size and --block-size out, or choose another --volume"
    )]
    Geometry { name: String, held: String },
    /// The quick start volume cannot be created or served. `reason` includes the remedy.
    #[error("volume {name} cannot be served: {reason}")]
    Volume { name: String, reason: String },
    /// An essential system operation failed.
    #[error("{what}: {source}")]
    System { what: &'static str, source: io::Error },
}

/// The remedy for a disk error whose message does not include one.
fn remedy(error: &StoreError) -> &'static str {
    match error {
        StoreError::TooSmall { .. } => {
            "; free up space, or use another disk (--disk) or a smaller write-ahead log \
             (--wal-segment-mib)"
        }
        _ => "",
    }
}

impl From<ShardGone> for NodeError {
    fn from(_: ShardGone) -> Self {
        let source = io::Error::other("its thread ended");
        Self::System { what: "a shard stopped unexpectedly", source }
    }
}

impl From<JoinError> for NodeError {
    fn from(error: JoinError) -> Self {
        Self::System {
            what: "an internal task of the node failed",
            source: io::Error::other(error),
        }
    }
}

/// An expected file system is not mounted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("nothing is mounted on {}: {remedy}", mount_point.display())]
pub struct NotMounted {
    /// The directory on which it should be mounted.
    pub mount_point: PathBuf,
    /// Why the mount is expected, and how to fix the problem.
    pub remedy: String,
}
