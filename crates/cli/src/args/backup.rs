//! `holdfast backup …`

use super::{
    ApiArgs, AtArgs, CallArgs, DataSource, OutputArg,
    schedule::{BackupScheduleArgs, DrillCommand, ScheduleCommand},
    snapshot::name,
    typed,
};
use clap::{ArgAction, Args, Subcommand};
use holdfast_image::Encoding;
use holdfast_meta::VolumeName;
use holdfast_values::{duration, size};
use std::{fmt, path::PathBuf, str::FromStr, time::Duration};

/// The text below the options in `holdfast backup --help`.
pub(super) const EXAMPLES: &str = "\
Examples:
  openssl rand -base64 32 > backup.key          Make a key, and keep a copy outside the cluster
  holdfast backup target add vault s3://bucket/holdfast --key-file backup.key
  holdfast backup create db                     Back up what has changed since the last backup
  holdfast backup schedule set db daily --keep 14
  holdfast backup restore db --as db2           Restore the newest state to a new volume
  holdfast volume protect db --keep 7d          Keep every second of the last week restorable";

/// `holdfast backup …`
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Add, list and remove the buckets and directories that hold backups.
    #[command(subcommand)]
    Target(TargetCommand),
    /// Back up a volume, several volumes at one instant, a snapshot or a snapshot group.
    ///
    /// Only data that the target lacks is read and uploaded, but each backup is complete by itself.
    /// The cluster does the work, so the backup continues if this command is interrupted.
    Create(BackupCreateArgs),
    /// Create a volume from a backup, or as it was at a time. It is usable at once.
    ///
    /// The data arrives in the background, and blocks that clients request are fetched first. The
    /// volume starts out detached.
    Restore(super::RestoreArgs),
    /// List backups and restorable times, including those of other clusters.
    ///
    /// With --url, this reads the store directly and needs no cluster.
    List {
        /// Only the backups of the stored volumes with this name or id.
        volume: Option<VolumeName>,
        /// The target [default: all targets]
        #[arg(long, alias = "target", value_name = "TARGET", conflicts_with = "url")]
        from: Option<String>,
        /// Read the target with this URL without a cluster.
        #[arg(long, requires = "key_file")]
        url: Option<String>,
        /// The file with the key of --url.
        #[arg(long, value_name = "FILE", requires = "url")]
        key_file: Option<PathBuf>,
        #[command(flatten)]
        output: OutputArg,
        #[command(flatten)]
        store: S3Args,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Show one backup.
    Show(OneBackupArgs),
    /// Show the progress of all backups, restores, standbys and protections.
    Status {
        /// Only the transfers of this volume.
        volume: Option<VolumeName>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Download and check a backup, all backups and the log of a volume, or a whole target.
    ///
    /// The exit code is 1 if an object is missing or damaged. The damage is recorded, so that the
    /// next backup uploads that data again.
    Verify {
        /// The backup or the stored volume. The default is every volume in the target.
        #[arg(value_name = "VOLUME[@BACKUP]")]
        source: Option<BackupRef>,
        /// Only check that every object exists with its size.
        #[arg(long)]
        quick: bool,
        /// Delete the volume's damaged backups, and give up its lost roots and log objects.
        #[arg(long, requires = "source")]
        accept_data_loss: bool,
        #[command(flatten)]
        from: FromArg,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Delete backups or cancel running ones, without asking for confirmation.
    ///
    /// All other backups stay complete. Space is reclaimed after the target's grace period.
    Delete {
        /// The backups.
        #[arg(value_name = "VOLUME@BACKUP", required = true, value_parser = one_backup)]
        backups: Vec<BackupRef>,
        /// Only cancel: refuse a backup that is complete.
        #[arg(long)]
        if_running: bool,
        #[command(flatten)]
        from: FromArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Delete all backups and restorable times of a stored volume, such as one of a lost cluster.
    Purge {
        /// The stored volume's id. A name is refused, with the ids that it could mean.
        id: VolumeName,
        /// The id of the cluster that owns it. Required if that is another cluster.
        #[arg(long, value_name = "ID")]
        cluster: Option<String>,
        /// Delete it even if it was written in the last 8 days, or its volume exists in this cluster.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        from: FromArg,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Delete unreferenced objects from a target. The cluster also does this once a day.
    Collect {
        #[command(flatten)]
        from: FromArg,
        /// Keep the data of backups that were deleted less than this long ago. A restore of such a
        /// backup in another cluster fails if its data is deleted [default: the target's grace
        /// period]
        #[arg(long, value_name = "TIME", value_parser = grace)]
        grace: Option<Duration>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Make backups regularly, and delete old ones.
    #[command(subcommand)]
    Schedule(ScheduleCommand<BackupScheduleArgs>),
    /// Test that the newest backups can be restored, now or regularly.
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Write a disk image from a bucket or directory, without a cluster.
    Export(BackupExportArgs),
}

/// `holdfast backup target …`
#[derive(Debug, Subcommand)]
pub(crate) enum TargetCommand {
    /// Add a target, after testing its credentials, key and conditional writes.
    ///
    /// Adding a name again with the same URL replaces its credentials and all its settings.
    Add(Box<TargetAddArgs>),
    /// List the targets.
    List(CallArgs),
    /// Remove a target from the cluster. The backups in it stay.
    Remove {
        /// The target.
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// `holdfast backup target add`
#[derive(Debug, Args)]
pub(crate) struct TargetAddArgs {
    /// The target's name: 1 to 63 characters of a-z, 0-9 and '-'.
    pub(crate) name: String,
    /// s3://BUCKET[/PREFIX], gs://BUCKET[/PREFIX], azure://ACCOUNT/CONTAINER[/PREFIX], or
    /// file:///DIRECTORY for a directory that every node has mounted.
    pub(crate) url: String,
    /// A file with 32 random bytes in base64 or hex, such as from `openssl rand -base64 32`. The key
    /// encrypts everything in the target, and nothing can be restored without it.
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: PathBuf,
    /// Limit each node's backup uploads to this many bytes per second, such as 50MiB [default: no
    /// limit]
    #[arg(long, value_name = "SIZE", value_parser = size::rate)]
    pub(crate) rate: Option<u64>,
    /// Keep the data of deleted backups this long, so that running restores can finish [default: 1d]
    #[arg(long, value_name = "TIME", value_parser = grace)]
    pub(crate) grace: Option<Duration>,
    /// Only restore from the target. The credentials then need no write permission.
    #[arg(long)]
    pub(crate) read_only: bool,
    #[command(flatten)]
    pub(crate) output: OutputArg,
    #[command(flatten)]
    pub(crate) store: S3Args,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// How to reach a store.
#[derive(Debug, Args)]
#[command(next_help_heading = "Store")]
pub(crate) struct S3Args {
    /// The store's address, such as `https://s3.example.com` [default:
    /// AWS_ENDPOINT_URL for s3://, or the provider's]
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// The S3 bucket's region [default: AWS_REGION, AWS_DEFAULT_REGION, each node's own with
    /// --node-credentials, or us-east-1]
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// A PEM file with further certificate authorities to trust for the endpoint.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// The id of the access key [default: AWS_ACCESS_KEY_ID]
    #[arg(long, value_name = "ID")]
    pub(crate) access_key_id: Option<String>,
    /// A file with the access key's secret [default: AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN]
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_access_key_file: Option<PathBuf>,
    /// A file with the JSON key of a Google service account, or with an Azure account key or shared
    /// access signature [default: GOOGLE_APPLICATION_CREDENTIALS, AZURE_STORAGE_KEY or
    /// AZURE_STORAGE_SAS_TOKEN]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["access_key_id", "secret_access_key_file", "node_credentials"])]
    pub(crate) credentials_file: Option<PathBuf>,
    /// An HTTP proxy, such as `http://proxy:3128` [default: HOLDFAST_BACKUP_PROXY, which may contain
    /// a password, or each node's HTTPS_PROXY or HTTP_PROXY]
    #[arg(long, value_name = "URL")]
    pub(crate) proxy: Option<String>,
    /// Store no credentials. Each node uses its own AWS_*, GOOGLE_* or AZURE_* variables, or its
    /// machine's identity.
    #[arg(long, conflicts_with_all = ["access_key_id", "secret_access_key_file"])]
    pub(crate) node_credentials: bool,
}

/// `holdfast backup create`
#[derive(Debug, Args)]
pub(crate) struct BackupCreateArgs {
    /// A volume, a snapshot as VOLUME@SNAPSHOT, or volumes separated by commas, which are backed up
    /// at one instant.
    #[arg(value_name = "SOURCE", required_unless_present = "group", num_args = 1, action = ArgAction::Set, value_delimiter = ',', value_parser = typed::item::<DataSource>)]
    pub(crate) sources: Vec<DataSource>,
    /// Back up this snapshot group instead.
    #[arg(long, value_name = "NAME", conflicts_with = "sources", value_parser = name)]
    pub(crate) group: Option<String>,
    #[command(flatten)]
    pub(crate) to: ToArg,
    /// The backup's name. If it exists, no new backup is made [default: the name of the snapshot or
    /// group, or YYYYMMDD-HHMMSS in UTC]
    #[arg(long, value_parser = name)]
    pub(crate) name: Option<String>,
    /// Upload all data again instead of sharing it with earlier backups.
    #[arg(long)]
    pub(crate) full: bool,
    /// If a promoted standby has taken over the volume's backups, start a separate series of them.
    #[arg(long)]
    pub(crate) fork: bool,
    #[command(flatten)]
    pub(crate) only: super::IfIdArg,
    /// Return as soon as the backup has started.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// The arguments of a command on one backup.
#[derive(Debug, Args)]
pub(crate) struct OneBackupArgs {
    /// The backup. VOLUME is the name or the id of a stored volume.
    #[arg(value_name = "VOLUME@BACKUP", value_parser = one_backup)]
    pub(crate) backup: BackupRef,
    #[command(flatten)]
    pub(crate) from: FromArg,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `holdfast backup export`
#[derive(Debug, Args)]
pub(crate) struct BackupExportArgs {
    /// A backup, or the name or id of a stored volume for its newest state.
    #[arg(value_name = "VOLUME[@BACKUP]")]
    pub(crate) source: BackupRef,
    /// The image file to create, a block device that is not mounted, or - for standard output. The
    /// image is not encrypted.
    #[arg(value_name = "FILE")]
    pub(crate) image: PathBuf,
    #[command(flatten)]
    pub(crate) encoding: Encoding,
    /// The target's URL, as for `backup target add`.
    #[arg(long)]
    pub(crate) url: String,
    /// The file with the target's key.
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: PathBuf,
    #[command(flatten)]
    pub(crate) at: AtArgs,
    /// Replace an existing file, or write over a block device.
    #[arg(long)]
    pub(crate) overwrite: bool,
    #[command(flatten)]
    pub(crate) output: OutputArg,
    #[command(flatten)]
    pub(crate) store: S3Args,
}

/// The target to write to.
#[derive(Debug, Args)]
pub(crate) struct ToArg {
    /// The backup target [default: the cluster's only target]
    #[arg(long, alias = "target", value_name = "TARGET")]
    pub(crate) to: Option<String>,
}

/// The target to read from.
#[derive(Debug, Args)]
pub(crate) struct FromArg {
    /// The backup target [default: the cluster's only target]
    #[arg(long, alias = "target", value_name = "TARGET")]
    pub(crate) from: Option<String>,
}

/// A valid `VOLUME[@BACKUP]`, where `VOLUME` is the name or the id of a stored volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupRef {
    pub(crate) volume: String,
    pub(crate) backup: Option<String>,
}

impl fmt::Display for BackupRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.volume)?;
        self.backup.iter().try_for_each(|backup| write!(f, "@{backup}"))
    }
}

impl FromStr for BackupRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (volume, backup) = text.split_once('@').map_or((text, None), |(a, b)| (a, Some(b)));
        volume.parse::<VolumeName>().map_err(|error| error.to_string())?;
        let backup = backup.map(name).transpose().map_err(|it| it.replace("snapshot", "backup"))?;
        Ok(Self { volume: volume.to_owned(), backup })
    }
}

fn one_backup(text: &str) -> Result<BackupRef, String> {
    match text.contains('@') {
        true => text.parse(),
        false => Err(format!("{text:?} is not a backup; write VOLUME@BACKUP, such as db@monday")),
    }
}

pub(super) fn grace(text: &str) -> Result<Duration, String> {
    duration::seconds(text).map(Duration::from_secs)
}
