//! `holdfast` without a subcommand.

use super::{ClientArgs, DirArg, FaultArg, LevelArg, Listen, StoreArgs, TimingArgs, typed, values};
use clap::Args;
use holdfast_io::signature::Fingerprint;
use holdfast_meta::VolumeName;
use holdfast_values::{address, size};
use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

/// The settings of the quick start.
#[derive(Clone, Debug, Args)]
pub(crate) struct QuickStartArgs {
    #[command(flatten)]
    pub(crate) dir: DirArg,

    /// Number of node processes; 1 runs the node in this process.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = typed::count::<u8>(1..=9), env = "HOLDFAST_NODES")]
    pub(crate) nodes: u8,

    /// IP address on which the nodes listen.
    #[arg(long, value_name = "IP", value_parser = address::ip, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST), env = "HOLDFAST_ADDRESS")]
    pub(crate) address: IpAddr,

    /// Volume to serve; created if it does not exist.
    #[arg(long, value_name = "NAME", default_value = "demo", env = "HOLDFAST_VOLUME")]
    pub(crate) volume: VolumeName,

    /// Size of a new volume, such as 10GiB [default: 1GiB]
    #[arg(long, value_parser = size::whole_blocks, allow_hyphen_values = true, env = "HOLDFAST_SIZE")]
    pub(crate) size: Option<u64>,

    /// Logical block size of a new volume: 512 or 4096 [default: 512]
    #[arg(long, value_name = "BYTES", value_parser = values::block_size, env = "HOLDFAST_BLOCK_SIZE")]
    pub(crate) block_size: Option<u32>,

    #[command(flatten)]
    pub(crate) level: LevelArg,

    #[command(flatten)]
    pub(crate) single: SingleArgs,

    #[command(flatten)]
    pub(crate) clients: ClientArgs,

    #[command(flatten)]
    pub(crate) store: StoreArgs,

    #[command(flatten)]
    pub(crate) fault: FaultArg,

    #[command(flatten)]
    pub(crate) timing: TimingArgs,
}

/// Settings that only one node can have.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "With --nodes 1 only")]
pub(crate) struct SingleArgs {
    /// Serve NBD on this TCP address; port 0 picks a free port, and `none` disables TCP [default:
    /// port 10809 of --address]. Unless the cluster is secure, anyone who can connect can read and
    /// write.
    #[arg(long, value_name = "IP:PORT", env = "HOLDFAST_NBD")]
    pub(crate) nbd: Option<Listen>,

    /// Serve the volume as an iSCSI target on this TCP address; port 0 picks a free port, and
    /// `none` disables iSCSI [default: port 3260 of --address, if it is free]
    #[arg(long, value_name = "IP:PORT", env = "HOLDFAST_ISCSI")]
    pub(crate) iscsi: Option<Listen>,

    /// Serve the volume over NVMe/TCP on this address; port 0 picks a free port, and `none`
    /// disables NVMe [default: port 4420 of --address, if it is free]
    #[arg(long, value_name = "IP:PORT", env = "HOLDFAST_NVME")]
    pub(crate) nvme: Option<Listen>,

    /// Serve NBD on this unix socket [default: DIR/nbd.sock]
    #[arg(long, value_name = "PATH", value_parser = typed::path(), env = "HOLDFAST_NBD_SOCKET")]
    pub(crate) nbd_socket: Option<PathBuf>,

    /// A directory or raw block device for the data [default: DIR/disk]. An empty device is
    /// formatted, and a device with other data is refused.
    #[arg(long, value_name = "PATH", value_parser = typed::path(), env = "HOLDFAST_DISK")]
    pub(crate) disk: Option<PathBuf>,

    /// Format the device even though it is not empty. The error that refuses the device shows its
    /// fingerprint.
    #[arg(long, value_name = "FINGERPRINT", env = "HOLDFAST_OVERWRITE")]
    pub(crate) overwrite: Option<Fingerprint>,
}
