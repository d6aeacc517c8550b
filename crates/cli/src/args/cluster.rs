//! `holdfast cluster …`

use super::{ApiArgs, CallArgs, DirArg, typed};
use clap::Subcommand;
use std::path::PathBuf;

/// `holdfast cluster …`
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    #[command(flatten)]
    Keys(KeysCommand),
    /// Export the catalogue of nodes, disks and volumes to a file. It contains no volume data.
    ///
    /// Each node also keeps exports in DIR/catalogue: the latest one, and the last one of each day.
    /// Keep a copy outside the cluster in case all nodes are lost. Without a wrapping key, it reveals
    /// the keys and credentials of backup targets.
    Export {
        /// Output file [default: standard output]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Raise the feature level after an upgrade. This rules out a downgrade.
    ///
    /// All nodes must be running and upgraded. The level rises automatically unless a node runs
    /// with --feature-level manual, or is down.
    RaiseLevel {
        /// Do not wait for these nodes, which are down. If one returns with an older release, it is
        /// refused until it is upgraded.
        #[arg(long, value_name = "NODE,…", value_delimiter = ',', value_parser = typed::item::<String>)]
        without: Vec<String>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Show or set the defaults for creating and deleting volumes.
    ///
    /// Existing volumes do not change. Use `holdfast volume replicas` for them.
    Defaults {
        /// Number of replicas of a new volume. With auto, it is 3, or the number of nodes that hold
        /// replicas if that is smaller.
        #[arg(long, value_name = "N|auto", value_parser = super::placement::default_replicas)]
        replicas: Option<u8>,
        /// Number of replicas that must store a write before it is acknowledged, in volumes with
        /// three or more replicas: 1 or 2.
        #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=2))]
        min_replicas: Option<u8>,
        /// Keep deleted volumes in the trash for this long, such as 24h. With none, they are deleted
        /// for good.
        #[arg(long, value_name = "TIME", value_parser = super::values::trash_time)]
        trash: Option<u64>,
        /// Limit the combined size of each disk's replicas to this share of its capacity, such as 200.
        #[arg(long, value_name = "PERCENT|none", value_parser = super::placement::overcommit)]
        overcommit: Option<u32>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Rebuild the metadata group from one stopped node after its quorum is permanently lost.
    ///
    /// By default, this only reports the node's catalogue, which voters are reachable, and what is
    /// uncertain. With --majority-is-lost, the node becomes the only voter of a new metadata group
    /// at its next start. Surviving nodes rejoin automatically, including those that return later.
    /// Volumes, replicas and their data are not changed.
    ///
    /// If neither the metadata nor an export survives, the catalogue is rebuilt from the labels of
    /// the replicas on this node's disks.
    Recover {
        #[command(flatten)]
        dir: DirArg,
        /// Recover from this export instead of the node's newest catalogue.
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// A disk of this node, if the data directory that listed it is also lost. Repeat the flag
        /// for each disk, and pass the same disks when you start the node.
        #[arg(long, value_name = "PATH")]
        disk: Vec<PathBuf>,
        /// Directory of the write-ahead logs, if they are on a separate disk.
        #[arg(long, value_name = "DIR", value_parser = typed::path(), env = "HOLDFAST_WAL_DISK")]
        wal_disk: Option<PathBuf>,
        /// Perform the recovery, confirming that the unreachable voters will never return.
        #[arg(long)]
        majority_is_lost: bool,
    },
}

/// `holdfast cluster secure|rotate-keys|rewrap|authority`
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Require a key or token from now on, and print an admin token. This cannot be undone.
    ///
    /// All nodes must be running. They switch to TLS while volumes stay in use. Unix sockets and
    /// NBD on loopback are not affected.
    Secure(CallArgs),
    /// Rotate the keys of all nodes and the certificate authority online. All nodes must be
    /// running.
    RotateKeys(CallArgs),
    /// Rewrap the keys of all encrypted volumes with the contacted node's first --wrapping-key.
    Rewrap(CallArgs),
    /// Print the cluster's CA certificate, for example for `curl --cacert`.
    Authority(ApiArgs),
}
