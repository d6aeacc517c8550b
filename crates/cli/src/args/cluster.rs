//! `holdfast cluster …`

use super::{ApiArgs, DirArg, OutputArg};
use clap::Subcommand;
use std::path::PathBuf;

/// `holdfast cluster …`
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    #[command(flatten)]
    Keys(KeysCommand),
    /// Write what the cluster knows of its nodes, disks and volumes to a file. It holds no data.
    ///
    /// Each node keeps such files by itself, in DIR/catalogue: the latest, and the last of each day. What is
    /// kept elsewhere helps when all nodes are lost.
    Export {
        /// Where to [default: standard output]
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Go on from one stopped node when most voters of the metadata group are gone for good.
    ///
    /// Says what the node knows of the cluster, who is there, and what is uncertain, and changes nothing.
    /// With --majority-is-lost the node becomes the only voter of a new metadata group, once it is
    /// started; other nodes that are left join it by themselves, and those that turn up later, too.
    /// Volumes, replicas and their data stay as they are.
    ///
    /// Where neither the metadata nor an export is left, it begins with what the replicas on the node's own
    /// disks remember of their volumes.
    Recover {
        #[command(flatten)]
        dir: DirArg,
        /// An export to begin with, in place of the newest that the node has.
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// A disk of the node that its data directory does not list, because that is lost as well; repeat it
        /// for each. A node that is started from there later needs them, too.
        #[arg(long, value_name = "PATH")]
        disk: Vec<PathBuf>,
        /// Where the logs of the node's disks are, if that is on another disk.
        #[arg(long, value_name = "DIR", env = "HOLDFAST_WAL_DISK")]
        wal_disk: Option<PathBuf>,
        /// Do it: the voters that do not answer never come back.
        #[arg(long)]
        majority_is_lost: bool,
    },
}

/// `holdfast cluster secure|rotate-keys|rewrap|authority`
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Let nobody in without a key or a token from now on, and print an admin's token. There is no way back.
    ///
    /// Nodes change to TLS while volumes are in use; all have to run. Unix sockets and NBD on loopback stay as they are.
    Secure {
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Give all nodes and the cluster's authority new keys, while volumes are in use. All nodes have to run.
    RotateKeys {
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Wrap the keys of all encrypted volumes by the first --wrapping-key of the node that is asked.
    Rewrap {
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Print the certificate that other programs check nodes by, as with `curl --cacert`.
    Authority {
        #[command(flatten)]
        api: ApiArgs,
    },
}
