//! The command line. Help texts are written for someone who has never seen the
//! program; every default is shown by `--help`.
//!
//! A setting of a node has one name: the flag `--wal-segments` is the environment
//! variable `HOLDFAST_WAL_SEGMENTS` and the key `wal_segments` of a configuration
//! file. `docs/configuration.md` is printed from the declarations below.

#[cfg(test)]
mod advice;
mod backup;
mod client;
mod clients;
mod cluster;
#[cfg(test)]
mod conventions;
mod csi;
mod device;
mod doctor;
mod expect;
#[cfg(test)]
mod forms;
mod kubernetes;
mod node;
mod placement;
mod qos;
mod quick_start;
mod restore;
pub(crate) mod schedule;
mod security;
mod settings;
mod share;
mod snapshot;
mod store;
pub(crate) mod time;
pub(crate) mod typed;
pub(crate) mod values;
mod volume_size;

pub(crate) use backup::{
    BackupCommand, BackupCreateArgs, BackupExportArgs, BackupRef, FromArg, S3Args, TargetAddArgs,
    TargetCommand, ToArg,
};
pub(crate) use client::{ApiArgs, CallArgs, ReplicaCommand, TokenArg};
pub(crate) use clients::{CLIENT_MEMORY_MIB_MIN, CLIENTS, ClientArgs, Medium};
pub(crate) use cluster::{ClusterCommand, KeysCommand};
pub(crate) use csi::{CsiArgs, CsiPart};
pub(crate) use device::{DeviceAttachArgs, DeviceCommand, IoTimeout, KindArg};
pub(crate) use doctor::DoctorArgs;
pub(crate) use expect::{ExpectArgs, IfIdArg};
pub(crate) use kubernetes::{
    ClaimRestoreArgs, ControlArgs, KubernetesCommand, LostNodes, RebindArgs, StandbyArgs,
};
pub(crate) use node::{DiskArgs, LevelArg, NodeArgs, NodeRoleArg, NodeSettings};
pub(crate) use placement::{
    DiskLimitsArgs, PlaceVolumeArgs, PlacementArgs, RebalanceArgs, RequiredTags, TagList,
};
pub(crate) use qos::QosArgs;
pub(crate) use quick_start::{QuickStartArgs, SingleArgs};
pub(crate) use restore::{ProtectArgs, RestoreArgs, StandbyCommand};
pub(crate) use security::{ClientCommand, GrantCommand, SecurityArgs, TokenCommand};
pub(crate) use settings::{MarkArgs, SettingsArgs};
pub(crate) use share::{ShareArgs, ShareServerArgs, SharedFs};
pub(crate) use snapshot::{
    DataSource, SnapshotAttachArgs, SnapshotCommand, SnapshotCreateArgs, SnapshotRef,
};
pub(crate) use store::{DISKS, FaultArg, StoreArgs, TIMING, TimingArgs};
pub(crate) use time::AtArgs;
pub(crate) use values::{DurationArg, Listen, Output};
pub(crate) use volume_size::VolumeSize;

use crate::commands::{BenchArgs, DiskCommand, TopArgs, VolumeCommand};
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use std::path::PathBuf;

/// The text above the usage in `holdfast --help`.
pub(crate) const ABOUT: &str = "\
Replicated, crash-safe block volumes, served over NBD, iSCSI and NVMe/TCP.

Without a command, holdfast runs the quick start: three nodes on this machine that serve one
volume until Ctrl-C or SIGTERM. The data is kept for the next start.";

/// The text below the options in `holdfast --help`.
const AFTER_HELP: &str = "\
Examples:
  holdfast                                      Run a local cluster with a demo volume
  holdfast status                               Check the cluster's health
  holdfast volume create db --size 10GiB        Create a volume
  holdfast device attach db --mount /srv/db     Format and mount it (as root)
  holdfast node --config n1.toml                Run one node of a real cluster

The quick start also accepts the client, disk and timing options in `holdfast node --help`.
--nbd, --nbd-socket, --iscsi, --nvme, --disk and --overwrite need --nodes 1.
Logs go to standard error. Set HOLDFAST_LOG=info or HOLDFAST_LOG=debug to see more.
Exit codes: 0 success, 1 failure, 2 usage error; for `replica verify`, 3 replicas differ and
4 not all replicas could be compared.";

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version, about = ABOUT, long_about = None, after_help = AFTER_HELP)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(mut_subcommands = with_output_flag)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) quick_start: QuickStartArgs,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

impl Cli {
    /// The command line with a short top-level help. Options under a heading are still accepted,
    /// but only `holdfast node --help` and `docs/configuration.md` describe them.
    pub(crate) fn with_short_help() -> clap::Command {
        Self::command().mut_args(|arg| {
            // Only an upgrade needs the feature level, and the help of a node describes it.
            let is_rare = arg.get_help_heading().is_some() || arg.get_id() == "feature_level";
            let is_hidden = arg.is_hide_set() || is_rare;
            arg.hide(is_hidden).hide_env(true)
        })
    }
}

