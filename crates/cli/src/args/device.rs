//! `holdfast device …`

use super::{ApiArgs, OutputArg};
use clap::{Args, Subcommand, ValueEnum};
use holdfast_device::{Fs, Kind};
use holdfast_meta::VolumeName;
use std::{path::PathBuf, str::FromStr};

/// What to do with a device.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// Have a volume as /dev/holdfast/NAME, and mount it if --mount says where. Needs root.
    ///
    /// The volume is attached to the node that is asked, which is the one on this machine unless --api names
    /// another one. While the node is down or upgraded, or the volume's engine moves, I/O waits and goes on.
    /// When the volume is attached elsewhere, I/O fails at once, and nothing of it gets through.
    ///
    /// Done again, it changes nothing. A device whose process was killed is taken up.
    Attach(Box<DeviceAttachArgs>),
    /// Unmount a volume's device and take it away. Its volume is detached, and free for others.
    Detach {
        /// The volume.
        name: VolumeName,
        /// Also while it is in use, or its volume cannot be reached. What was not written yet is lost.
        #[arg(long)]
        force: bool,
        /// Leave the volume attached to its node.
        #[arg(long)]
        keep_attached: bool,
        #[command(flatten)]
        token: super::TokenArg,
    },
    /// Show the devices of this machine, and what they wait for.
    List {
        #[command(flatten)]
        output: OutputArg,
    },
    /// Start the processes of all devices that others attach from now on; for containers, whose processes end with them.
    Keep,
    /// The process that owns a device; `attach` starts it.
    #[command(hide = true)]
    Serve {
        /// The volume, for `ps`.
        name: VolumeName,
    },
}

/// `holdfast device attach`
#[derive(Debug, Args)]
pub(crate) struct DeviceAttachArgs {
    /// The volume.
    pub(crate) name: VolumeName,
    /// Mount it there. An empty volume gets a file system; one that holds anything else than a file system
    /// is refused.
    #[arg(long, value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
    /// What `holdfast client create` wrote: for a node of a secure cluster on another machine.
    #[arg(long, value_name = "DIR", env = "HOLDFAST_CERTIFICATES")]
    pub(crate) certificates: Option<PathBuf>,
    /// The file system for an empty volume.
    #[arg(long, value_enum, default_value_t = FsArg::Ext4)]
    pub(crate) fs: FsArg,
    /// Options for mount(8), such as noatime [default: none]
    #[arg(long, value_name = "OPTIONS", requires = "mount")]
    pub(crate) mount_options: Option<String>,
    /// Take the volume from the node that it is attached to: whoever uses it there can neither write nor read it
    /// any more.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Make a read-only device. If another node holds the volume, its clients continue.
    #[arg(long, conflicts_with = "take_over")]
    pub(crate) read_only: bool,
    /// How long I/O waits while no node serves the volume, such as 90s or never: it fails then. A file system
    /// may have to be checked after that.
    #[arg(long, value_name = "TIME", default_value = "never")]
    pub(crate) fail_after: Patience,
    /// What the device is made of.
    #[arg(long, value_enum, default_value_t = KindArg::Auto)]
    pub(crate) kind: KindArg,
    /// Stay, as a service does: wait until the volume can be had, tell systemd when the device is there, take it up
    /// when its process is killed, end when it has failed, and detach it on SIGTERM.
    #[arg(long)]
    pub(crate) supervise: bool,
    #[command(flatten)]
    pub(crate) api: ApiArgs,
}

/// A file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FsArg {
    /// ext4.
    Ext4,
    /// XFS, for 300 MiB and more.
    Xfs,
    /// btrfs, for 110 MiB and more.
    Btrfs,
}

impl From<FsArg> for Fs {
    fn from(fs: FsArg) -> Self {
        match fs {
            FsArg::Ext4 => Self::Ext4,
            FsArg::Xfs => Self::Xfs,
            FsArg::Btrfs => Self::Btrfs,
        }
    }
}

/// What a device is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KindArg {
    /// nbd if the kernel has it, else fuse.
    Auto,
    /// the kernel's NBD client.
    Nbd,
    /// a loop device over a file that a process serves with FUSE.
    Fuse,
}

impl From<KindArg> for Option<Kind> {
    fn from(kind: KindArg) -> Self {
        match kind {
            KindArg::Auto => None,
            KindArg::Nbd => Some(Kind::Nbd),
            KindArg::Fuse => Some(Kind::Fuse),
        }
    }
}

/// Seconds that I/O waits; none: for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Patience(pub(crate) Option<u64>);

impl FromStr for Patience {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let super::values::Span(ms) = text.parse()?;
        Ok(Self((ms != u64::MAX).then_some(ms / 1000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_has_an_end_or_none() {
        assert_eq!("90s".parse(), Ok(Patience(Some(90))));
        assert_eq!("never".parse(), Ok(Patience(None)));
        assert!("soon".parse::<Patience>().is_err());
    }
}
