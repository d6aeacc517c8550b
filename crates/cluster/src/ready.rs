//! What a node reports when it is ready.

use holdfast_io::net::Address;
use holdfast_types::NodeId;
use std::path::PathBuf;

/// The identity and addresses of a node that is part of a cluster and accepts connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The data directory that the node has locked.
    pub data_dir: PathBuf,
    /// The node's id, which is stored in the data directory.
    pub node: NodeId,
    /// The configured node name, or else the host name.
    pub name: String,
    /// Where NBD is served: the unix socket, then TCP if it is on.
    pub nbd: Vec<Address>,
    /// Where the management API is served: the unix socket, then TCP if it is on.
    pub api: Vec<Address>,
    /// Which of those addresses need TLS.
    pub tls: crate::uri::TlsPolicy,
    /// The listen address for peers, unless the node is standalone.
    pub peer: Option<Address>,
    /// A description of the disk I/O backend.
    pub backend: String,
    /// The volume of [`holdfast_local::Config::volume`], which is served.
    pub volume: Option<ReadyVolume>,
}

/// The volume of a quick start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadyVolume {
    /// The volume's name, which is also its NBD export name.
    pub name: String,
    /// The size that clients see.
    pub size_bytes: u64,
    /// The smallest unit that clients can address.
    pub logical_block_bytes: u32,
    /// The volume's iSCSI URL, if it has a portal.
    pub iscsi: Option<String>,
    /// The volume's NVMe subsystem, if the node serves NVMe.
    pub nvme: Option<holdfast_api::types::NvmeSubsystem>,
    /// Whether this start created the volume.
    pub created: bool,
}