/// The commands whose subcommands manage a resource through the API.
const RESOURCES: [&str; 8] =
    ["node", "volume", "snapshot", "backup", "standby", "disk", "token", "client"];

/// Adds `--output` to those subcommands of a resource that print no result.
fn with_output_flag(command: clap::Command) -> clap::Command {
    fn add(command: clap::Command) -> clap::Command {
        if command.has_subcommands() || command.get_arguments().any(|it| it.get_id() == "output") {
            return command.mut_subcommands(add);
        }
        let flag = clap::arg!(-o --output <OUTPUT> "Format of errors").help_heading(None);
        command.arg(flag.value_parser(clap::value_parser!(Output)).default_value("table"))
    }
    if RESOURCES.contains(&command.get_name()) { add(command) } else { command }
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node, or manage the nodes of a cluster.
    ///
    /// Without a subcommand, this runs a node until SIGTERM or Ctrl-C. Nodes with the same seeds
    /// form a cluster automatically once a majority of the seeds is running; the start order does
    /// not matter. A restarted node resumes its work.
    ///
    /// A setting comes from its flag, then the environment, then the --config file, then its
    /// default.
    Node(Box<NodeArgs>),
    /// Create, clone, import, change, attach and delete volumes.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Create, schedule, attach, compare and revert to snapshots.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Back volumes up to S3 or a directory, and restore, verify and export backups.
    #[command(subcommand, after_help = backup::EXAMPLES)]
    Backup(BackupCommand),
    /// Follow another cluster's volumes through a backup target, and take over.
    #[command(subcommand)]
    Standby(StandbyCommand),
    /// Use volumes as block devices or file systems on this machine.
    #[command(subcommand)]
    Device(DeviceCommand),
    /// Export a volume's file system over NFS. Needs root and NFS-Ganesha.
    ///
    /// An empty volume is formatted first. Run the command on several machines: one serves, and the
    /// others take over when it stops or its node fails. Clients keep their open files and locks. The
    /// command runs until SIGTERM or Ctrl-C.
    Share(Box<ShareArgs>),
    /// List, add, drain and remove the disks that hold replicas.
    #[command(subcommand)]
    Disk(DiskCommand),
    /// Verify the replicas of a volume, or inspect a stopped node's disk.
    #[command(subcommand)]
    Replica(ReplicaCommand),
    /// Show the cluster's health, nodes, disks and volumes.
    Status(CallArgs),
    /// Explain why a volume or the cluster is slow, degraded or unavailable.
    ///
    /// The nodes are measured for about two seconds, so run it while the problem is occurring. It
    /// names the cause, shows the figures behind it, and says what to do.
    Explain {
        /// The volume [default: the whole cluster]
        volume: Option<String>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Watch the load of volumes, nodes and disks live.
    Top(TopArgs),
    /// Measure the cluster with fio, on a temporary volume.
    ///
    /// The command fills a new volume, runs six standard jobs on it, and deletes it, also after
    /// Ctrl-C. It never writes to an existing volume, but other volumes share the disks with its
    /// load. It prints each job's rates and latencies, what limited it, and its fio command.
    Bench(Box<BenchArgs>),
    /// Show cluster events, such as node failures, rebuilds and failovers.
    Events {
        /// Number of recent events to show.
        #[arg(long, value_name = "N", default_value_t = 50)]
        last: usize,
        /// Keep printing new events.
        #[arg(short, long, alias = "follow", short_alias = 'f')]
        watch: bool,
        /// Output format; `json` prints one object per line.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Check this host's kernel, disks, clock and peers, with or without a node.
    ///
    /// The command accepts every setting of `holdfast node`. Without --config and --data-dir, it
    /// reads /etc/holdfast/node.toml if that exists. It writes one temporary file to each directory,
    /// and never writes to a raw device. Exit codes: 0 no problem, 1 a check failed, 2 usage error,
    /// 3 warnings only.
    Doctor(Box<DoctorArgs>),
    /// Show the audit log, including refused requests.
    Audit {
        /// Show entries from this long ago, such as 3d (at most the first 1000 per node and kind).
        #[arg(long, value_name = "TIME", conflicts_with = "last")]
        since: Option<DurationArg>,
        /// Number of recent entries to show.
        #[arg(long, value_name = "N", default_value_t = 50)]
        last: usize,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Write status, events and the audit log to a JSON file for support.
    ///
    /// The file contains no volume data, keys or tokens.
    SupportBundle {
        /// Output file [default: standard output]
        file: Option<PathBuf>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Manage the join and API tokens of a secure cluster.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage the NBD client certificates of a secure cluster.
    #[command(subcommand)]
    Client(ClientCommand),
    /// Secure the cluster, rotate keys, and export or recover its catalogue.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Run the CSI driver for Kubernetes and other orchestrators.
    ///
    /// The driver runs until SIGTERM or Ctrl-C. It is stateless and can be restarted at any time.
    Csi(Box<CsiArgs>),
    /// Run the helpers of the Helm chart, in a pod or with KUBECONFIG.
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    /// Inspect the write-ahead log of a stopped node.
    #[command(subcommand)]
    Wal(WalCommand),
    /// Print the version of this program and of the node, if one is reachable.
    Version(CallArgs),
    /// Print a shell completion script.
    ///
    /// For bash: holdfast completions bash > ~/.local/share/bash-completion/completions/holdfast
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print docs/configuration.md.
    #[command(hide = true)]
    ConfigurationPage,
    /// Write a man page for each command.
    #[command(hide = true)]
    ManPages {
        /// The directory for the pages.
        dir: PathBuf,
    },
}

/// `holdfast wal …`
#[derive(Debug, Subcommand)]
pub(crate) enum WalCommand {
    /// Print every frame and record, and where and why the log ends.
    Dump {
        #[command(flatten)]
        disk: OfflineDisk,
        /// Output format; `json` prints one object per line.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
}

/// How to print an answer.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct OutputArg {
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}

/// The flag that selects a data directory.
#[derive(Clone, Debug, Args)]
pub(crate) struct DirArg {
    /// Data directory of the node or quick start.
    #[arg(long, value_name = "DIR", default_value = "./holdfast-data", value_parser = typed::path(), env = "HOLDFAST_DATA_DIR")]
    pub(crate) data_dir: PathBuf,
}

/// A stopped node's disk.
#[derive(Debug, Args)]
pub(crate) struct OfflineDisk {
    #[command(flatten)]
    pub(crate) dir: DirArg,
    /// The node's disk, if it is not DIR/disk.
    #[arg(long, value_name = "PATH", value_parser = typed::path(), env = "HOLDFAST_DISK")]
    pub(crate) disk: Option<PathBuf>,
    /// Directory of the write-ahead log, if it is on a separate disk.
    #[arg(long, value_name = "DIR", value_parser = typed::path(), env = "HOLDFAST_WAL_DISK")]
    pub(crate) wal_disk: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn parse(args: &[&str]) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(["holdfast"].iter().chain(args))
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn tuning_flags_are_accepted_but_only_in_the_help_of_a_node() {
        let run = |words: &[&str]| Cli::with_short_help().try_get_matches_from(words);
        let top = run(&["holdfast", "--help"]).unwrap_err().to_string();
        let node = run(&["holdfast", "node", "--help"]).unwrap_err().to_string();
        assert!(top.lines().count() <= 60, "{top}");
        assert!(top.contains("Examples:") && top.contains("--block-size"), "{top}");
        for flag in ["--lease-ms", "--wal-segments", "--client-memory-mib"] {
            assert!(!top.contains(flag) && node.contains(flag), "{flag}");
            assert!(run(&["holdfast", flag, "512"]).is_ok(), "{flag}");
        }
    }

    #[test]
    fn wrong_input_is_refused() {
        for bad in [
            &["--nbd", "localhost"][..],
            &["--block-size", "1024"],
            &["--volume", "A"],
            &["--nodes", "0"],
            &["--nodes", "10"],
            &["--address", "here"],
            &["volume", "create", "Demo", "--size", "1GiB"],
            &["volume", "create", "demo"],
            &["volume", "create", "demo", "--size", "much"],
            &["volume", "create", "demo", "--size", "1GiB", "--replicas", "0"],
            &["volume", "resize", "demo"],
            &["volume", "clone", "db@", "copy"],
            &["volume", "import", "db", "db.img", "--format", "zip"],
            &["snapshot", "create", "db"],
            &["snapshot", "create", "db", "wal", "monday"],
            &["snapshot", "create", "db", "7"],
            &["snapshot", "create", "db", "monday", "--label", "key"],
            &["snapshot", "create", "db", "monday", "--freeze", "--freeze-timeout", "never"],
            &["snapshot", "delete", "db"],
            &["snapshot", "delete", "db@monday", "--group", "monday"],
            &["snapshot", "attach", "db@monday", "--node", "node2", "--mount", "/mnt"],
            &["snapshot", "schedule", "set", "db", "hourly", "--keep", "0"],
            &["backup", "create"],
            &["backup", "create", "db", "--group", "monday"],
            &["backup", "delete", "db"],
            &["backup", "list", "--url", "file:///backups"],
            &["backup", "target", "add", "vault", "file:///backups"],
            &["volume", "restore"],
            &["volume", "restore", "db", "--all"],
            &["volume", "restore", "db", "--dry-run", "--wait"],
            &["volume", "restore", "db", "--time-zone", "UTC"],
            &["volume", "protect", "db", "--keep", "never"],
            &["node", "--lease-ms", "0"],
            &["node", "remove"],
            &["status", "-o", "yaml"],
            &["status", "--api", "ftp://x"],
            &["completions", "csh"],
            &["--data-dir", "x", "status"],
        ] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }
}
