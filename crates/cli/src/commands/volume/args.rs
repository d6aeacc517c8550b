//! The arguments of `holdfast volume …`

use crate::{
    args::{
        ApiArgs, CallArgs, DataSource, ExpectArgs, MarkArgs, PlaceVolumeArgs, ProtectArgs, QosArgs,
        RebalanceArgs, RequiredTags, RestoreArgs, SettingsArgs, VolumeSize, typed,
        values::{block_size, volume_or_view},
    },
    commands::{
        deletion::DeletionCommand,
        labels::LabelCommand,
        transfer::{ImageExportArgs, ImportArgs},
    },
};
use clap::{Args, Subcommand};
use holdfast_api::types::{CreateVolume, VolumePatch, ZoneRule};
use holdfast_meta::VolumeName;

/// `holdfast volume …`
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume. It starts out detached.
    Create(VolumeCreateArgs),
    /// Create a writable volume from a snapshot or from another volume, without copying data.
    ///
    /// The clone starts out detached, on the disks of its source, and has the source's placement
    /// rules and encryption key. The source can be deleted afterwards.
    Clone(CloneArgs),
    /// Create a volume from a disk image, a block device or a pipe. Needs qemu-img.
    ///
    /// The image may be compressed. A damaged image is refused.
    /// Zeroes take no space. If the import fails or is interrupted, the volume is deleted.
    Import(ImportArgs),
    /// Write a volume or a snapshot to a disk image, a block device or a pipe. Needs qemu-img.
    ///
    /// A volume is exported from a temporary snapshot, so it can stay in use.
    Export(ImageExportArgs),
    /// The released spelling of `backup restore`.
    #[command(hide = true)]
    Restore(RestoreArgs),
    /// Ship a volume's writes to a backup target continuously, so that any second can be restored.
    ///
    /// Clients never wait for the target. Running the command again changes the retention.
    Protect(ProtectArgs),
    /// Show a volume's protection: its lag, and the times that can and cannot be restored.
    Protection {
        /// Name of the volume whose protection is shown.
        name: VolumeName,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Stop shipping a volume's writes. Shipped times stay restorable until their retention ends.
    Unprotect {
        /// Name of the volume to stop protecting.
        name: VolumeName,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// After `cluster recover`, decide whether a restore or a standby had ended.
    ///
    /// `holdfast backup status` asks for this if the replicas cannot tell.
    Resolve {
        /// Name of the volume that was being restored, or was a standby.
        name: VolumeName,
        /// The restore was complete, or the standby was promoted. The volume stays as it is.
        #[arg(long, required_unless_present = "resume")]
        ended: bool,
        /// The copy was still running, and continues.
        #[arg(long, conflicts_with = "ended")]
        resume: bool,
        #[command(flatten)]
        only: crate::args::IfIdArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    #[command(flatten)]
    Labels(LabelCommand),
    /// List all volumes.
    ///
    /// USED is the data of one replica and its snapshots, without what is only in the write-ahead
    /// log. Data that a clone shares counts for its origin.
    List {
        /// Also show epochs and log sequence numbers (LSNs).
        #[arg(long)]
        wide: bool,
        /// List the volumes in the trash instead, oldest first.
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Show one volume and each of its replicas.
    Show {
        /// Name of the volume to show, as `holdfast volume list` prints it.
        #[arg(value_parser = volume_or_view)]
        name: VolumeName,
        /// Refresh every second until interrupted.
        #[arg(short, long)]
        watch: bool,
        /// Also show the epoch, the replica set's generation and log sequence numbers (LSNs).
        #[arg(long)]
        wide: bool,
        #[command(flatten)]
        call: CallArgs,
    },
    #[command(flatten)]
    Deletion(DeletionCommand),
    /// Grow a volume. NBD clients see the new size when they reconnect.
    Resize(ResizeArgs),
    /// Change a volume's replica count online.
    Replicas {
        /// Name of the volume that gains or loses replicas.
        name: VolumeName,
        /// Number of replicas, each on a different node [default with --min-replicas: unchanged]
        #[arg(value_name = "N", required_unless_present = "min_replicas", value_parser = typed::count::<u8>(1..=7))]
        replicas: Option<u8>,
        /// Number of replicas that must store a write before it is acknowledged [default:
        /// unchanged, or the default for the new count if it was never set]
        #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=7))]
        min_replicas: Option<u8>,
        /// Require that the volume has this minimum, or already has the new one
        #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=7))]
        if_min_replicas: Option<u8>,
        /// Require that fewer replicas are in sync than the minimum, unless it is already the new one
        #[arg(long)]
        if_below_minimum: bool,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Set a volume's tags, zones, local replica, spread group and reserved space.
    ///
    /// Replicas that violate the rules move online. The change is refused if too few disks satisfy
    /// the rules.
    Place(PlaceVolumeArgs),
    /// Set a volume's IOPS and bandwidth limits, its burst allowance and its weight, online.
    ///
    /// Settings that are not given stay as they are. Requests beyond a limit wait, and never fail.
    Qos {
        /// Name of the volume to which the limits and the weight apply.
        name: VolumeName,
        #[command(flatten)]
        qos: QosArgs,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        call: CallArgs,
    },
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
        /// Name of the volume to scrub. It must be attached.
        name: VolumeName,
        #[command(flatten)]
        call: CallArgs,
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
        call: CallArgs,
    },
    /// Serve a volume on a node. The attachment survives restarts of the node.
    ///
    /// A volume that is attached elsewhere is taken over: the other node is fenced and can no
    /// longer read or write it. With --read-only, the existing attachment stays.
    Attach {
        /// The volume or VOLUME@SNAPSHOT to serve.
        name: DataSource,
        /// Name or id of the node [default: the contacted node]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Clients may only read. If another node holds the volume, its clients continue, and this node
        /// relays reads until `volume detach --node`.
        #[arg(long)]
        read_only: bool,
        /// Require that no other node is serving the volume
        #[arg(long)]
        if_unserved: bool,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Move the engine of an attached volume to another node without disconnecting clients.
    ///
    /// I/O pauses for some tens of milliseconds. The node that clients are connected to then relays
    /// their I/O, which adds one round trip to each request. Clients can also connect to the new
    /// node.
    Move(VolumeOnNodeArgs),
    /// Serve an attached volume through an additional node, which relays I/O to the engine.
    ///
    /// The relay ends when the volume is reattached or detached.
    Relay {
        /// The released spelling of `volume unrelay`.
        #[arg(long, hide = true)]
        end: bool,
        #[command(flatten)]
        args: VolumeOnNodeArgs,
    },
    /// Stop relaying a volume through a node, and disconnect the relay's clients.
    Unrelay(VolumeOnNodeArgs),
    /// Stop serving a volume, and disconnect its clients.
    Detach {
        /// The volume or VOLUME@SNAPSHOT to stop serving.
        name: DataSource,
        /// Detach it only from this node, such as one that was attached with --read-only [default: all]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        call: CallArgs,
    },
}

/// `holdfast volume move`, `relay` and `unrelay`
#[derive(Debug, Args)]
pub(crate) struct VolumeOnNodeArgs {
    /// The volume or VOLUME@SNAPSHOT that moves to the node, or is relayed through it.
    pub(super) name: DataSource,
    /// Name or id of the node.
    #[arg(long, required = true)]
    node: Option<String>,
    /// The released spelling of --node. The conflict lifts that flag's requirement.
    #[arg(hide = true, value_name = "NODE", conflicts_with = "node")]
    positional_node: Option<String>,
    #[command(flatten)]
    pub(super) expect: ExpectArgs,
    #[command(flatten)]
    pub(super) call: CallArgs,
}

impl VolumeOnNodeArgs {
    pub(super) fn node(&self) -> String {
        self.node.as_ref().or(self.positional_node.as_ref()).cloned().unwrap_or_default()
    }
}

/// `holdfast volume create`
#[derive(Debug, Args)]
pub(crate) struct VolumeCreateArgs {
    /// The volume's name: 1 to 63 characters of a-z, 0-9 and '-', starting with a letter or digit.
    pub(crate) name: VolumeName,
    /// The volume's size, such as 10GiB. Without --reserve, only written data takes space.
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: VolumeSize,
    #[command(flatten)]
    pub(crate) options: VolumeOptions,
    #[command(flatten)]
    pub(crate) marks: MarkArgs,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// The properties of a new, empty volume.
#[derive(Debug, Args)]
pub(crate) struct VolumeOptions {
    /// Logical block size, 512 or 4096.
    #[arg(long, value_name = "BYTES", default_value = "512", value_parser = block_size)]
    pub(crate) block_size: u32,
    /// Number of replicas, each on a different node [default: see `cluster defaults`]
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=7))]
    pub(crate) replicas: Option<u8>,
    /// Number of replicas that must store a write before it is acknowledged [default: 1, or see
    /// `holdfast cluster defaults` for three or more replicas]
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=7))]
    pub(crate) min_replicas: Option<u8>,
    /// Number of stripes, each with its own replicas and thread, so that the volume can use several
    /// disks and cores [default: 1]
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=holdfast_types::STRIPES_MAX.into()))]
    pub(crate) stripes: Option<u8>,
    /// Tags that the disk of each replica, or its node, must have [default: none]
    #[arg(long, value_name = "TAG,…")]
    pub(crate) tags: Option<RequiredTags>,
    /// Whether replicas must be in different zones.
    #[arg(long, value_enum, default_value_t = ZoneRule::Soft)]
    pub(crate) zones: ZoneRule,
    /// Encrypt the volume on disk and between nodes. Nodes that serve it need --wrapping-key.
    #[arg(long)]
    pub(crate) encrypted: bool,
    #[command(flatten)]
    pub(crate) settings: SettingsArgs,
}

