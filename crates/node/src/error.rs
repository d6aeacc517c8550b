//! Why a node does not start or had to stop. Each is one line that names the
//! cause and what to do.

use holdfast_meta::{MetaError, Rejected};
use holdfast_replica::DiskStoreError;
use holdfast_types::{DiskId, NodeId};
use std::{io, path::PathBuf};

/// Why a node does not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// Permission, read-only file system and the like.
    #[error("cannot use the data directory {}: {source}; check the path (--data-dir), and that it is mounted and writable", path.display())]
    DirectoryAccess {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Another process has it.
    #[error("{0} (--data-dir)")]
    InUse(io::Error),
    /// It holds something that is not ours.
    #[error("{} holds other files and is not a holdfast data directory; choose an empty or new one \
         with --data-dir", path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
    },
    /// The directory holds a node's metadata, but no readable marker.
    #[error("{} holds a node's data, but its file `holdfast` is missing or damaged; restore that file with the line `holdfast data format {}` and, below it, the node's id from its log or from `holdfast node list`", path.display(), crate::FORMAT_VERSION)]
    MarkerLost {
        /// The directory.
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
    /// A later version wrote it.
    #[error("the data directory {} has format {found}, and this version understands {}; start the newer holdfast that wrote it", path.display(), crate::FORMAT_VERSION)]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// An earlier version wrote it.
    #[error("the data directory {} has format {found} of an earlier version without cluster \
         support; copy its volumes out with that version (nbdcopy), and start with a new \
         --data-dir", path.display())]
    OlderFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// A file system that belongs there is not mounted.
    #[error("{} holds no data, and {missing}", path.display())]
    NotMounted {
        /// The data directory or disk.
        path: PathBuf,
        /// What is missing.
        missing: NotMounted,
    },
    /// Tools need one.
    #[error("{} is not a holdfast data directory; specify one with --data-dir", path.display())]
    NoDirectory {
        /// The directory.
        path: PathBuf,
    },
    /// A listener could not be bound.
    #[error("{source} ({option})")]
    Listen {
        /// What was tried, what the system said, what to do.
        source: io::Error,
        /// The option that chooses another address.
        option: &'static str,
    },
    /// The file with secrets for iSCSI initiators cannot be used.
    #[error("{reason} (--iscsi-secrets)")]
    Secrets {
        /// The file, and what is wrong with it; none of the secrets.
        reason: String,
    },
    /// The allow-list of NVMe hosts cannot be used.
    #[error("{reason} (--nvme-hosts)")]
    NvmeHosts {
        /// The file and its defect, without any secret.
        reason: String,
    },
    /// The node has no key that its cluster takes.
    #[error("{0}")]
    Security(String),
    /// The system knows no such group.
    #[error(
        "there is no group {group} on this machine; create it (groupadd {group}), or name another (--socket-group)"
    )]
    NoGroup {
        /// As it was given.
        group: String,
    },
    /// The system does not say which groups there are.
    #[error("cannot look the group up: {source}; give its number instead (--socket-group)")]
    Groups {
        /// What the system said.
        source: io::Error,
    },
    /// A socket cannot be given to a group.
    #[error(
        "cannot let the group {group} use {socket}: {source}; start the node as a member of the group, or as root (--socket-group)"
    )]
    SocketGroup {
        /// The socket.
        socket: String,
        /// The group.
        group: String,
        /// What the system said.
        source: io::Error,
    },
    /// An address that others could not connect to.
    #[error(
        "other nodes cannot connect to {address}; name an address of this machine that they can reach ({option})"
    )]
    Advertise {
        /// What they would have been told.
        address: String,
        /// The option that names another.
        option: &'static str,
    },
    /// The metadata group's store cannot be used, or a setting of it.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The catalogue does not take the node in.
    #[error("the cluster rejected this node: {0}")]
    NotTaken(Rejected),
    /// The cluster has as many nodes as it supports.
    #[error(
        "the cluster has reached its limit of {nodes} nodes; remove a node first (holdfast node remove)"
    )]
    ClusterFull {
        /// The limit.
        nodes: usize,
    },
    /// The node was taken out of the cluster.
    #[error(
        "node {node} was removed from its cluster; to rejoin as a new node, start it with an \
         empty data directory and empty disks"
    )]
    Removed {
        /// This node.
        node: NodeId,
    },
    /// The disk cannot be opened at all.
    #[error("cannot use the disk {}: {source} (--disk)", path.display())]
    DiskOpen {
        /// The directory or device.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The disk's directory holds something that is not ours.
    #[error("{} holds other files and is not a holdfast disk; choose an empty or new directory with --disk", path.display())]
    ForeignDisk {
        /// The directory.
        path: PathBuf,
    },
    /// The disk holds replicas that this node's catalogue does not know.
    #[error("the disk {} holds volumes of another data directory; start with that --data-dir (if \
         its metadata is permanently lost: holdfast cluster recover), or choose another \
         --disk{or}", path.display())]
    OthersDisk {
        /// The directory or device.
        path: PathBuf,
        /// What else can be done, if anything.
        or: String,
    },
    /// There was another, which may come back.
    #[error(
        "{} is blank, and disk {disk} of this node was there; mount or reconnect that disk, or give its new path (--disk); `holdfast disk add` formats a replacement",
        path.display()
    )]
    BlankDisk {
        /// The directory or device.
        path: PathBuf,
        /// What was there.
        disk: DiskId,
    },
    /// The node had a disk at this path, which now holds no Holdfast superblock.
    #[error("the disk that was at {} is no longer there; mount or reconnect it, or give its new path (--disk); `holdfast disk add` formats a replacement", path.display())]
    DiskMissing {
        /// The directory or device.
        path: PathBuf,
    },
    /// Two paths lead to the same disk, or to a disk and its clone.
    #[error("{} holds disk {disk}, which this node already uses under another path; name each disk once, and no copy of it", path.display())]
    DuplicateDisk {
        /// The second path.
        path: PathBuf,
        /// The disk.
        disk: DiskId,
    },
    /// The directory for the write-ahead logs cannot be read.
    #[error("cannot use {} for the log: {source}; mount or create that directory (--wal-disk)", path.display())]
    LogDisk {
        /// The directory.
        path: PathBuf,
        /// What the system said.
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
    /// The volume exists with another geometry than was asked for.
    #[error(
        "volume {name} exists with {held}; leave --size and --block-size out, or choose another --volume"
    )]
    Geometry {
        /// The volume.
        name: String,
        /// Its geometry.
        held: String,
    },
    /// The volume of a quick start cannot be made or served.
    #[error("volume {name} cannot be served: {reason}")]
    Volume {
        /// The volume.
        name: String,
        /// Why, and what to do.
        reason: String,
    },
    /// The system refused something that every start needs.
    #[error("{what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// What the system said.
        source: io::Error,
    },
}

/// What to do about a disk, where its own error does not say it.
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
    pub(crate) fn shard_gone() -> Self {
        let source = io::Error::other("its thread ended");
        Self::System { what: "a shard stopped unexpectedly", source }
    }
}

/// A file system that is not where it belongs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("nothing is mounted on {}: {remedy}", mount_point.display())]
pub struct NotMounted {
    /// Where it belongs.
    pub mount_point: PathBuf,
    /// How that is known, and what to do.
    pub remedy: String,
}
