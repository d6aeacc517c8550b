//! Identifies a data directory, checks its format, and locks it for one process.
//!
//! A data directory contains the marker file `holdfast`, whose first line is
//! `holdfast data format N` and whose second line is the node's id. The marker is written last and
//! atomically, so the next start treats a partly created directory as empty. The node refuses a
//! directory that has other contents, or whose expected file system is not mounted.

use crate::{
    added_disks::added_disks,
    config::FORMAT_VERSION,
    disks::check_path,
    error::NodeError,
    known_disks::{self, KnownDisks},
    mounts,
};
use holdfast_io::{DirLock, FileIdentity, crashsafe, dirlock::LOCK_FILE};
use holdfast_types::{DriveId, NodeId};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The name of the file that identifies a data directory and its node.
pub const MARKER: &str = "holdfast";
const MARKER_START: &str = "holdfast data format ";
/// The entries that an interrupted first start may have left behind.
const LEFTOVERS: [&str; 4] = [LOCK_FILE, "holdfast.new", "disk", "lost+found"];
/// The subdirectory of the metadata store.
pub const META: &str = "meta";
/// The file with the identity of a restricted node.
pub const RESTRICTED: &str = "restricted";

/// Whether the last node in this data directory was a restricted one that had joined its cluster.
#[must_use]
pub fn has_joined_as_restricted(data_dir: &Path) -> bool {
    data_dir.join(RESTRICTED).exists() && !data_dir.join(META).exists()
}

/// An open, locked data directory.
#[derive(Debug)]
pub struct DataDir {
    pub path: PathBuf,
    node: NodeId,
    pub identity: FileIdentity,
    _lock: DirLock,
}

/// What a data directory says about its node.
#[derive(Debug)]
pub struct DataDirSummary {
    /// The node, unless the directory is empty or missing.
    pub node: Option<NodeId>,
    /// The directory's path within its file system, which is the same inside a container.
    pub place: PathBuf,
    /// The disks that the node has opened because its settings named them.
    pub disks: Vec<(PathBuf, DriveId)>,
}

impl DataDir {
    /// Reads a directory without locking or changing it.
    pub fn inspect(path: &Path) -> Result<DataDirSummary, NodeError> {
        let cannot = |source| NodeError::DirectoryAccess { path: path.to_owned(), source };
        let node = read_marker(path)?;
        if node.is_none() && path.exists() {
            refuse_foreign(path)?;
        }
        let known = KnownDisks::load(path.join(known_disks::FILE)).map_err(cannot)?;
        let added = added_disks(path).map_err(cannot)?;
        let paths =
            known.paths().into_iter().filter(|it| added.iter().all(|disk| disk.path != *it));
        let disks = paths.filter_map(|path| known.at(&path).map(|id| (path, id))).collect();
        let unknown = || cannot(io::Error::other("the mount table does not list its file system"));
        Ok(DataDirSummary { node, place: mounts::place_of(path).ok_or_else(unknown)?, disks })
    }

    /// Opens and locks the directory, and creates it if necessary.
    pub fn open_or_create(path: &Path) -> Result<Self, NodeError> {
        let cannot = |source| NodeError::DirectoryAccess { path: path.to_owned(), source };
        // This check precedes all writes, because the path may be an unmounted mount point.
        check_mounted(path)?;
        if !path.join(MARKER).exists() {
            check_path(path)?;
        }
        if !path.exists() {
            fs::create_dir_all(path.parent().unwrap_or(path)).map_err(cannot)?;
            crashsafe::create_dir(path).map_err(cannot)?;
        }
        // This check precedes the lock, so that a foreign directory gets no lock file.
        let marker = read_marker(path)?;
        if marker.is_none() {
            refuse_foreign(path)?;
        }
        let lock = lock(path)?;
        let node = match marker {
            Some(node) => node,
            None => match read_marker(path)? {
                Some(node) => node,
                None => create(path).map_err(cannot)?,
            },
        };
        mounts::mark(path);
        Self::locked(path, node, lock)
    }

