//! What a node pod finds in the chart's `node.dir`, and how it makes room for a new node.

use crate::{Error, machines::roster::Disposal, pools::Disks};
use holdfast_io::{DirLock, crashsafe};
use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
};

/// The file beside the data directory with which release 0.7 permits itself to format disks.
const ERASED_DISKS: &str = "erased-disks";
/// The disk within the data directory.
const DEFAULT_DISK: &str = "disk";

/// The contents of a data directory.
#[derive(Clone, Debug, Default)]
pub struct NodeData {
    /// The id of its node, unless it is empty.
    pub node: Option<String>,
    /// Its path within its file system.
    pub place: String,
    /// The ids of the disks that the node has from its settings, by path.
    pub disks: BTreeMap<PathBuf, String>,
}

impl NodeData {
    /// Those of the node's disks that this pod can see.
    pub(crate) fn visible_disks(&self, dir: &Path) -> Disks {
        let of = |path: &PathBuf| match path.starts_with(dir) {
            true => default_disk(dir).pop_first(),
            false => device(path),
        };
        self.disks.keys().filter_map(of).collect()
    }

    /// Moves the data directory `dir` out of the way, unless a node still runs there. This deletes
    /// nothing, because only a running node can get the evidence for that (ADR 0101).
    pub(crate) fn dispose(&self, dir: &Path, disposal: Disposal) -> io::Result<()> {
        let _lock = DirLock::acquire(dir)?;
        let aside =
            dir.with_file_name(format!("removed-{}", self.node.as_deref().unwrap_or_default()));
        fs::rename(dir, &aside)?;
        dir.parent().map_or(Ok(()), crashsafe::sync_dir)?;
        // A crash from here on leaves the disk set aside. A new node with devices would not open it.
        let has_devices = self.disks.keys().any(|path| !path.starts_with(dir));
        if disposal == Disposal::ReuseDisks && !has_devices && aside.join(DEFAULT_DISK).exists() {
            crashsafe::create_dir(dir)?;
            fs::rename(aside.join(DEFAULT_DISK), dir.join(DEFAULT_DISK))?;
            crashsafe::sync_dir(dir)?;
            crashsafe::sync_dir(&aside)?;
        }
        Ok(())
    }
}

/// Deletes release 0.7's list of disks to format, which that release would obey after a rollback.
pub(crate) fn revoke_erasure(dir: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(dir.with_file_name(ERASED_DISKS))).map(drop)
}

pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The disk of a node that has no devices.
pub(crate) fn default_disk(dir: &Path) -> Disks {
    let path = dir.join(DEFAULT_DISK);
    [(path.clone(), path.display().to_string())].into()
}

fn device(path: &Path) -> Option<(PathBuf, String)> {
    let device = path.canonicalize().ok()?;
    let is_device = device.metadata().is_ok_and(|it| it.file_type().is_block_device());
    is_device.then(|| (device, path.display().to_string()))
}

/// Returns the block devices that match a pattern. The node itself rejects devices that contain
/// foreign data.
pub(crate) fn devices(patterns: &[String]) -> Result<Disks, Error> {
    let mut found = Disks::new();
    for pattern in patterns {
        let paths =
            glob::glob(pattern).map_err(|error| Error::DevicePattern(pattern.clone(), error))?;
        for (device, path) in paths.flatten().filter_map(|path| device(&path)) {
            found.entry(device).or_insert(path);
        }
    }
    Ok(found)
}
