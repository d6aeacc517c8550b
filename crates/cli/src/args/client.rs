//! Commands that ask a running node over the management API.

use super::{
    DirArg, DiskLimitsArgs, ExpectArgs, OfflineDisk, Output, OutputArg, PlaceVolumeArgs,
    RebalanceArgs, VolumeSize, Wanted, ZonesArg,
    values::{block_size, size},
};
use crate::endpoint::Endpoint;
use clap::{Args, Subcommand, value_parser};
use holdfast_io::signature::Fingerprint;
use holdfast_meta::{Tag, VolumeName};
use std::path::PathBuf;

/// Which node is asked: any one of a cluster will do.
#[derive(Debug, Args)]
#[command(next_help_heading = "Whom to ask")]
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
    /// A file with the token for a secure cluster; with one, TCP means TLS. The unix socket needs none [default: the
    /// token in HOLDFAST_TOKEN, if any]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_TOKEN_FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

/// `holdfast volume …`
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Make a volume. It is attached to no node yet.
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
        /// Show it again every second, until interrupted.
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
    /// Delete a volume and its data, without asking. Refused while it is attached.
    Delete {
        /// The volume.
        name: VolumeName,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Make a volume larger. NBD clients see it when they connect again.
    Resize(ResizeArgs),
    /// Have more or fewer copies of a volume's data. They come and go while it is in use.
    Replicas {
        /// The volume.
        name: VolumeName,
        /// Copies, each on another node.
        #[arg(value_name = "N", value_parser = value_parser!(u8).range(1..=7))]
        replicas: u8,
        /// When replicas fail one after the other, go on serving down to so many [default: as it was]
        #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=7))]
        min_replicas: Option<u8>,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Say on which disks the replicas of a volume may be, and whether two may be in one zone.
    ///
    /// Those that are elsewhere move while the volume is in use. Refused when there are too few such places.
    Place(PlaceVolumeArgs),
    /// Even out how full disks are: replicas move from full ones to emptier ones while they are in use.
    ///
    /// A few move at a time, and each only goes when the new one is whole. `volume show` and `holdfast events`
    /// say how far it is.
    Rebalance(RebalanceArgs),
    /// Read and compare all replicas of an attached volume in the background, now and not when it is due.
    ///
    /// Blocks that a disk has lost are written anew from another replica. `volume show` says how far it is,
    /// and what it found.
    Scrub {
        /// The volume.
        name: VolumeName,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// The last resort when most replicas of a volume are gone for good: say what is left, or go on from it.
    ///
    /// Alone it changes nothing: it says what each replica holds, and what would be lost when the volume
    /// went on from that one.
    Recover(RecoverArgs),
    /// Take in volumes that the catalogue does not know since `cluster recover`, although disks have replicas of
    /// them: they were made after the copy of the catalogue was, or deleted.
    ///
    /// Alone it lists them.
    Adopt {
        /// The volume: its id, or the name that it had.
        #[arg(value_name = "VOLUME")]
        volume: Option<String>,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Serve a volume on a node. It stays attached there, also when the node is restarted,
    /// until it is detached or attached elsewhere.
    ///
    /// A volume that is attached elsewhere is taken over: the other node can neither write
    /// nor read it any more from then on. With --read-only it stays where it is.
    Attach {
        /// The volume.
        name: VolumeName,
        /// Name or id of the node [default: the node that is asked]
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
    /// Have the engine of an attached volume run on another node. Clients stay connected where they are, and
    /// can connect there as well.
    ///
    /// They wait for some hundredths of a second. From then on the node that they are connected to passes their
    /// I/O on, which takes each request one round trip more.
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
    /// Let clients use an attached volume through another node as well, which passes their I/O on.
    ///
    /// Ends when the volume is attached anew, or detached.
    Relay {
        /// The volume.
        name: VolumeName,
        /// Name or id of the node.
        node: String,
        /// Not any more: those clients are disconnected.
        #[arg(long)]
        end: bool,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Serve a volume no longer. Its clients are disconnected.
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
    /// Its name: 1 to 63 of a-z, 0-9 and '-', beginning with a letter or digit.
    pub(crate) name: VolumeName,
    /// Its size, such as 10GiB. It takes no space before it is written.
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: VolumeSize,
    /// Logical block size, 512 or 4096.
    #[arg(long, value_name = "BYTES", default_value = "512", value_parser = block_size)]
    pub(crate) block_size: u32,
    /// Copies of its data, each on another node [default: 3, or as many as there are nodes]
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=7))]
    pub(crate) replicas: Option<u8>,
    /// When replicas fail one after the other, go on serving down to so many.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u8).range(1..=7))]
    pub(crate) min_replicas: u8,
    /// Tags that the disk of each replica, or its node, must have [default: none]
    #[arg(long, value_name = "TAG,…")]
    pub(crate) tags: Option<Wanted>,
    /// How much zones count.
    #[arg(long, value_enum, default_value_t = ZonesArg::Soft)]
    pub(crate) zones: ZonesArg,
    /// Replicas, their logs and the network get only ciphertext. Nodes that serve it need --wrapping-key.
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
    /// Its new size, such as 20GiB; not less than it has.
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
    /// Go on from one replica. What only others hold is lost for good, also when they come back.
    #[arg(long, requires = "from")]
    pub(crate) accept_data_loss: bool,
    /// The replica to go on from: its id, or the name of its node.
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
    /// Show the disks of all nodes.
    List {
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Give the node that is asked another disk.
    Add {
        /// A directory or raw block device of that node's machine. A device is overwritten
        /// when it is empty, and refused when it is not.
        path: PathBuf,
        /// Most that data may take on it, such as 100GiB [default: all]
        #[arg(long, value_name = "SIZE", value_parser = size)]
        capacity: Option<u64>,
        /// Overwrite the device although it is not empty. The fingerprint is in the message
        /// that refuses it, and stands for what it holds.
        #[arg(long, value_name = "FINGERPRINT")]
        overwrite: Option<Fingerprint>,
        /// The disk belongs to a node that is gone for good: take it over with the replicas that it holds.
        /// They count again. If that node comes back with a copy of the disk, the copy is not used.
        #[arg(long, conflicts_with = "overwrite")]
        take_over: bool,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Tag a disk: volumes can ask for disks with certain tags.
    Tag {
        /// The disk's id.
        #[arg(value_name = "DISK")]
        disk: String,
        /// Words such as ssd or room-2.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<Tag>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Take tags from a disk. Replicas of volumes that ask for them move away.
    Untag {
        /// The disk's id.
        #[arg(value_name = "DISK")]
        disk: String,
        /// Those that it is to have no longer.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<Tag>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Say how full a disk may get before it gets no new replicas, and before they move away.
    Limits(DiskLimitsArgs),
    /// Move a disk's replicas to other disks, of the same node or others, while their volumes are in use.
    ///
    /// The command shows progress, and fails if a replica cannot move. The disk keeps draining after a
    /// failure or an interruption, until --cancel.
    Drain {
        /// The disk's id.
        #[arg(value_name = "DISK")]
        disk: String,
        /// Do not wait for the end.
        #[arg(long)]
        no_wait: bool,
        /// Only say what would move, and what could not.
        #[arg(long, visible_alias = "dry-run", conflicts_with = "no_wait")]
        preview: bool,
        /// Stop draining: the disk keeps its remaining replicas and accepts new ones.
        #[arg(long, conflicts_with_all = ["no_wait", "preview"])]
        cancel: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Take a disk away from its node. It may hold no replica that counts.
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
    /// Compare all replicas of a volume of a running cluster.
    ///
    /// Every replica's own store and log are read from its disk as of one LSN: which blocks
    /// are present, and what each holds. The volume goes on serving. Exit code 3 when they
    /// differ, 4 when not all could be compared and those that could are identical.
    Verify {
        /// The volume.
        name: VolumeName,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Check superblocks, map pages and slot states of a stopped node, and say what they hold.
    Inspect {
        #[command(flatten)]
        disk: OfflineDisk,
        /// Read all data too, and compare it with its checksums.
        #[arg(long)]
        deep: bool,
        /// How to print it.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
}
