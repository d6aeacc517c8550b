//! `holdfast kubernetes …`

use super::{
    ApiArgs, AtArgs, FromArg, ShareServerArgs,
    backup::grace,
    restore::Overrides,
    values::{DurationArg, label},
};
use clap::{Args, Subcommand, ValueEnum};
use holdfast_api::types::AddBackupTarget;
use holdfast_kubernetes::{Check, Prepare};
use holdfast_values::{address, size::rate};
use serde::Deserialize;
use std::{net::IpAddr, path::PathBuf};

/// See [`Command::Kubernetes`](super::Command::Kubernetes).
#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Evict pods from lost nodes once their volumes are fenced. Runs until SIGTERM or Ctrl-C.
    Control(Box<ControlArgs>),
    /// Print the configuration file of the node in this pod.
    Prepare {
        /// The Kubernetes name of this node.
        #[arg(long, value_parser = label)]
        name: String,
        #[command(flatten)]
        pod: Box<Prepare>,
    },
    /// Wait until the previous node on this machine has stopped, and then execute a command.
    Standby(Box<StandbyArgs>),
    /// Wait until this node has a standby, if any volume is in use on this machine.
    AwaitStandby {
        /// Give up after this long.
        #[arg(long, value_name = "TIME", default_value = "30s")]
        timeout: DurationArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Move a claim from another storage class to Holdfast, and keep its name and the old volume.
    ///
    /// `kubectl holdfast migrate` runs this command on your machine, with kubectl's current context.
    /// After an interruption, run it again.
    Migrate(Box<holdfast_migrate::Options>),
    /// Copy the changed blocks of large files, as one step of `kubectl holdfast migrate`.
    #[command(hide = true)]
    UpdateFiles {
        /// The directory to read.
        source: PathBuf,
        /// An earlier copy of that directory.
        #[arg(value_name = "COPY")]
        target: PathBuf,
    },
    /// Delete the pods on this machine whose device has failed. Runs until SIGTERM or Ctrl-C.
    RestartPods {
        /// The Kubernetes name of this node.
        #[arg(long)]
        name: String,
        /// Find the pods in the kubelet's log directory [default: list them in Kubernetes]
        #[arg(long, value_name = "DIR")]
        pod_logs: Option<PathBuf>,
    },
    /// Run the NFS servers of the shares that are assigned to this pod. Runs until SIGTERM or Ctrl-C.
    Shares {
        /// The name of this pod.
        #[arg(long)]
        pod: String,
        /// Trim the file system of each share at this interval.
        #[arg(long, value_name = "TIME", default_value = "never")]
        trim_every: DurationArg,
        #[command(flatten)]
        server: ShareServerArgs,
    },
    /// Keep a valid join token and viewer token in a Secret while the cluster is secure. Runs until
    /// SIGTERM or Ctrl-C.
    Tokens {
        /// The Secret in this namespace.
        #[arg(long, value_name = "NAME")]
        secret: String,
        /// The file from which the node in this pod reads its join token.
        #[arg(long, value_name = "FILE")]
        join_token_file: PathBuf,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Make a restricted node's join token, and ask the controller to grant it for this machine.
    RequestToken {
        /// The name of this Kubernetes node.
        #[arg(long, value_name = "NAME")]
        node: String,
        /// The file from which the node in this pod reads its join token.
        #[arg(long, value_name = "FILE")]
        join_token_file: PathBuf,
        /// The node's data directory, which shows whether it has joined.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Add backup targets from mounted Secrets, and again when a Secret changes. Runs until SIGTERM
    /// or Ctrl-C.
    Targets {
        /// A target as in the chart's `backupTargets`, with its `name`; can be repeated.
        #[arg(long, value_name = "JSON", required = true, value_parser = declared_target)]
        target: Vec<AddBackupTarget>,
        /// The directory that has each target's Secret under the target's name.
        #[arg(long, value_name = "DIR")]
        secrets: PathBuf,
        /// A file that exists while all targets have been added.
        #[arg(long, value_name = "FILE")]
        ready_file: PathBuf,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Restore the volumes of Kubernetes claims from a backup target, and print their objects.
    ///
    /// `kubectl holdfast restore` runs this command, and creates the printed Namespaces,
    /// PersistentVolumes and claims. Existing volumes are left as they are, so it can be repeated.
    /// With --at, a volume that was not protected then gets its last earlier state.
    Restore(Box<ClaimRestoreArgs>),
    /// Print the objects that give a rebuilt Kubernetes cluster the claims of its surviving volumes.
    ///
    /// `kubectl holdfast rebind` runs this command with the output of `kubectl get pv,pvc -A -o json`
    /// as its input, and creates the printed Namespaces, PersistentVolumes and claims. The command ends
    /// the old cluster's attachments. It leaves volumes alone that have a PersistentVolume, so it can
    /// be repeated.
    Rebind(Box<RebindArgs>),
    /// Take the volumes of deleted claims out of the trash, and print their objects.
    ///
    /// `kubectl holdfast undelete` runs this command as it runs `rebind`, and creates the printed
    /// Namespace, PersistentVolumes and claims. Run it before you apply the application again. It can
    /// be repeated.
    #[command(group = clap::ArgGroup::new("claims").args(["namespace", "volume"]).multiple(true).required(true))]
    Undelete(Box<RebindArgs>),
    /// Exit with 0 if a condition holds, and otherwise print why it does not.
    Check {
        /// The condition to check.
        #[arg(value_enum)]
        what: Check,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// See [`KubernetesCommand::Restore`].
#[derive(Debug, Args)]
pub(crate) struct ClaimRestoreArgs {
    #[command(flatten)]
    pub(crate) from: FromArg,
    #[command(flatten)]
    pub(crate) at: AtArgs,
    /// Restore only the claims of this namespace.
    #[arg(long, short, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Restore only the claim of this name.
    #[arg(long, value_name = "NAME", requires = "namespace")]
    pub(crate) claim: Option<String>,
    /// Restore only the claims of this Holdfast cluster. A claim that several clusters have stored,
    /// as after a rehearsal, is otherwise refused.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<holdfast_types::ClusterId>,
    /// Restore only the stored volume with this id or name, even if another one has replaced it.
    #[arg(long, value_name = "ID")]
    pub(crate) volume: Option<String>,
    /// Only list what would be restored.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) overrides: Overrides,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// See [`KubernetesCommand::Rebind`].
#[derive(Debug, Args)]
pub(crate) struct RebindArgs {
    /// Bind only the claims of this namespace.
    #[arg(long, short, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Bind only the claim of this name.
    #[arg(long, value_name = "NAME", requires = "namespace")]
    pub(crate) claim: Option<String>,
    /// Bind only this volume, even if another one has replaced it or has had the same claim.
    #[arg(long, value_name = "NAME")]
    pub(crate) volume: Option<String>,
    /// Only list what would be done.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

fn declared_target(json: &str) -> Result<AddBackupTarget, String> {
    #[derive(Default, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "camelCase")]
    struct Declared {
        name: String,
        url: String,
        endpoint: Option<String>,
        region: Option<String>,
        rate: Option<String>,
        grace: Option<String>,
        read_only: bool,
        node_credentials: bool,
    }
    let it: Declared = serde_json::from_str(json).map_err(|error| error.to_string())?;
    Ok(AddBackupTarget {
        name: it.name,
        url: it.url,
        endpoint: it.endpoint,
        region: it.region,
        rate_bytes: it.rate.as_deref().map(rate).transpose()?,
        grace_s: it.grace.as_deref().map(grace).transpose()?.map(|grace| grace.as_secs()),
        read_only: it.read_only,
        node_credentials: it.node_credentials,
        ..AddBackupTarget::default()
    })
}

/// See [`KubernetesCommand::Control`].
#[derive(Debug, Args)]
pub(crate) struct ControlArgs {
    /// Treat a node as lost once no other node has heard from it for this long and its kubelet's
    /// heartbeat is also overdue.
    #[arg(long, value_name = "TIME", default_value = "10s")]
    pub(crate) gone_after: DurationArg,
    /// Grant the join tokens that restricted nodes request.
    #[arg(long)]
    pub(crate) restricted: bool,
    /// How to handle lost nodes.
    #[arg(long, value_enum, default_value_t = LostNodes::OutOfService)]
    pub(crate) lost_nodes: LostNodes,
    /// The Deployment in this namespace that guards nodes against drains. Its PodDisruptionBudgets
    /// are NAME and NAME-open.
    #[arg(long, value_name = "NAME", requires = "nodes")]
    pub(crate) guards: Option<String>,
    /// The ConfigMap of `kubernetes prepare`, through which removed machines join again.
    #[arg(long, value_name = "NAME")]
    pub(crate) config_map: Option<String>,
    /// Remove a node whose Node object or data has been gone for this long, once its volumes are safe
    /// without it [default: never]
    #[arg(long, value_name = "TIME", requires = "config_map")]
    pub(crate) forget_after: Option<DurationArg>,
    /// The Deployment of the controllers, which are kept on different nodes.
    #[arg(long, value_name = "NAME", requires = "nodes")]
    pub(crate) controllers: Option<String>,
    /// The DaemonSet of the nodes.
    #[arg(long, value_name = "NAME")]
    pub(crate) nodes: Option<String>,
    /// Keep deleted volumes in the trash for this long, or with none do not [default: 24h in a cluster
    /// that was formed with this release or a later one, unless its default has been set]
    #[arg(long, value_name = "TIME", value_parser = super::values::trash_time)]
    pub(crate) trash: Option<u64>,
    /// Assign ReadWriteMany file systems to the pods that serve them.
    #[arg(long)]
    pub(crate) shares: bool,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// What is done with lost nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LostNodes {
    /// as `pods`, and mark them out of service unless they have volumes of other drivers.
    OutOfService,
    /// mark them out of service, even if volumes of other drivers may still be written.
    OutOfServiceAlways,
    /// delete their pods whose volumes are all Holdfast's, and detach those volumes.
    Pods,
    /// do nothing.
    Leave,
}

/// See [`KubernetesCommand::Standby`].
#[derive(Debug, Args)]
pub(crate) struct StandbyArgs {
    /// This pod's address, on which /healthz is answered while waiting.
    #[arg(long, value_parser = address::ip)]
    pub(crate) ip: IpAddr,
    /// The port of the node's management API.
    #[arg(long, value_name = "PORT", default_value_t = 10829)]
    pub(crate) api_port: u16,
    /// A file that exists while this command waits.
    #[arg(long, value_name = "FILE")]
    pub(crate) marker: PathBuf,
    #[command(flatten)]
    pub(crate) dir: super::DirArg,
    /// The command that runs the node.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<std::ffi::OsString>,
}
