//! `holdfast device …`

use super::{ApiArgs, DataSource, OutputArg};
use clap::{Args, Subcommand, ValueEnum};
use holdfast_device::{DeviceChoice, DeviceKind, Fs};
use std::{path::PathBuf, str::FromStr};

/// What to do with a device.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// Expose a volume as /dev/holdfast/NAME, and optionally mount it. Needs root.
    ///
    /// The volume is attached to the node on this machine, unless --api names another. I/O waits
    /// and then resumes while the node is down or being upgraded, or while the engine moves. If the
    /// volume is attached elsewhere, the device is fenced and its I/O fails immediately.
    ///
    /// The command is idempotent. It also recovers a device whose process was killed.
    Attach(Box<DeviceAttachArgs>),
    /// Unmount and remove a volume's device, and detach the volume.
    Detach {
        /// The volume, or a snapshot as VOLUME@SNAPSHOT.
        name: DataSource,
        /// Detach even if the device is in use or the volume is unreachable. Unwritten data is
        /// lost.
        #[arg(long)]
        force: bool,
        /// Leave the volume attached to its node.
        #[arg(long)]
        keep_attached: bool,
        #[command(flatten)]
        only: super::IfIdArg,
        #[command(flatten)]
        token: super::TokenArg,
    },
    /// List the devices on this machine and their state.
    List(OutputArg),
    /// Run a supervisor that starts the processes of newly attached devices, so that they outlive
    /// the container that attached them.
    ///
    /// A new supervisor takes over the devices of those that are running, without I/O errors.
    Keep {
        /// After SIGTERM, keep running until every device has been taken over or detached. Use this
        /// in a container, whose processes all end with the supervisor.
        #[arg(long)]
        hand_over: bool,
        /// Do not run a supervisor. Exit with 0 if the newest one has taken over every device, and
        /// otherwise print what is missing.
        #[arg(long, conflicts_with = "hand_over")]
        check: bool,
    },
    /// The process that owns a device; `attach` starts it.
    #[command(hide = true)]
    Serve {
        /// The volume, for `ps`.
        name: DataSource,
    },
}

/// `holdfast device attach`
#[derive(Debug, Args)]
pub(crate) struct DeviceAttachArgs {
    /// The volume, or a snapshot as VOLUME@SNAPSHOT. The device of a snapshot is read-only.
    pub(crate) name: DataSource,
    /// Mount the device on this directory. An empty volume is formatted first, and a volume that
    /// holds anything other than a file system is refused. A file system that is smaller than the
    /// volume is grown.
    #[arg(long, value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
    /// The directory written by `holdfast client create`. Needed for a node of a secure cluster on
    /// another machine.
    #[arg(long, value_name = "DIR", env = "HOLDFAST_CERTIFICATES")]
    pub(crate) certificates: Option<PathBuf>,
    /// The file system for an empty volume.
    #[arg(long, value_enum, default_value_t = Fs::Ext4)]
    pub(crate) fs: Fs,
    /// Format an empty volume so that direct writes of aligned pages up to 64 KiB never tear, and
    /// refuse a file system or device on which they could. Needs ext4. PostgreSQL must still keep
    /// `full_page_writes`.
    #[arg(long, requires = "mount")]
    pub(crate) atomic_pages: bool,
    /// Options for mount(8), such as noatime [default: none]
    #[arg(long, value_name = "OPTIONS", requires = "mount")]
    pub(crate) mount_options: Option<String>,
    /// Take over the volume from the node that it is attached to. Its clients there can no longer
    /// read or write.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Make a read-only device. If another node holds the volume, its clients continue.
    #[arg(long, conflicts_with = "take_over")]
    pub(crate) read_only: bool,
    /// Fail I/O after no node has served the volume for this long, such as 90s or never. The file
    /// system may need a check afterwards.
    #[arg(long, value_name = "TIME", default_value = "never")]
    pub(crate) fail_after: IoTimeout,
    /// The kernel interface that provides the device.
    #[arg(long, value_enum, default_value_t = KindArg::Auto)]
    pub(crate) kind: KindArg,
    /// Run as a service: wait until the volume is available, notify systemd when the device is
    /// ready, recover it if its process is killed, exit if it fails, and detach it on SIGTERM.
    #[arg(long)]
    pub(crate) supervise: bool,
    #[command(flatten)]
    pub(crate) only: super::IfIdArg,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// The kernel interface that provides a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KindArg {
    /// nbd-direct if the kernel has an NBD client, else fuse.
    Auto,
    /// the kernel's NBD client, connected through a helper process.
    Nbd,
    /// the kernel's NBD client, connected to the node itself where that is safe.
    NbdDirect,
    /// the kernel's driver for block devices in user space; needs io_uring.
    Ublk,
    /// the kernel's NVMe/TCP host; needs a node on this machine with --nvme.
    Nvme,
    /// a loop device over a file that a process serves with FUSE.
    Fuse,
}

impl From<KindArg> for DeviceChoice {
    fn from(arg: KindArg) -> Self {
        let kind = match arg {
            KindArg::Auto => None,
            KindArg::Nbd | KindArg::NbdDirect => Some(DeviceKind::Nbd),
            KindArg::Ublk => Some(DeviceKind::Ublk),
            KindArg::Nvme => Some(DeviceKind::Nvme),
            KindArg::Fuse => Some(DeviceKind::Fuse),
        };
        Self { kind, direct: matches!(arg, KindArg::Auto | KindArg::NbdDirect) }
    }
}

/// The I/O timeout in seconds. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IoTimeout(pub(crate) Option<u64>);

impl FromStr for IoTimeout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let super::values::DurationArg(ms) = text.parse()?;
        Ok(Self((ms != u64::MAX).then_some(ms / 1000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_timeout_is_a_duration_or_unlimited() {
        assert_eq!("90s".parse(), Ok(IoTimeout(Some(90))));
        assert_eq!("never".parse(), Ok(IoTimeout(None)));
        assert!("soon".parse::<IoTimeout>().is_err());
    }
}
