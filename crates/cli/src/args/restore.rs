//! `holdfast backup restore`, `holdfast volume protect` and `holdfast standby …`

use super::{
    ApiArgs, AtArgs, BackupRef, CallArgs, FromArg, OutputArg, RequiredTags, ToArg, VolumeSize,
    snapshot::{finite, name},
    typed,
};
use clap::{Args, Subcommand};
use holdfast_api::types::{RestoreVolume, VolumePatch, ZoneRule};
use holdfast_meta::VolumeName;
use std::time::Duration;

const RESTORE_EXAMPLES: &str = "\
Examples:
  holdfast backup restore db --from vault --as db2          The newest state
  holdfast backup restore db@monday --as db2                One backup
  holdfast backup restore db --at \"2026-12-19 14:03:05 UTC\" --as db2
  holdfast backup restore --all --wait                      Everything, into an empty cluster";

/// `holdfast backup restore`
#[derive(Debug, Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// A backup, or the name or id of a stored volume for its newest state.
    #[arg(value_name = "VOLUME[@BACKUP]", required_unless_present = "all")]
    pub(crate) source: Option<BackupRef>,
    #[command(flatten)]
    pub(crate) from: FromArg,
    /// The name of the new volume [default: the stored name]
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) name: Option<VolumeName>,
    #[command(flatten)]
    pub(crate) at: AtArgs,
    /// Restore every volume of the target, with its labels, schedules and protection. Names that
    /// exist are skipped.
    #[arg(long, conflicts_with_all = ["source", "name", "size"])]
    pub(crate) all: bool,
    /// With --all, restore each volume's backup of this name.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["source", "at"], value_parser = name)]
    pub(crate) backup: Option<String>,
    /// With --all, restore only the volumes of this cluster. A name that several clusters have
    /// stored, as after a rehearsal, is otherwise refused.
    #[arg(long, value_name = "ID", conflicts_with = "source")]
    pub(crate) cluster: Option<holdfast_types::ClusterId>,
    /// Only say what would be restored, and which volumes in the trash would give way.
    #[arg(long, conflicts_with = "wait")]
    pub(crate) dry_run: bool,
    /// Restore although that costs the last copy of later changes, which a volume in the trash has.
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
    /// Also restore the volume's labels, schedules and protection, as --all does.
    #[arg(long)]
    pub(crate) with_schedules: bool,
    /// Wait until all data has arrived. The volume is usable before that.
    #[arg(long)]
    pub(crate) wait: bool,
    /// A size larger than the stored one.
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub(crate) size: Option<VolumeSize>,
    #[command(flatten)]
    pub(crate) output: OutputArg,
    #[command(flatten)]
    pub(crate) overrides: Overrides,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// Settings that replace a stored volume's.
#[derive(Debug, Args)]
#[command(next_help_heading = "Instead of the stored settings")]
pub(crate) struct Overrides {
    /// Number of replicas, each on a different node.
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=7))]
    replicas: Option<u8>,
    /// Number of replicas that must store a write before it is acknowledged.
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=7))]
    min_replicas: Option<u8>,
    /// Number of stripes [default: that of the source]
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=holdfast_types::STRIPES_MAX.into()))]
    pub(crate) stripes: Option<u8>,
    /// Tags that the disk of each replica, or its node, must have; or none.
    #[arg(long, value_name = "TAG,…")]
    tags: Option<RequiredTags>,
    /// Whether replicas must be in different zones.
    #[arg(long, value_enum)]
    zones: Option<ZoneRule>,
    /// Encrypt the volume, or not with --encrypted=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypted: Option<bool>,
    /// Name or id of a node that should hold one of the replicas.
    #[arg(long, value_name = "NODE")]
    near: Option<String>,
}

impl Overrides {
    /// A request with these settings and no source.
    pub(crate) fn request(&self) -> RestoreVolume {
        RestoreVolume {
            settings: VolumePatch {
                replicas: self.replicas,
                min_replicas: self.min_replicas,
                tags: self.tags.as_ref().map(|tags| tags.0.clone()),
                zones: self.zones,
                ..VolumePatch::default()
            },
            stripes: self.stripes,
            encrypted: self.encrypted,
            near: self.near.clone(),
            ..RestoreVolume::default()
        }
    }
}

/// `holdfast volume protect`
#[derive(Debug, Args)]
pub(crate) struct ProtectArgs {
    /// Name of the volume whose writes are shipped.
    pub(crate) name: VolumeName,
    #[command(flatten)]
    pub(crate) to: ToArg,
    /// For how long each moment stays restorable, such as 7d.
    #[arg(long, value_name = "TIME", value_parser = finite)]
    pub(crate) keep: Duration,
    #[command(flatten)]
    pub(crate) only: super::IfIdArg,
    /// Require that the volume is not protected yet.
    #[arg(long)]
    pub(crate) if_unset: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `holdfast standby …`
#[derive(Debug, Subcommand)]
pub(crate) enum StandbyCommand {
    /// Create a volume that follows another cluster's volume through a backup target.
    ///
    /// It cannot be attached until it is promoted, and then has the source's schedules and
    /// protection.
    Create {
        /// The name or id of the stored volume.
        volume: VolumeName,
        #[command(flatten)]
        from: FromArg,
        /// The name of the standby [default: the stored name]
        #[arg(long = "as", value_name = "NAME")]
        name: Option<VolumeName>,
        /// Fail back: turn the detached volume of that name into the standby. Only data that differs
        /// is downloaded, and a snapshot keeps the previous contents.
        #[arg(long)]
        overwrite: bool,
        /// Create it although that costs the last copy of later changes, which a volume in the trash has.
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        overrides: Overrides,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// List the standbys, and how old their data is.
    List(CallArgs),
    /// Make a standby the primary, and stop the old cluster from shipping further.
    ///
    /// Nothing is lost if the volume was protected, and is detached in the old cluster first.
    Promote {
        /// The standby.
        volume: VolumeName,
        /// Only report what would be lost.
        #[arg(long)]
        dry_run: bool,
        /// Promote it although the old cluster may have writes that it has not shipped. If the target
        /// is lost or read-only, promote it with the data that it has.
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        only: super::IfIdArg,
        #[command(flatten)]
        call: CallArgs,
    },
}
