//! `holdfast node …`

use super::{
    ClientArgs, DISKS, FaultArg, Listen, PlacementArgs, SecurityArgs, StoreArgs, TimingArgs, typed,
    values::{host_and_port, label, peer, socket_address},
};
use crate::commands::NodeCommand;
use clap::{Args, ValueEnum, builder::ValueParser, value_parser};
use holdfast_io::signature::Fingerprint;
use holdfast_meta::{BootstrapMode, LevelPolicy};
use std::{net::SocketAddr, path::PathBuf};

/// A node's settings, or what to do with the nodes of a cluster.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    pub(crate) settings: NodeSettings,
    #[command(subcommand)]
    pub(crate) command: Option<NodeCommand>,
}

/// The settings of a node.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodeSettings {
    /// A TOML configuration file, in which `wal_segments = 8` means --wal-segments 8. Flags and
    /// environment variables override it.
    #[arg(long, value_name = "FILE", env = "HOLDFAST_CONFIG")]
    pub(crate) config: Option<PathBuf>,

    /// Directory for the node's identity, its metadata and its sockets.
    #[arg(long, value_name = "DIR", default_value = "./holdfast-data", value_parser = typed::path(), env = "HOLDFAST_DATA_DIR")]
    pub(crate) data_dir: PathBuf,

    /// The node's name, unique in the cluster [default: the name with which it has joined, or else the
    /// host's name]
    #[arg(long, value_name = "NAME", value_parser = label, env = "HOLDFAST_NAME")]
    pub(crate) name: Option<String>,

    /// What the node does. A compute node needs --seed, and can later become a storage node.
    #[arg(long, value_enum, default_value_t = NodeRoleArg::Storage, env = "HOLDFAST_ROLE")]
    pub(crate) role: NodeRoleArg,

    /// The node's failure domain, such as a rack or room. Replicas are spread across zones where
    /// possible [default: none]
    #[arg(long, value_name = "ZONE", value_parser = label, env = "HOLDFAST_ZONE")]
    pub(crate) zone: Option<String>,

    /// Number of voters in the metadata group: 1, 3 or 5. The group needs a majority of them. Other
    /// nodes are learners, and replace a voter that is removed or is offline for --replace-after
    /// [default: 3, or 5 with five or more nodes]
    #[arg(long, value_name = "N", value_parser = voters(), env = "HOLDFAST_VOTERS")]
    pub(crate) voters: Option<u8>,

    #[command(flatten)]
    pub(crate) level: LevelArg,

    #[command(flatten)]
    pub(crate) network: NetworkArgs,

    #[command(flatten)]
    pub(crate) security: SecurityArgs,

    #[command(flatten)]
    pub(crate) clients: ClientArgs,

    #[command(flatten)]
    pub(crate) disks: DiskArgs,

    #[command(flatten)]
    pub(crate) store: StoreArgs,

    #[command(flatten)]
    pub(crate) fault: FaultArg,

    #[command(flatten)]
    pub(crate) placement: PlacementArgs,

    #[command(flatten)]
    pub(crate) timing: TimingArgs,

    /// The quick start's process. The node exits when that process does.
    #[arg(long, value_name = "PID", hide = true, value_parser = value_parser!(i32).range(1..))]
    pub(crate) parent: Option<i32>,
}

/// The setting that keeps a downgrade possible.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LevelArg {
    /// When the cluster's feature level rises after an upgrade, which rules out a downgrade. If any
    /// node has `manual`, that applies to the whole cluster.
    #[arg(long, value_name = "WHEN", value_enum, default_value_t = LevelPolicyArg::Auto, env = "HOLDFAST_FEATURE_LEVEL")]
    pub(crate) feature_level: LevelPolicyArg,
}

/// Addresses of a node.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Network")]
pub(crate) struct NetworkArgs {
    /// Listen for other nodes on this address. Unless the cluster is secure, only nodes should be
    /// able to reach it.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:10819", value_parser = socket_address, env = "HOLDFAST_LISTEN")]
    pub(crate) listen: SocketAddr,

    /// Address advertised to other nodes [default: same as --listen]. Required behind NAT, or if
    /// --listen is a wildcard address such as 0.0.0.0.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, env = "HOLDFAST_ADVERTISE")]
    pub(crate) advertise: Option<String>,

    /// Nodes to contact at the first start and after addresses change. Use the same list on every
    /// node; it may include the node itself. A majority of the seeds forms the cluster, and nodes
    /// that join later can name any running member. Without seeds, the node forms a single-node
    /// cluster.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = peer, env = "HOLDFAST_SEED")]
    pub(crate) seed: Vec<String>,

    /// Those of the seeds that `status` does not expect to join, such as the addresses of pods that
    /// are being replaced.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = peer, env = "HOLDFAST_OPTIONAL_SEED")]
    pub(crate) optional_seed: Vec<String>,

    /// How a new node forms a cluster if none of its seeds belongs to one. If seed lists differ
    /// between nodes, use `alone` on one node and `never` on all others. `--bootstrap` is another name
    /// for this flag.
    #[arg(long, alias = "bootstrap", value_enum, default_value_t = BootstrapArg::Together, env = "HOLDFAST_FORM")]
    pub(crate) form: BootstrapArg,