    fn locked(path: &Path, node: NodeId, lock: DirLock) -> Result<Self, NodeError> {
        let cannot = |source| NodeError::DirectoryAccess { path: path.to_owned(), source };
        let identity = FileIdentity::at(path).map_err(cannot)?;
        Ok(Self { path: path.to_owned(), node, identity, _lock: lock })
    }

    /// Opens a directory that must exist, and locks it: for tools on a stopped node.
    pub fn open_existing(path: &Path) -> Result<Self, NodeError> {
        let Some(node) = read_marker(path)? else {
            check_mounted(path)?;
            return Err(NodeError::NoDirectory { path: path.to_owned() });
        };
        Self::locked(path, node, lock(path)?)
    }

    /// Assigns a new node id if the metadata store is missing. A node that has forgotten its Raft
    /// votes must never vote again under the same id.
    pub fn renew_id_if_metadata_lost(&mut self) -> Result<(), NodeError> {
        if !self.has_metadata()? {
            let cannot = |source| NodeError::DirectoryAccess { path: self.path.clone(), source };
            self.node = create(&self.path).map_err(cannot)?;
        }
        Ok(())
    }

    /// Whether an earlier start got as far as creating the metadata store.
    pub fn has_metadata(&self) -> Result<bool, NodeError> {
        let cannot = |source| NodeError::DirectoryAccess { path: self.meta(), source };
        let entries = if_found(fs::read_dir(self.meta())).map_err(cannot)?;
        Ok(entries.is_some_and(|mut it| it.next().is_some()))
    }

    /// Where the metadata group keeps its state.
    #[must_use]
    pub fn meta(&self) -> PathBuf {
        self.join(META)
    }

    /// The id of the node that owns the directory.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the path of an entry in the data directory.
    #[must_use]
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

fn lock(path: &Path) -> Result<DirLock, NodeError> {
    DirLock::acquire(path).map_err(|source| match source.kind() {
        io::ErrorKind::ResourceBusy => NodeError::InUse(source),
        _ => NodeError::DirectoryAccess { path: path.to_owned(), source },
    })
}

fn read_marker(path: &Path) -> Result<Option<NodeId>, NodeError> {
    let cannot = |source| NodeError::DirectoryAccess { path: path.to_owned(), source };
    let Some(bytes) = if_found(fs::read(path.join(MARKER))).map_err(cannot)? else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(&bytes);
    let foreign = || without_marker(path);
    let mut lines = text.lines();
    let version = lines.next().and_then(|line| line.strip_prefix(MARKER_START));
    let version: u32 = version.and_then(|v| v.trim().parse().ok()).ok_or_else(foreign)?;
    if version > FORMAT_VERSION {
        return Err(NodeError::NewerFormat { path: path.to_owned(), found: version });
    }
    if version < FORMAT_VERSION {
        return Err(NodeError::OlderFormat { path: path.to_owned(), found: version });
    }
    let node = lines.next().and_then(|line| line.trim().parse().ok());
    node.map(Some).ok_or_else(foreign)
}

/// Rejects a path that has no marker because its file system is not mounted.
pub fn check_mounted(path: &Path) -> Result<(), NodeError> {
    if path.join(MARKER).exists() { Ok(()) } else { mounts::check(path) }
}

fn refuse_foreign(path: &Path) -> Result<(), NodeError> {
    let cannot = |source| NodeError::DirectoryAccess { path: path.to_owned(), source };
    for entry in fs::read_dir(path).map_err(cannot)? {
        let name = entry.map_err(cannot)?.file_name();
        if !LEFTOVERS.iter().any(|left| name == *left) {
            return Err(without_marker(path));
        }
    }
    Ok(())
}

/// Distinguishes a data directory that has lost its marker from an unrelated directory.
fn without_marker(path: &Path) -> NodeError {
    let path = path.to_owned();
    match path.join(META).join("meta.redb").exists() {
        true => NodeError::MarkerLost { path },
        false => NodeError::Foreign { path },
    }
}

fn create(path: &Path) -> io::Result<NodeId> {
    let node = NodeId::random();
    crashsafe::atomic_write(&path.join(MARKER), marker_text(node).as_bytes())?;
    Ok(node)
}

pub fn marker_text(node: NodeId) -> String {
    format!("{MARKER_START}{FORMAT_VERSION}\n{node}\n")
}

/// Turns the error for a missing file or directory into `None`.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Writes `content` to `file` if the file is missing or empty. Returns whether it did. This call
/// blocks.
pub fn restore_file(file: &Path, content: &[u8]) -> io::Result<bool> {
    let is_lost = if_found(file.metadata())?.is_none_or(|it| it.len() == 0);
    if is_lost {
        crashsafe::atomic_write(file, content)?;
    }
    Ok(is_lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_node_id_and_is_locked_exclusively() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/data");
        let first = DataDir::open_or_create(&path).unwrap();
        let node = first.node();
        let second = DataDir::open_or_create(&path).unwrap_err();
        assert!(matches!(second, NodeError::InUse { .. }), "{second}");
        drop(first);
        assert_eq!(DataDir::open_or_create(&path).unwrap().node(), node);
        assert_eq!(DataDir::open_existing(&path).unwrap().node(), node);
    }

    #[test]
    fn a_foreign_directory_is_refused_and_not_modified() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("notes.txt"), "mine").unwrap();
        let error = DataDir::open_or_create(dir.path()).unwrap_err();
        assert!(matches!(error, NodeError::Foreign { .. }), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was added");
    }

