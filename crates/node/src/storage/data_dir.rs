//! The data directory: whose it is, which format it has, and that one process
//! at a time uses it.
//!
//! A directory is ours when it holds the file `holdfast`, whose first line says
//! `holdfast data format N` and whose second line is the node's id. It is written
//! last when a directory is made, atomically, so a half-made one is still empty
//! to the next start. A directory with other things in it is left alone, and so is one on which
//! a file system belongs that is not mounted.

use crate::{FORMAT_VERSION, NodeError, check_path, storage::mounts};
use holdfast_io::{DirLock, FileIdentity, crashsafe, dirlock::LOCK_FILE};
use holdfast_types::NodeId;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The file that says whose directory it is.
pub const MARKER: &str = "holdfast";
const MARKER_START: &str = "holdfast data format ";
/// What a start that did not finish may have left behind.
const LEFTOVERS: [&str; 4] = [LOCK_FILE, "holdfast.new", "disk", "lost+found"];
/// The metadata group's part of it.
const META: &str = "meta";

/// An open, locked data directory.
#[derive(Debug)]
pub struct DataDir {
    pub(crate) path: PathBuf,
    node: NodeId,
    pub(crate) identity: FileIdentity,
    _lock: DirLock,
}

impl DataDir {
    /// Opens the directory, making it if there is none, and locks it.
    pub fn open_or_create(path: &Path) -> Result<Self, NodeError> {
        let cannot = |source| NodeError::DirectoryAccess { path: path.to_owned(), source };
        // Before anything is written to what may be a bare mount point.
        check_mounted(path)?;
        if !path.join(MARKER).exists() {
            check_path(path)?;
        }
        if !path.exists() {
            fs::create_dir_all(path.parent().unwrap_or(path)).map_err(cannot)?;
            crashsafe::create_dir(path).map_err(cannot)?;
        }
        // Whose it is comes before the lock: a foreign directory gets no lock file.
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

    /// Gives the node another id when the metadata group's state is not (any more) there:
    /// what a node has voted for and cannot remember, it must never vote on again.
    pub fn renew_id_if_metadata_lost(&mut self) -> Result<(), NodeError> {
        if !self.has_metadata()? {
            let cannot = |source| NodeError::DirectoryAccess { path: self.path.clone(), source };
            self.node = create(&self.path).map_err(cannot)?;
        }
        Ok(())
    }

    /// Whether an earlier start got as far as creating the metadata store.
    pub(crate) fn has_metadata(&self) -> Result<bool, NodeError> {
        match fs::read_dir(self.meta()) {
            Ok(mut entries) => Ok(entries.next().is_some()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(source) => Err(NodeError::DirectoryAccess { path: self.meta(), source }),
        }
    }

    /// Where the metadata group keeps its state.
    #[must_use]
    pub fn meta(&self) -> PathBuf {
        self.join(META)
    }

    /// The node whose data this is.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// A file or directory in it.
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
    let text = match fs::read(path.join(MARKER)) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(NodeError::DirectoryAccess { path: path.to_owned(), source }),
    };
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

/// Refuses a place that holds no node's data because what belongs there is not mounted.
pub fn check_mounted(path: &Path) -> Result<(), NodeError> {
    match mounts::missing(path).filter(|_| !path.join(MARKER).exists()) {
        Some(missing) => Err(NodeError::NotMounted { path: path.to_owned(), missing }),
        None => Ok(()),
    }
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

/// Tells a node's directory that has lost its marker from somebody else's directory.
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

pub(crate) fn marker_text(node: NodeId) -> String {
    format!("{MARKER_START}{FORMAT_VERSION}\n{node}\n")
}

/// Writes `content` to `file` if the file is missing or empty. Returns whether it did. Blocks.
pub(crate) fn restore_file(file: &Path, content: &[u8]) -> io::Result<bool> {
    let is_lost = match file.metadata() {
        Ok(found) => found.len() == 0,
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => return Err(error),
    };
    if is_lost {
        crashsafe::atomic_write(file, content)?;
    }
    Ok(is_lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_node_and_one_user() {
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
    fn what_is_not_ours_is_left_alone() {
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
    fn a_bare_mount_point_becomes_no_node() {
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
    fn a_node_that_forgot_its_votes_is_another_node() {
        let dir = tempfile::tempdir().unwrap();
        let mut data = DataDir::open_or_create(dir.path()).unwrap();
        let first = data.node();
        data.renew_id_if_metadata_lost().unwrap();
        let second = data.node();
        assert_ne!(first, second);
        fs::create_dir(data.meta()).unwrap();
        data.renew_id_if_metadata_lost().unwrap();
        let third = data.node();
        assert_ne!(second, third, "an empty directory remembers nothing");
        fs::write(data.meta().join("store"), "votes").unwrap();
        data.renew_id_if_metadata_lost().unwrap();
        assert_eq!(data.node(), third);
        drop(data);
        assert_eq!(DataDir::open_or_create(dir.path()).unwrap().node(), third);
    }

    #[test]
    fn an_older_format_is_named() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(MARKER), "holdfast data format 1\nwhatever\n").unwrap();
        let error = DataDir::open_or_create(dir.path()).unwrap_err();
        assert!(matches!(error, NodeError::OlderFormat { found: 1, .. }), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_newer_format_is_named_and_not_touched() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(MARKER), "holdfast data format 9\nwhatever\n").unwrap();
        let error = DataDir::open_or_create(dir.path()).unwrap_err();
        assert!(matches!(error, NodeError::NewerFormat { found: 9, .. }), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        let absent = DataDir::open_existing(&dir.path().join("none")).unwrap_err();
        assert!(matches!(absent, NodeError::NoDirectory { .. }), "{absent}");
    }
}
