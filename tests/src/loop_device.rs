//! Loop devices: raw block devices for tests.

use crate::{Result, command, tools};
use std::path::{Path, PathBuf};

/// A loop device, detached when dropped.
#[derive(Debug)]
pub struct LoopDevice {
    device: PathBuf,
}

impl LoopDevice {
    /// Creates a device of `bytes` that is backed by a new sparse file at `file`.
    ///
    /// # Errors
    /// Without root, or in a container without loop devices.
    pub fn new(file: &Path, bytes: u64) -> Result<LoopDevice> {
        LoopDevice::with(file, bytes, &[])
    }

    /// Like `new`, with additional arguments for `losetup`.
    ///
    /// # Errors
    /// Loop devices are unavailable, or the kernel does not support the arguments.
    pub fn with(file: &Path, bytes: u64, args: &[&str]) -> Result<LoopDevice> {
        tools::succeed(&mut command!("truncate", "--size", bytes.to_string(), file))?;
        let mut attach = command!("losetup", "--find", "--show");
        let device = tools::succeed(attach.args(args).arg(file))?;
        Ok(LoopDevice { device: device.trim().into() })
    }

    /// Returns the device's path in `/dev`.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.device
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        if let Err(error) = tools::succeed(&mut command!("losetup", "--detach", &self.device)) {
            eprintln!("{error}");
        }
    }
}
