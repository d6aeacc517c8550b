//! The directory and the disk of a stopped node.

use crate::{args::OfflineDisk, failure::Failure, layout::Layout};
use holdfast_io::Disk;
use holdfast_local::DataDir;
use holdfast_replica::{Drive, inspect::InspectError};
use std::{
    io,
    path::{Path, PathBuf},
};

/// A stopped node's disk, which stays locked until this value is dropped.
pub(crate) struct StoppedDisk {
    /// An undivided disk has one part.
    parts: Vec<io::Result<Box<dyn Disk>>>,
    path: PathBuf,
    _dir: DataDir,
}

impl StoppedDisk {
    /// Reads each part in turn, so that an unreadable one hides none of the others.
    pub(crate) fn read_parts<T>(
        &mut self,
        read: impl Fn(&mut dyn Disk) -> Result<T, InspectError>,
    ) -> impl Iterator<Item = Result<T, String>> {
        let (is_divided, path) = (self.parts.len() > 1, self.path.display());
        self.parts.iter_mut().enumerate().map(move |(index, part)| {
            let found = match part {
                Ok(part) => read(&mut **part).map_err(|error| error.to_string()),
                Err(error) => Err(format!("cannot read the disk {path}: {error}")),
            };
            found.map_err(|cause| if is_divided { format!("part {index}: {cause}") } else { cause })
        })
    }
}

/// Locks the node's directory.
pub(crate) fn open_dir(path: &Path) -> Result<DataDir, Failure> {
    if let Layout::Nodes(nodes) = Layout::of(path) {
        let dir = path.display();
        return Err(format!("{dir} holds {nodes} nodes; name one: --data-dir {dir}/node1").into());
    }
    DataDir::open_existing(path).map_err(|error| error.to_string().into())
}

/// Locks the node's directory and opens its disk.
pub(crate) fn open(which: &OfflineDisk) -> Result<StoppedDisk, Failure> {
    let dir = open_dir(&which.dir.data_dir)?;
    let path = which.disk.clone().unwrap_or_else(|| which.dir.data_dir.join("disk"));
    // The path may come from a node's HOLDFAST_DISK, which can list several disks.
    if path.to_string_lossy().contains(',') && !path.exists() {
        return Err(
            format!("{} names several disks; select one with --disk", path.display()).into()
        );
    }
    let log_disk = which.wal_disk.as_deref();
    let parts = Drive::at(&path, None)
        .map(|drive| drive.open_each(log_disk).collect())
        .map_err(|error| format!("cannot read the disk {}: {error}", path.display()))?;
    Ok(StoppedDisk { parts, path, _dir: dir })
}
