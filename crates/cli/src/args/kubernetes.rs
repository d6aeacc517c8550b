//! `holdfast kubernetes …`

use super::{
    ApiArgs,
    values::{Span, label},
};
use clap::{Args, Subcommand, ValueEnum};
use std::{net::IpAddr, path::PathBuf};

/// See [`Command::Kubernetes`](super::Command::Kubernetes).
#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Have pods leave nodes that are lost, once their volumes are shut out. Runs until SIGTERM or Ctrl-C.
    Control(Box<ControlArgs>),
    /// Print the configuration file of the node in this pod.
    Prepare(Box<PrepareArgs>),
    /// Succeed if something is so; else say why not.
    Check {
        /// What.
        #[arg(value_enum)]
        what: CheckArg,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// See [`KubernetesCommand::Control`].
#[derive(Debug, Args)]
pub(crate) struct ControlArgs {
    /// A node is lost when no other has heard of it for so long, and its kubelet is late, too.
    #[arg(long, value_name = "TIME", default_value = "10s")]
    pub(crate) gone_after: Span,
    /// What is done with lost nodes.
    #[arg(long, value_enum, default_value_t = LostNodes::OutOfService)]
    pub(crate) lost_nodes: LostNodes,
    /// A Deployment in this namespace that is to have as many pods as --nodes.
    #[arg(long, value_name = "NAME", requires = "nodes")]
    pub(crate) guards: Option<String>,
    /// The DaemonSet of the nodes.
    #[arg(long, value_name = "NAME", requires = "guards")]
    pub(crate) nodes: Option<String>,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// What is done with lost nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LostNodes {
    /// they are marked out of service; those with volumes of other drivers only lose pods.
    OutOfService,
    /// they are marked out of service, also where other drivers' volumes may still be written.
    OutOfServiceAlways,
    /// their pods that have volumes of Holdfast are deleted, with those volumes' attachments.
    Pods,
    /// nothing.
    Leave,
}

/// See [`KubernetesCommand::Prepare`].
#[derive(Debug, Args)]
pub(crate) struct PrepareArgs {
    /// What Kubernetes calls this machine.
    #[arg(long, value_parser = label)]
    pub(crate) name: String,
    /// This pod's address.
    #[arg(long)]
    pub(crate) ip: IpAddr,
    /// Where every node listens for others.
    #[arg(long, value_name = "PORT", default_value_t = 10819)]
    pub(crate) peer_port: u16,
    /// Where every node has its management API.
    #[arg(long, value_name = "PORT", default_value_t = 10829)]
    pub(crate) api_port: u16,
    /// Labels of all nodes' pods in this namespace.
    #[arg(long, value_name = "KEY=VALUE,…")]
    pub(crate) selector: String,
    /// The ConfigMap in which the first node says that it forms the cluster.
    #[arg(long, value_name = "NAME")]
    pub(crate) config_map: String,
    /// A file beside the node's data, by which that node knows itself.
    #[arg(long, value_name = "FILE")]
    pub(crate) lot: PathBuf,
    /// Raw devices for replicas, such as '/dev/disk/by-id/nvme-*'; again for more [default: a directory]
    #[arg(long, value_name = "PATTERN")]
    pub(crate) devices: Vec<String>,
}

/// See [`KubernetesCommand::Check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CheckArg {
    /// the replicas of the node that is asked hold everything.
    Level,
    /// all volumes have all their replicas, and all voters work.
    Healthy,
    /// there is no volume.
    Empty,
}
