//! Why a device could not be had, changed or given back.

use std::{io, path::PathBuf};

/// An error from attaching, changing or detaching a device.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Only root may make devices and mount them.
    #[error(
        "a block device needs root, because the kernel lets nobody else make devices and mount them; \
         use sudo, or use the volume without a device: `holdfast volume show` has its address for fio, QEMU and other NBD clients"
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
    #[error("node {0} serves NBD nowhere that this machine can reach; see its --nbd")]
    NoListener(String),
    /// Another volume has the name.
    #[error("/dev/holdfast/{0} is another cluster's volume of that name; detach it first")]
    OtherVolume(String),
    /// What the volume holds is no file system, and it is not formatted.
    #[error(
        "volume {volume} holds {found}, which cannot be mounted, and nothing that holds data is formatted; `blkdiscard {device}` empties it for good"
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
        "volume {0} is not encrypted, and only an empty one that can be written is given a key"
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
        "{device} is in use ({why}); stop what uses it, or give up what it has not written yet with --force"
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
