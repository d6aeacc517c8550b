//! The attributes of a block device under `/sys/block`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Reads an attribute of `device`, such as `queue/logical_block_size`, without its line end.
pub(crate) fn read(device: &Path, attribute: &str) -> io::Result<String> {
    Ok(fs::read_to_string(dir(device).join(attribute))?.trim_end().to_owned())
}

/// Sets an attribute of the device's request queue. The kernel may wait for the requests in flight,
/// so the thread that serves them must not call this.
pub(crate) fn set(device: &Path, attribute: &str, value: &str) -> io::Result<()> {
    fs::write(dir(device).join("queue").join(attribute), value)
}

/// Like [`set`], but only warns of a failure.
pub(crate) fn tune(device: &Path, attribute: &str, value: &str) {
    if let Err(error) = set(device, attribute, value) {
        tracing::warn!(%error, "cannot set {attribute} of {} to {value}", device.display());
    }
}

fn dir(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}
