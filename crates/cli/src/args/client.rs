//! Commands that ask a running node over the management API.

use super::{
    DirArg, DiskLimitsArgs, ExpectArgs, OfflineDisk, Output, OutputArg, PlaceVolumeArgs,
    RebalanceArgs, RequiredTags, VolumeSize, ZonesArg,
    values::{block_size, size},
};
use crate::endpoint::Endpoint;
use clap::{Args, Subcommand, value_parser};
use holdfast_io::signature::Fingerprint;
use holdfast_meta::{Tag, VolumeName};
use std::path::PathBuf;

/// Which node is asked: any one of a cluster will do.
#[derive(Debug, Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ApiArgs {
    /// A node's management API: http://HOST:PORT, or the path of a unix socket [default: the
    /// socket in the data directory]
    #[arg(long, value_name = "URL|PATH", env = "HOLDFAST_API")]
    pub(crate) api: Option<Endpoint>,
    #[command(flatten)]
    pub(crate) token: TokenArg,
    #[command(flatten)]
    pub(crate) dir: DirArg,
}

/// Who asks.
#[derive(Debug, Args)]
pub(crate) struct TokenArg {
    /// A file with the token for a secure cluster. With a token, TCP connections use TLS. The unix
    /// socket needs no token [default: the token in HOLDFAST_TOKEN, if any]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_TOKEN_FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

/// `holdfast volume …`
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume. It starts out detached.
    Create(VolumeCreateArgs),
    /// List all volumes.
    ///
    /// USED estimates the disk space of one replica. It leaves out data that is only in the
    /// write-ahead log.
    List {
        /// Also show epochs and log sequence numbers (LSNs).
        #[arg(long)]
        wide: bool,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Show one volume and each of its replicas.
    Show {
        /// The volume.
        name: VolumeName,
        /// Refresh every second until interrupted.
        #[arg(long)]
        watch: bool,
        /// Also show the epoch, the replica set's generation and log sequence numbers (LSNs).
        #[arg(long)]
        wide: bool,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Delete a detached volume and its data, without asking for confirmation.
    Delete {
        /// The volume.
        name: VolumeName,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Grow a volume. NBD clients see the new size when they reconnect.
    Resize(ResizeArgs),
    /// Change a volume's replica count online.
    Replicas {
        /// The volume.
        name: VolumeName,
        /// Number of replicas, each on a different node.
        #[arg(value_name = "N", value_parser = value_parser!(u8).range(1..=7))]
        replicas: u8,
        /// Smallest replica set that keeps serving when replicas fail one by one [default:
        /// unchanged]
        #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=7))]
        min_replicas: Option<u8>,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Set a volume's placement rules: tags, zones and a local replica.
    ///
    /// Replicas that violate the rules move online. The change is refused if too few disks satisfy
    /// the rules.
    Place(PlaceVolumeArgs),
    /// Move replicas online from fuller disks to emptier ones.
    ///
    /// A few replicas move at a time, and each is deleted only after its replacement is in sync.
    /// `volume show` and `holdfast events` report progress.
    Rebalance(RebalanceArgs),
    /// Start a background scrub of an attached volume now.
    ///
    /// A scrub reads and compares all replicas, and repairs bad blocks from another replica.
    /// `volume show` reports progress and results.
    Scrub {
        /// The volume.
        name: VolumeName,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Recover a volume that has permanently lost a majority of its replicas (last resort).
    ///
    /// Without --accept-data-loss, this changes nothing. It shows what each replica holds, and what
    /// recovering from it would lose.
    Recover(RecoverArgs),
    /// Add orphaned volumes to the catalogue after `cluster recover`.
    ///
    /// An orphaned volume has replicas on disk but no catalogue entry, because it was created after
    /// the catalogue was saved, or was deleted. Without an argument, this lists them.
    Adopt {
        /// The volume's id or former name.
        #[arg(value_name = "VOLUME")]
        volume: Option<String>,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Serve a volume on a node. The attachment survives restarts of the node.
    ///
    /// A volume that is attached elsewhere is taken over: the other node is fenced and can no
    /// longer read or write it. With --read-only, the existing attachment stays.
    Attach {
        /// The volume.
        name: VolumeName,
        /// Name or id of the node [default: the contacted node]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Clients may only read. If another node holds the volume, its clients continue, and this node
        /// relays reads until `volume detach --node`.
        #[arg(long)]
        read_only: bool,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Move the engine of an attached volume to another node without disconnecting clients.
    ///
    /// I/O pauses for some tens of milliseconds. The node that clients are connected to then relays
    /// their I/O, which adds one round trip to each request. Clients can also connect to the new
    /// node.
    Move {
        /// The volume.
        name: VolumeName,
        /// Name or id of the node.
        node: String,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Serve an attached volume through an additional node, which relays I/O to the engine.
    ///
    /// The relay ends when the volume is reattached or detached.
    Relay {
        /// The volume.
        name: VolumeName,
        /// Name or id of the node.
        node: String,
        /// Stop relaying, and disconnect the relay's clients.
        #[arg(long)]
        end: bool,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Stop serving a volume, and disconnect its clients.
    Detach {
        /// The volume.
        name: VolumeName,
        /// Detach it only from this node, such as one that was attached with --read-only [default: all]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// `holdfast volume create`
#[derive(Debug, Args)]
pub(crate) struct VolumeCreateArgs {
    /// The volume's name: 1 to 63 characters of a-z, 0-9 and '-', starting with a letter or digit.
    pub(crate) name: VolumeName,
    /// The volume's size, such as 10GiB. Space is allocated only when it is written.
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: VolumeSize,
    /// Logical block size, 512 or 4096.
    #[arg(long, value_name = "BYTES", default_value = "512", value_parser = block_size)]
    pub(crate) block_size: u32,
    /// Number of replicas, each on a different node [default: 3, or the number of nodes if smaller]
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=7))]
    pub(crate) replicas: Option<u8>,
    /// Smallest replica set that keeps serving when replicas fail one by one.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u8).range(1..=7))]
    pub(crate) min_replicas: u8,
    /// Tags that the disk of each replica, or its node, must have [default: none]
    #[arg(long, value_name = "TAG,…")]
    pub(crate) tags: Option<RequiredTags>,
    /// Whether replicas must be in different zones.
    #[arg(long, value_enum, default_value_t = ZonesArg::Soft)]
    pub(crate) zones: ZonesArg,
    /// Encrypt the volume on disk and between nodes. Nodes that serve it need --wrapping-key.
    #[arg(long)]
    pub(crate) encrypted: bool,
    #[command(flatten)]
    pub(crate) output: OutputArg,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// `holdfast volume resize`
#[derive(Debug, Args)]
pub(crate) struct ResizeArgs {
    /// The volume.
    pub(crate) name: VolumeName,
    /// The new size, such as 20GiB. A volume cannot shrink.
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: VolumeSize,
    #[command(flatten)]
    pub(crate) expect: ExpectArgs,
    #[command(flatten)]
    pub(crate) output: OutputArg,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// `holdfast volume recover`
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The volume.
    pub(crate) name: VolumeName,
    /// Recover from one replica. Writes that only other replicas hold are lost permanently, even if
    /// those replicas return.
    #[arg(long, requires = "from")]
    pub(crate) accept_data_loss: bool,
    /// The replica to recover from: its id, or the name of its node.
    #[arg(long, value_name = "REPLICA", requires = "accept_data_loss")]
    pub(crate) from: Option<String>,
    #[command(flatten)]
    pub(crate) output: OutputArg,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// `holdfast disk …`
#[derive(Debug, Subcommand)]
pub(crate) enum DiskCommand {
    /// List the disks of all nodes.
    List {
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Add a disk to the contacted node.
    Add {
        /// A directory or raw block device on that node. An empty device is formatted, and a device
        /// with other data is refused.
        path: PathBuf,
        /// Maximum space for data on the disk, such as 100GiB [default: all]
        #[arg(long, value_name = "SIZE", value_parser = size)]
        capacity: Option<u64>,
        /// Format the device even though it is not empty. The error that refuses the device shows
        /// the fingerprint of its contents.
        #[arg(long, value_name = "FINGERPRINT")]
        overwrite: Option<Fingerprint>,
        /// Take over the disk of a permanently lost node, and put its replicas back into service.
        /// If that node returns with a copy of the disk, the copy is not used.
        #[arg(long, conflicts_with = "overwrite")]
        take_over: bool,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Tag a disk. Volumes can require tags for their replicas.
    Tag {
        /// The disk's id.
        #[arg(value_name = "DISK")]
        disk: String,
        /// Tags, such as ssd or room-2.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<Tag>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove tags from a disk. Replicas of volumes that require them move away.
    Untag {
        /// The disk's id.
        #[arg(value_name = "DISK")]
        disk: String,
        /// The tags to remove.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<Tag>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Set the usage at which a disk gets no new replicas, and at which its replicas move away.
    Limits(DiskLimitsArgs),
    /// Move a disk's replicas to other disks, of the same node or others, while their volumes are in use.
    ///
    /// The command shows progress, and fails if a replica cannot move. The disk keeps draining after a
    /// failure or an interruption, until --cancel.
    Drain {
        /// The disk's id.
        #[arg(value_name = "DISK")]
        disk: String,
        /// Start the drain and return immediately.
        #[arg(long)]
        no_wait: bool,
        /// Show what would move and what cannot, without changing anything.
        #[arg(long, visible_alias = "dry-run", conflicts_with = "no_wait")]
        preview: bool,
        /// Stop draining: the disk keeps its remaining replicas and accepts new ones.
        #[arg(long, conflicts_with_all = ["no_wait", "preview"])]
        cancel: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove a disk from its node. It must have no voting replicas.
    Remove {
        /// The disk's id.
        #[arg(value_name = "DISK")]
        disk: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// `holdfast replica …`
#[derive(Debug, Subcommand)]
pub(crate) enum ReplicaCommand {
    /// Compare all replicas of a volume in a running cluster.
    ///
    /// Each replica is read from its disk at the same LSN, and both allocation and contents are
    /// compared. The volume keeps serving. The exit code is 3 if replicas differ, and 4 if some
    /// could not be compared and the rest are identical.
    Verify {
        /// The volume.
        name: VolumeName,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Check the superblocks, map pages and slot states on a stopped node's disk, and summarise
    /// them.
    Inspect {
        #[command(flatten)]
        disk: OfflineDisk,
        /// Also read all data and verify its checksums.
        #[arg(long)]
        deep: bool,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
}
