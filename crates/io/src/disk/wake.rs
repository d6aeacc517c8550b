//! How an executor sleeps until a disk has completions.

use super::Disk;
use crate::watch::watch;
use std::{io, os::fd::OwnedFd};
use tokio::io::{Interest, unix::AsyncFd};

/// A disk's [`wake_fd`](Disk::wake_fd) in the reactor of a tokio runtime. It holds a duplicate of
/// the descriptor, and so may outlive the disk.
#[derive(Debug)]
pub struct DiskWake {
    fd: AsyncFd<OwnedFd>,
}

impl DiskWake {
    /// Registers the disk with the current runtime, which must have its I/O driver enabled. Returns
    /// `None` if the disk has no wake descriptor.
    ///
    /// # Errors
    /// No file descriptors left, or the reactor refuses it.
    pub fn new(disk: &dyn Disk) -> io::Result<Option<Self>> {
        let Some(fd) = disk.wake_fd() else { return Ok(None) };
        let fd = watch(fd.try_clone_to_owned()?, Interest::READABLE)?;
        Ok(Some(Self { fd }))
    }

    /// Waits until completions may have arrived since the last call. Poll the disk after this
    /// returns, so that any later completion causes another wake-up.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn woken(&self) -> io::Result<()> {
        self.fd.readable().await?.clear_ready();
        Ok(())
    }
}
