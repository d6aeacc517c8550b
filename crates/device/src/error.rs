//! The errors of device operations, and the error numbers of failed requests.

use holdfast_block::BlockError;
use rustix::io::Errno;
use std::{io, path::PathBuf};

/// An error from attaching, changing or detaching a device.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Only root may make devices and mount them.
    #[error(
        "creating and mounting a block device needs root; use sudo, or use the volume without a \
         device: `holdfast volume show` prints its address for fio, QEMU and other NBD clients"
    )]
    NeedsRoot,
    /// A system call failed.
    #[error("cannot {what}: {source}")]
    System {
        /// The operation that failed.
        what: String,
        /// The error from the operating system.
        source: io::Error,
    },
    /// A required program failed or is not installed.
    #[error("{0}")]
    Program(String),
    /// The helper process could not create the device.
    #[error("{0}")]
    Helper(String),
    /// The named node has no NBD address that this machine can reach.
    #[error(
        "node {0} has no NBD address that this machine can reach; set its --nbd to an address other than loopback"
    )]
    NoListener(String),
    /// Another cluster's volume of the same name already has a device.
    #[error("/dev/holdfast/{0} is another cluster's volume of that name; detach it first")]
    OtherVolume(String),
    /// The volume holds data that is not a file system, so it is neither mounted nor formatted.
    #[error(
        "volume {volume} holds {found}, which cannot be mounted, and Holdfast never formats a \
         volume that holds data; inspect or repair {device}, or use a new volume"
    )]
    NotEmpty {
        /// The name of the volume.
        volume: String,
        /// A description of the data that was detected.
        found: String,
        /// The path of the volume's device.
        device: PathBuf,
    },
    /// The volume has no LUKS header, and cannot be formatted with one.
    #[error(
        "volume {0} is not encrypted, and only an empty, writable volume can be formatted with LUKS"
    )]
    NotEncrypted(String),
    /// Atomic pages were requested, but the device or its file system could split a page.
    #[error("volume {volume} cannot have atomic pages, because {why}")]
    TearsPages {
        /// The name of the volume.
        volume: String,
        /// The cause and its remedy.
        why: String,
    },
    /// Another file system occupies the mount point.
    #[error("{dir} is where {other} is mounted")]
    Taken {
        /// The mount point.
        dir: PathBuf,
        /// What is already mounted there.
        other: String,
    },
    /// The device is in use.
    #[error(
        "{device} is in use ({why}); stop what uses it, or use --force, which discards unwritten data"
    )]
    InUse {
        /// The path of the device.
        device: PathBuf,
        /// A description of what is using the device.
        why: String,
    },
}

impl Error {
    /// Returns a closure for `map_err` that reports the failure of the operation `what`.
    pub(crate) fn system(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::System { what, source }
    }
}

/// Returns the error that the kernel is given for a failed request.
pub(crate) fn errno(error: BlockError) -> Errno {
    match error {
        BlockError::ReadOnly => Errno::ROFS,
        BlockError::NoSpace => Errno::NOSPC,
        BlockError::Invalid => Errno::INVAL,
        BlockError::TimedOut => Errno::TIMEDOUT,
        _ => Errno::IO,
    }
}
