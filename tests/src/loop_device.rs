//! Loop devices: raw block devices for tests.

use crate::cleanup::Cleanup;
use crate::{Error, Result, command, tools};
use std::path::{Path, PathBuf};

/// A loop device, detached when it is dropped or this process dies.
#[derive(Debug)]
pub struct LoopDevice {
    device: PathBuf,
    cleanup: Cleanup,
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
        let device = PathBuf::from(device.trim());
        let cleanup = Cleanup::new(&[device.as_path()])?;
        cleanup.defer(r#"losetup --detach "$1""#)?;
        Ok(LoopDevice { device, cleanup })
    }

    /// Sets an attribute of the device's queue until it is detached.
    ///
    /// # Errors
    /// The kernel refuses the value.
    pub fn set_queue(&self, attribute: &str, value: &str) -> Result<()> {
        let name = self.device.file_name().unwrap_or_default().to_string_lossy();
        let path = format!("/sys/block/{name}/queue/{attribute}");
        let before = std::fs::read_to_string(&path).map_err(Error::io(format!("read {path}")))?;
        // The next user of this device number would inherit the value.
        self.cleanup.defer(&format!("echo '{}' >{path}", before.trim()))?;
        std::fs::write(&path, value).map_err(Error::io(format!("write {path}")))
    }

    /// Returns the device's path in `/dev`.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.device
    }
}