    #[test]
    fn a_lost_marker_is_not_mistaken_for_a_foreign_directory() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(META)).unwrap();
        fs::write(dir.path().join("meta/meta.redb"), "votes").unwrap();
        let error = DataDir::open_or_create(dir.path()).unwrap_err();
        assert!(matches!(error, NodeError::MarkerLost { .. }), "{error}");
    }

    #[test]
    fn an_unmounted_mount_point_is_not_initialised() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().join("disk");
        fs::write(mounts::mark_of(&disk).unwrap(), "").unwrap();
        for path in [disk.clone(), disk.join("deep/data")] {
            for opened in [DataDir::open_or_create(&path), DataDir::open_existing(&path)] {
                let error = opened.unwrap_err();
                assert!(matches!(error, NodeError::NotMounted { .. }), "{error}");
            }
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was added");
    }

    #[test]
    fn a_node_that_lost_its_metadata_gets_a_new_id() {
        let dir = tempfile::tempdir().unwrap();
        let mut data = DataDir::open_or_create(dir.path()).unwrap();
        let first = data.node();
        data.renew_id_if_metadata_lost().unwrap();
        let second = data.node();
        assert_ne!(first, second);
        fs::create_dir(data.meta()).unwrap();
        data.renew_id_if_metadata_lost().unwrap();
        let third = data.node();
        assert_ne!(second, third, "an empty metadata directory counts as lost metadata");
        fs::write(data.meta().join("store"), "votes").unwrap();
        data.renew_id_if_metadata_lost().unwrap();
        assert_eq!(data.node(), third);
        drop(data);
        assert_eq!(DataDir::open_or_create(dir.path()).unwrap().node(), third);
    }

    #[test]
    fn an_older_format_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(MARKER), "holdfast data format 1\nwhatever\n").unwrap();
        let error = DataDir::open_or_create(dir.path()).unwrap_err();
        assert!(matches!(error, NodeError::OlderFormat { found: 1, .. }), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_newer_format_is_reported_and_not_modified() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(MARKER), "holdfast data format 9\nwhatever\n").unwrap();
        let error = DataDir::open_or_create(dir.path()).unwrap_err();
        assert!(matches!(error, NodeError::NewerFormat { found: 9, .. }), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let absent = DataDir::open_existing(&dir.path().join("none")).unwrap_err();
        assert!(matches!(absent, NodeError::NoDirectory { .. }), "{absent}");
    }
}