    /// Serve NBD on this TCP address; port 0 picks a free port, and `none` disables TCP. Unless the
    /// cluster is secure, anyone who can connect can read and write.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:10809", env = "HOLDFAST_NBD")]
    pub(crate) nbd: Listen,

    /// Address advertised to NBD clients [default: same as --nbd]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, env = "HOLDFAST_NBD_ADVERTISE")]
    pub(crate) nbd_advertise: Option<String>,

    /// Serve NBD on this unix socket too [default: DIR/nbd.sock]
    #[arg(long, value_name = "PATH", value_parser = typed::path(), env = "HOLDFAST_NBD_SOCKET")]
    pub(crate) nbd_socket: Option<PathBuf>,

    /// Serve volumes as iSCSI targets on this TCP address, such as 0.0.0.0:3260; port 0 picks a
    /// free port, and `none` disables iSCSI. Without --iscsi-secrets, anyone who can connect can
    /// read and write.
    #[arg(long, value_name = "IP:PORT", default_value = "none", env = "HOLDFAST_ISCSI")]
    pub(crate) iscsi: Listen,

    /// Address advertised to iSCSI initiators [default: same as --iscsi]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, env = "HOLDFAST_ISCSI_ADVERTISE")]
    pub(crate) iscsi_advertise: Option<String>,

    /// Serve volumes over NVMe/TCP on this address, such as 0.0.0.0:4420; port 0 picks a free port,
    /// and `none` disables NVMe. Unless the cluster is secure or --nvme-hosts is set, anyone who
    /// can connect can read and write.
    #[arg(long, value_name = "IP:PORT", default_value = "none", env = "HOLDFAST_NVME")]
    pub(crate) nvme: Listen,

    /// Address advertised to NVMe hosts [default: same as --nvme]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, env = "HOLDFAST_NVME_ADVERTISE")]
    pub(crate) nvme_advertise: Option<String>,

    /// Serve the management API (HTTP) on this TCP address; `none` leaves only the unix socket in
    /// the data directory. Unless the cluster is secure, anyone who can connect has full control.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:10829", env = "HOLDFAST_API")]
    pub(crate) api: Listen,

    /// Address advertised to API clients [default: same as --api]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port, env = "HOLDFAST_API_ADVERTISE")]
    pub(crate) api_advertise: Option<String>,
}

/// Whether a node stores data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum NodeRoleArg {
    /// hold replicas and metadata, and use volumes.
    Storage,
    /// hold metadata and vote, but hold no replicas.
    TieBreaker,
    /// only use volumes.
    Compute,
    /// only use the volumes that are attached to it, and hold no secret of the cluster.
    Restricted,
}

/// See [`BootstrapMode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum BootstrapArg {
    /// form it with a majority of the seeds.
    Together,
    /// form it without the seeds.
    Alone,
    /// wait until a seed belongs to a cluster.
    Never,
}

impl From<BootstrapArg> for BootstrapMode {
    fn from(form: BootstrapArg) -> Self {
        match form {
            BootstrapArg::Together => Self::Together,
            BootstrapArg::Alone => Self::Alone,
            BootstrapArg::Never => Self::Never,
        }
    }
}

/// See [`LevelPolicy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LevelPolicyArg {
    /// as soon as every node supports the higher level.
    Auto,
    /// only on `holdfast cluster raise-level`.
    Manual,
}

impl From<LevelPolicyArg> for LevelPolicy {
    fn from(policy: LevelPolicyArg) -> Self {
        match policy {
            LevelPolicyArg::Auto => Self::Auto,
            LevelPolicyArg::Manual => Self::Manual,
        }
    }
}

/// Disks of a node.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = DISKS)]
pub(crate) struct DiskArgs {
    /// Directories or raw block devices for replicas, separated by commas [default: DIR/disk]. An
    /// empty device is formatted, and a device with other data is refused.
    #[arg(long, value_name = "PATH,…", value_delimiter = ',', value_parser = typed::path(), env = "HOLDFAST_DISK")]
    pub(crate) disk: Vec<PathBuf>,

    /// Format a device even though it is not empty. The error that refuses the device shows its
    /// fingerprint. The fingerprint identifies the current contents, so leaving it set cannot
    /// format another device, or this one twice.
    #[arg(long, value_name = "FINGERPRINT,…", value_delimiter = ',', value_parser = typed::item::<Fingerprint>, env = "HOLDFAST_OVERWRITE")]
    pub(crate) overwrite: Vec<Fingerprint>,

    /// Format those devices of --disk that hold the Holdfast disks with these ids, even if they have
    /// the only copy of a volume. Do not leave it set.
    #[arg(long, value_name = "ID,…", value_delimiter = ',', value_parser = typed::item::<holdfast_types::DiskId>, env = "HOLDFAST_OVERWRITE_DISK")]
    pub(crate) overwrite_disk: Vec<holdfast_types::DiskId>,
}

fn voters() -> ValueParser {
    ValueParser::new(|text: &str| match text {
        "1" => Ok(1u8),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("the metadata group has 1, 3 or 5 voters".to_owned()),
    })
}
