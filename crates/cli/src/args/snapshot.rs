//! `holdfast snapshot …`, and the names of snapshots on the command line.

use super::{
    ApiArgs, CallArgs, OutputArg,
    schedule::{KeepArgs, ScheduleCommand},
    typed,
};
use clap::{ArgAction, Args, Subcommand};
use holdfast_api::types::SnapshotRange;
use holdfast_meta::VolumeName;
use holdfast_values::{duration, label};
use std::{fmt, path::PathBuf, str::FromStr, time::Duration};

/// `holdfast snapshot …`
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot of a volume, or of several volumes at one instant.
    ///
    /// The snapshot contains every write that was acknowledged before the command started. It is
    /// crash-consistent: it holds what the volume would hold after a power failure.
    Create(SnapshotCreateArgs),
    /// List snapshots, oldest first for each volume, including those of deleted volumes.
    List {
        /// Only the snapshots of this volume.
        volume: Option<VolumeName>,
        /// Only snapshots with this label. Can be repeated.
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label::parse)]
        labels: Vec<(String, String)>,
        /// Also show what each snapshot added (WRITTEN), what deleting only that snapshot would free
        /// (EXCLUSIVE), and what deleting all listed ones would free. This takes longer.
        #[arg(long)]
        usage: bool,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Show a snapshot and the space that it holds alone, or the snapshots of a group.
    Show {
        /// The snapshot.
        #[arg(value_name = "VOLUME@SNAPSHOT", required_unless_present = "group")]
        snapshot: Option<SnapshotRef>,
        /// Show this group instead.
        #[arg(long, value_name = "NAME", conflicts_with = "snapshot", value_parser = name)]
        group: Option<String>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Delete snapshots, without asking for confirmation.
    ///
    /// Their space is reclaimed in the background. Clones keep their data.
    Delete {
        /// The snapshots. VOLUME@FIRST%LAST is an inclusive range, and either name can be omitted.
        #[arg(value_name = "VOLUME@SNAPSHOT", required_unless_present = "group", value_parser = snapshot_or_range)]
        snapshots: Vec<String>,
        /// Show the space that the deletion would free, and delete nothing.
        #[arg(short_alias = 'n', long, alias = "preview")]
        dry_run: bool,
        #[command(flatten)]
        output: OutputArg,
        /// Delete all snapshots of this group instead.
        #[arg(long, value_name = "NAME", conflicts_with = "snapshots", value_parser = name)]
        group: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Revert a detached volume to one of its snapshots.
    ///
    /// The volume keeps its size and all its snapshots, including later ones.
    Revert {
        /// The snapshot.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        snapshot: SnapshotRef,
        /// Confirm that the volume's current data is lost, unless a snapshot holds it.
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        expect: super::ExpectArgs,
        #[command(flatten)]
        call: CallArgs,
    },
    /// List the byte ranges that differ between two snapshots of a volume, without reading data.
    ///
    /// With one snapshot, this lists the ranges that it has allocated.
    Diff {
        /// The snapshot to compare with.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        first: SnapshotRef,
        /// Another snapshot of the same volume.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        second: Option<SnapshotRef>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Serve a snapshot read-only beside its volume: over NBD and iSCSI, or as a local device.
    Attach(SnapshotAttachArgs),
    /// Stop serving a snapshot, and remove its device if this machine has one.
    Detach {
        /// The snapshot.
        #[arg(value_name = "VOLUME@SNAPSHOT")]
        snapshot: SnapshotRef,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Take snapshots regularly, and keep a fixed number of them.
    #[command(subcommand)]
    Schedule(ScheduleCommand<KeepArgs>),
}

/// `holdfast snapshot create`
#[derive(Debug, Args)]
pub(crate) struct SnapshotCreateArgs {
    /// The volume. Several volumes, separated by commas, get a group of snapshots that preserves
    /// the order of writes between them.
    #[arg(value_name = "VOLUME,…", required = true, num_args = 1, action = ArgAction::Set, value_delimiter = ',', value_parser = typed::item::<VolumeName>)]
    pub(crate) volumes: Vec<VolumeName>,
    /// The snapshot's name: 1 to 63 characters of a-z, 0-9 and '-', and not only digits.
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// A label for the snapshot. Can be repeated.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label::parse)]
    pub(crate) labels: Vec<(String, String)>,
    /// Flush and freeze the volumes' file systems during the snapshot. Each volume must be mounted
    /// on this machine with `holdfast device attach`. Needs root.
    #[arg(long)]
    pub(crate) freeze: bool,
    /// Freeze the file system on this mount point, such as one on an iSCSI disk. Can be repeated.
    #[arg(long, value_name = "DIR")]
    pub(crate) freeze_dir: Vec<PathBuf>,
    /// Thaw the file systems and fail if the snapshot takes longer than this.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = finite)]
    pub(crate) freeze_timeout: Duration,
    /// A shell command to run before the freeze and the snapshot. If it fails, no snapshot is taken.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) before: Option<String>,
    /// A shell command to run after the thaw, also if the snapshot or --before has failed.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) after: Option<String>,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `holdfast snapshot attach`
#[derive(Debug, Args)]
pub(crate) struct SnapshotAttachArgs {
    /// The snapshot. This is also the name of its NBD export.
    #[arg(value_name = "VOLUME@SNAPSHOT")]
    pub(crate) snapshot: SnapshotRef,
    /// Name or id of the node that serves it [default: the contacted node]
    #[arg(long, value_name = "NODE", conflicts_with_all = ["device", "mount"])]
    pub(crate) node: Option<String>,
    /// Also expose it as /dev/holdfast/VOLUME@SNAPSHOT. Needs root. `holdfast device attach`
    /// accepts a snapshot too, and has more options.
    #[arg(long)]
    pub(crate) device: bool,
    /// Also mount that device read-only on this directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
    /// The directory written by `holdfast client create`. A device needs it for a node of a secure
    /// cluster on another machine.
    #[arg(long, value_name = "DIR", env = "HOLDFAST_CERTIFICATES")]
    pub(crate) certificates: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// A valid `VOLUME@SNAPSHOT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotRef(String);

impl SnapshotRef {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn volume(&self) -> &str {
        self.0.split_once('@').map_or("", |(volume, _)| volume)
    }
}

impl fmt::Display for SnapshotRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for SnapshotRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((volume, snapshot)) = text.split_once('@') else {
            return Err(format!(
                "{text:?} is not a snapshot; write VOLUME@SNAPSHOT, such as db@monday"
            ));
        };
        volume.parse::<VolumeName>().map_err(|error| error.to_string())?;
        name(snapshot).map(|_| Self(text.to_owned()))
    }
}

fn snapshot_or_range(text: &str) -> Result<String, String> {
    let Some(range) = SnapshotRange::parse(text) else {
        return text.parse::<SnapshotRef>().map(|it| it.0);
    };
    range.volume.parse::<VolumeName>().map_err(|error| error.to_string())?;
    range.ends.iter().filter(|end| !end.is_empty()).try_for_each(|end| name(end).map(drop))?;
    Ok(text.to_owned())
}

/// A volume or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DataSource {
    Volume(VolumeName),
    Snapshot(SnapshotRef),
}

impl DataSource {
    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Volume(name) => name.as_str(),
            Self::Snapshot(name) => name.as_str(),
        }
    }
}

impl fmt::Display for DataSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for DataSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('@') {
            return text.parse().map(Self::Snapshot);
        }
        text.parse::<VolumeName>().map(Self::Volume).map_err(|error| error.to_string())
    }
}

/// Parses a snapshot name. It follows the rules for volumes but cannot be a number, because
/// `VOLUME@NUMBER` names an attachment.
pub(super) fn name(text: &str) -> Result<String, String> {
    if text.parse::<VolumeName>().is_err() || text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!(
            "{text:?} is not a valid snapshot name; use 1 to 63 of a-z, 0-9 and '-', beginning \
             with a letter or digit, and not only digits"
        ));
    }
    Ok(text.to_owned())
}

pub(super) fn finite(text: &str) -> Result<Duration, String> {
    duration::positive_seconds(text).map(Duration::from_secs)
}