impl VolumeOptions {
    pub(crate) fn request(&self, name: &VolumeName, size_bytes: u64) -> CreateVolume {
        CreateVolume {
            name: name.to_string(),
            size_bytes,
            logical_block_bytes: Some(self.block_size),
            stripes: self.stripes,
            encrypted: self.encrypted,
            settings: VolumePatch {
                replicas: self.replicas,
                min_replicas: self.min_replicas,
                tags: self.tags.as_ref().map(|tags| tags.0.clone()).filter(|it| !it.is_empty()),
                zones: (self.zones == ZoneRule::Hard).then_some(ZoneRule::Hard),
                ..self.settings.patch()
            },
            ..CreateVolume::default()
        }
    }
}

/// `holdfast volume clone`
#[derive(Debug, Args)]
pub(crate) struct CloneArgs {
    /// A snapshot as VOLUME@SNAPSHOT, or a volume, which may be in use.
    pub(crate) source: DataSource,
    /// The name of the new volume.
    pub(crate) name: VolumeName,
    /// The clone's size, at least that of the source [default: the source's size]
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: Option<VolumeSize>,
    /// Number of replicas, each on a different node [default: as for the source]
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=7))]
    pub(crate) replicas: Option<u8>,
    /// Number of stripes. With another number than its source, the clone copies the data in the
    /// background instead of sharing it [default: as for the source]
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=holdfast_types::STRIPES_MAX.into()))]
    pub(crate) stripes: Option<u8>,
    #[command(flatten)]
    pub(crate) settings: SettingsArgs,
    #[command(flatten)]
    pub(crate) marks: MarkArgs,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `holdfast volume resize`
#[derive(Debug, Args)]
pub(crate) struct ResizeArgs {
    /// Name of the volume to grow.
    pub(crate) name: VolumeName,
    /// The new size, such as 20GiB. A volume cannot shrink.
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: VolumeSize,
    #[command(flatten)]
    pub(crate) expect: ExpectArgs,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `holdfast volume recover`
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Name of the volume to recover from its remaining replicas.
    #[arg(value_parser = volume_or_view)]
    pub(crate) name: VolumeName,
    /// Recover from one replica. Writes that only other replicas hold are lost permanently, even if
    /// those replicas return.
    #[arg(long, requires = "from")]
    pub(crate) accept_data_loss: bool,
    /// The replica to recover from: its id, or the name of its node.
    #[arg(long, value_name = "REPLICA", requires = "accept_data_loss")]
    pub(crate) from: Option<String>,
    /// Choose a history although these stripes keep the other one, which can corrupt a file system.
    #[arg(long, value_name = "STRIPES", value_delimiter = ',', value_parser = typed::item::<u32>, requires = "from")]
    pub(crate) accept_mixed_stripes: Vec<u32>,
    #[command(flatten)]
    pub(crate) expect: ExpectArgs,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}
