//! Errors that prevent a node from starting or force it to stop. Each message is one line with the
//! cause and the remedy.

use holdfast_meta::{MetaError, Rejected};
use holdfast_replica::DiskStoreError;
use holdfast_types::{DriveId, NodeId};
use std::{io, path::PathBuf};

/// Why a node does not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory is inaccessible, for example because of permissions or a read-only mount.
    #[error("cannot use the data directory {}: {source}; check the path (--data-dir), and that it is mounted and writable", path.display())]
    DirectoryAccess {
        /// The path that `--data-dir` names.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another process has locked the data directory.
    #[error("{0} (--data-dir)")]
    InUse(io::Error),
    /// The data directory contains files that do not belong to Holdfast.
    #[error("{} holds other files and is not a holdfast data directory; choose an empty or new one \
         with --data-dir", path.display())]
    Foreign {
        /// The path that `--data-dir` names.
        path: PathBuf,
    },
    /// The directory holds a node's metadata, but no readable marker.
    #[error("{} holds a node's data, but its file `holdfast` is missing or damaged; restore that file with the line `holdfast data format {}` and, below it, the node's id from its log or from `holdfast node list`", path.display(), crate::config::FORMAT_VERSION)]
    MarkerLost {
        /// The path that `--data-dir` names.
        path: PathBuf,
    },
    /// The path of a new data directory, disk or log disk has a control character.
    #[error(
        "the path {path:?} contains a control character; remove it (a script with Windows line endings adds \\r)"
    )]
    ControlCharacter {
        /// The absolute path.
        path: PathBuf,
    },
    /// A later release wrote the data directory.
    #[error("the data directory {} has format {found}, and this version understands {}; start the newer holdfast that wrote it", path.display(), crate::config::FORMAT_VERSION)]
    NewerFormat {
        /// The path that `--data-dir` names.
        path: PathBuf,
        /// The format version in the directory's marker.
        found: u32,
    },
    /// A release without cluster support wrote the data directory.
    #[error("the data directory {} has format {found} of an earlier version without cluster \
         support; copy its volumes out with that version (nbdcopy), and start with a new \
         --data-dir", path.display())]
    OlderFormat {
        /// The path that `--data-dir` names.
        path: PathBuf,
        /// The format version in the directory's marker.
        found: u32,
    },
    /// The file system that should hold the path is not mounted.
    #[error("{} holds no data, and {missing}", path.display())]
    NotMounted {
        /// The data directory or disk.
        path: PathBuf,
        /// The missing mount.
        missing: NotMounted,
    },
    /// An offline tool was given a path that is not a data directory.
    #[error("{} is not a holdfast data directory; specify one with --data-dir", path.display())]
    NoDirectory {
        /// The path that `--data-dir` names.
        path: PathBuf,
    },
    /// A listener could not be bound.
    #[error("{source} ({option})")]
    Listen {
        /// The bind error, with the address and a remedy.
        source: io::Error,
        /// The option that chooses another address.
        option: &'static str,
    },
    /// The file with secrets for iSCSI initiators cannot be used.
    #[error("{reason} (--iscsi-secrets)")]
    Secrets {
        /// The file's path and the problem. It never includes a secret.
        reason: String,
    },
    /// The allow-list of NVMe hosts cannot be used.
    #[error("{reason} (--nvme-hosts)")]
    NvmeHosts {
        /// The file and its defect, without any secret.
        reason: String,
    },
    /// The node has no key that its cluster accepts.
    #[error("{0}")]
    Security(String),
    /// The socket group does not exist on this machine.
    #[error(
        "there is no group {group} on this machine; create it (groupadd {group}), or name another (--socket-group)"
    )]
    NoGroup {
        /// The value of `--socket-group`.
        group: String,
    },
    /// The system's group database cannot be read.
    #[error("cannot look the group up: {source}; give its number instead (--socket-group)")]
    Groups {
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A group cannot be granted access to a Unix socket.
    #[error(
        "cannot let the group {group} use {socket}: {source}; start the node as a member of the group, or as root (--socket-group)"
    )]
    SocketGroup {
        /// The socket's address.
        socket: String,
        /// The value of `--socket-group`.
        group: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Other nodes could not connect to the advertised address.
    #[error(
        "other nodes cannot connect to {address}; name an address of this machine that they can reach ({option})"
    )]
    Advertise {
        /// The address that would have been advertised.
        address: String,
        /// The option that sets a different address.
        option: &'static str,
    },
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
    ClusterFull {
        /// The maximum number of nodes.
        nodes: usize,
    },
    /// The node was removed from the cluster.
    #[error(
        "node {node} was removed from its cluster; to rejoin as a new node, start it with a \
         new data directory, keep the old one, and add its disks with `holdfast disk add --take-over`"
    )]
    Removed {
        /// This node's id.
        node: NodeId,
    },
    /// The disk cannot be opened at all.
    #[error("cannot use the disk {}: {source} (--disk)", path.display())]
    DiskOpen {
        /// The directory or device.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk's directory contains files that do not belong to Holdfast.
    #[error("{} holds other files and is not a holdfast disk; choose an empty or new directory with --disk", path.display())]
    ForeignDisk {
        /// The path that `--disk` names.
        path: PathBuf,
    },
    /// The disk holds replicas that this node's catalogue does not know.
    #[error("the disk {} holds volumes of another data directory; start with that --data-dir (if \
         its metadata is permanently lost: holdfast cluster recover), or choose another \
         --disk{or}", path.display())]
    OthersDisk {
        /// The directory or device.
        path: PathBuf,
        /// An additional remedy, which may be empty.
        or: String,
    },
    /// A divided drive that is new to this node has a damaged part.
    #[error("the disk {} has a damaged part, but its other parts may hold intact replicas; to use \
         them, start with the disk's own --data-dir, or run `holdfast disk add --take-over` on a \
         running node of its cluster (if the metadata is permanently lost: holdfast cluster recover \
         --disk). The cause: {cause}", path.display())]
    DamagedPart {
        /// The directory or device.
        path: PathBuf,
        /// Why the drive cannot be used as a whole.
        cause: String,
    },
    /// The path is blank, but previously held a disk that may return.
    #[error(
        "{} is blank, and disk {drive} of this node was there; mount or reconnect that disk, or give its new path (--disk); `holdfast disk add` formats a replacement",
        path.display()
    )]
    BlankDisk {
        /// The directory or device.
        path: PathBuf,
        /// The disk that was last opened at this path.
        drive: DriveId,
    },
    /// The node had a disk at this path, which now holds no Holdfast superblock.
    #[error("the disk that was at {} is no longer there; mount or reconnect it, or give its new path (--disk); `holdfast disk add` formats a replacement", path.display())]
    DiskMissing {
        /// The directory or device.
        path: PathBuf,
    },
    /// Two paths lead to the same disk, or to a disk and its clone.
    #[error("{} holds disk {drive}, which this node already uses under another path; name each disk once, and no copy of it", path.display())]
    DuplicateDisk {
        /// The second path.
        path: PathBuf,
        /// The disk id found at both paths.
        drive: DriveId,
    },
    /// The directory for the write-ahead logs cannot be read.
    #[error("cannot use {} for the log: {source}; mount or create that directory (--wal-disk)", path.display())]
    LogDisk {
        /// The path that `--wal-disk` names.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk's store cannot be used.
    #[error("cannot use the disk {}: {source}{}", path.display(), remedy(source))]
    Disk {
        /// The directory or device.
        path: PathBuf,
        /// The error from the disk store.
        source: DiskStoreError,
    },
    /// The quick start volume exists with a different size or block size.
    #[error(
        "volume {name} exists with {held}; leave --size and --block-size out, or choose another --volume"
    )]
    Geometry {
        /// The name that `--volume` specifies.
        name: String,
        /// A description of the existing geometry.
        held: String,
    },
    /// The quick start volume cannot be created or served.
    #[error("volume {name} cannot be served: {reason}")]
    Volume {
        /// The name that `--volume` specifies.
        name: String,
        /// The cause and the remedy.
        reason: String,
    },
    /// An essential system operation failed.
    #[error("{what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// The remedy for a disk error whose message does not include one.
fn remedy(error: &DiskStoreError) -> &'static str {
    match error {
        DiskStoreError::TooSmall { .. } => {
            "; free up space, or use another disk (--disk) or a smaller write-ahead log \
             (--wal-segment-mib)"
        }
        _ => "",
    }
}

impl NodeError {
    /// A shard's thread has ended.
    pub fn shard_gone() -> Self {
        let source = io::Error::other("its thread ended");
        Self::System { what: "a shard stopped unexpectedly", source }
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
