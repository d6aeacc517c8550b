//! Why a device could not be had, changed or given back.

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
    /// The system refused something.
    #[error("cannot {what}: {source}")]
    System {
        /// The operation that failed.
        what: String,
        /// The error from the operating system.
        source: io::Error,
    },
    /// A program that is needed failed, or is not there.
    #[error("{0}")]
    Program(String),
    /// The helper could not make the device.
    #[error("{0}")]
    Helper(String),
    /// The node has no address for it.
    #[error("node {0} has no NBD address that this machine can reach; check its --nbd option")]
    NoListener(String),
    /// Another volume has the name.
    #[error("/dev/holdfast/{0} is another cluster's volume of that name; detach it first")]
    OtherVolume(String),
    /// What the volume holds is no file system, and it is not formatted.
    #[error(
        "volume {volume} holds {found}, which cannot be mounted, and Holdfast never formats a \
         volume that holds data; `blkdiscard {device}` erases it permanently"
    )]
    NotEmpty {
        /// The volume.
        volume: String,
        /// What it holds.
        found: String,
        /// Its device.
        device: PathBuf,
    },
    /// It is to be unlocked, and has no lock.
    #[error(
        "volume {0} is not encrypted, and only an empty, writable volume can be formatted with LUKS"
    )]
    NotEncrypted(String),
    /// Something else is mounted there.
    #[error("{dir} is where {other} is mounted")]
    Taken {
        /// The mount point.
        dir: PathBuf,
        /// What is already mounted there.
        other: String,
    },
    /// Somebody uses the device.
    #[error(
        "{device} is in use ({why}); stop what uses it, or use --force, which discards unwritten data"
    )]
    InUse {
        /// The device.
        device: PathBuf,
        /// By what.
        why: String,
    },
}

impl Error {
    /// For `map_err`: cannot do `what`.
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
