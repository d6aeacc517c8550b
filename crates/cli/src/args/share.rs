//! `holdfast share`

use super::{ApiArgs, KindArg, typed, values::DurationArg};
use clap::{Args, ValueEnum};
use holdfast_meta::VolumeName;
use holdfast_share::IpNet;
use holdfast_values::{address, list};
use std::net::SocketAddr;

/// See [`Command::Share`](super::Command::Share).
#[derive(Debug, Args)]
pub(crate) struct ShareArgs {
    /// The volume. Clients mount it as ADDRESS:/NAME.
    pub(crate) name: VolumeName,
    /// The address and port at which clients connect, such as 10.0.0.9:2049.
    #[arg(long, value_name = "IP:PORT", value_parser = address::socket)]
    pub(crate) listen: SocketAddr,
    /// The clients that may mount the share, as addresses or networks such as 10.0.0.0/24. Their root
    /// users have full access to its files.
    #[arg(long, value_name = "NETWORK", required = true, value_delimiter = ',', value_parser = network)]
    pub(crate) allow: Vec<IpNet>,
    /// Add the IPv4 address of --listen to this network interface while this machine serves, so that
    /// the address moves with the share.
    #[arg(long, value_name = "NAME")]
    pub(crate) interface: Option<String>,
    /// Also admit source ports above 1023. Any user of an allowed machine can then act as root.
    #[arg(long)]
    pub(crate) any_port: bool,
    /// The file system for an empty volume.
    #[arg(long, value_enum, default_value_t = SharedFs::Ext4)]
    pub(crate) fs: SharedFs,
    /// Options for the server's mount of the volume, such as discard [default: none]
    #[arg(long, value_name = "OPTIONS")]
    pub(crate) mount_options: Option<String>,
    #[command(flatten)]
    pub(crate) server: ShareServerArgs,
}

/// The settings of NFS servers.
#[derive(Debug, Args)]
pub(crate) struct ShareServerArgs {
    /// The NFS lease. A client that is cut off for longer loses its locks, and after a failover the
    /// others wait this long for a client that does not return.
    #[arg(long, value_name = "SECONDS", default_value_t = 12, value_parser = typed::seconds(4..=180))]
    pub(crate) lease_seconds: u32,
    /// Replace a server whose node has been unreachable for this long. Use the same value on all
    /// machines.
    #[arg(long, value_name = "TIME", default_value = "7s")]
    pub(crate) gone_after: DurationArg,
    /// The kernel interface that provides the volume's device.
    #[arg(long, value_enum, default_value_t = KindArg::Auto, env = "HOLDFAST_DEVICE_KIND")]
    pub(crate) device_kind: KindArg,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// A file system that can be shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SharedFs {
    /// ext4.
    Ext4,
    /// XFS, for 300 MiB and more.
    Xfs,
}

fn network(text: &str) -> Result<IpNet, String> {
    list::item(text, address::network)
}
