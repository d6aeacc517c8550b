//! `holdfast csi`

use super::{ApiArgs, device::KindArg, values::DurationArg};
use clap::{Args, ValueEnum};
use std::{path::PathBuf, str::FromStr};

/// See [`Command::Csi`](super::Command::Csi).
#[derive(Debug, Args)]
pub(crate) struct CsiArgs {
    /// The socket that orchestrators connect to.
    #[arg(
        long,
        value_name = "unix:PATH",
        default_value = "unix:///csi/csi.sock",
        env = "CSI_ENDPOINT"
    )]
    pub(crate) endpoint: Socket,
    /// Which CSI services to run.
    #[arg(long, value_enum, default_value_t = CsiPart::All)]
    pub(crate) part: CsiPart,
    /// Take over a volume that is needed elsewhere once its node has been unreachable for this
    /// long. That node is fenced even if it is still running. Allow a few seconds for node
    /// restarts.
    #[arg(long, value_name = "TIME", default_value = "10s")]
    pub(crate) gone_after: DurationArg,
    /// Create devices only through `holdfast device keep`, so that they outlive this container.
    #[arg(long, alias = "keeper")]
    pub(crate) supervisor: bool,
    /// The kernel interface that provides new devices.
    #[arg(long, value_enum, default_value_t = KindArg::Auto, env = "HOLDFAST_DEVICE_KIND")]
    pub(crate) device_kind: KindArg,
    /// Report devices that have fallen back to a slower kind, on their claims and on this machine's
    /// Node object. Needs access to the Kubernetes API.
    #[arg(long, requires = "node_name")]
    pub(crate) report_fallback: bool,
    /// Trim each file system that the kubelet has staged at this interval.
    #[arg(long, value_name = "TIME", default_value = "never")]
    pub(crate) trim_every: DurationArg,
    /// Provide ReadWriteMany file systems through the NFS servers of the Helm chart. Needs access to
    /// the Kubernetes API.
    #[arg(long)]
    pub(crate) shares: bool,
    /// Read each volume's claim, so that generic ephemeral volumes bypass the trash. Needs access to
    /// the Kubernetes API, and the provisioner's --extra-create-metadata.
    #[arg(long, env = "CSI_CLAIMS")]
    pub(crate) claims: bool,
    /// The name of this machine's node, so that the driver can register before that node has
    /// started [default: the name that the node reports]
    #[arg(long, value_name = "NAME")]
    pub(crate) node_name: Option<String>,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// The CSI services that a driver runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CsiPart {
    /// both services.
    All,
    /// creates, attaches, grows and deletes volumes; needs no privileges.
    Controller,
    /// publishes volumes to containers on this machine; needs root.
    Node,
}

/// A socket's path, with or without `unix:` before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Socket(pub(crate) PathBuf);

impl FromStr for Socket {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let path = text.strip_prefix("unix:").unwrap_or(text);
        let path = path.strip_prefix("//").unwrap_or(path);
        if path.is_empty() || path.contains("://") {
            return Err(format!("{text:?} is not a unix socket; write unix:///csi/csi.sock"));
        }
        Ok(Self(path.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_accept_the_unix_scheme() {
        for text in ["unix:///csi/csi.sock", "unix:/csi/csi.sock", "/csi/csi.sock"] {
            assert_eq!(text.parse(), Ok(Socket("/csi/csi.sock".into())), "{text}");
        }
        assert!(
            "tcp://0.0.0.0:1".parse::<Socket>().is_err() && "unix://".parse::<Socket>().is_err()
        );
    }
}
