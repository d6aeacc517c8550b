//! What a data directory holds: the data of one node, or a directory for each node of a quick
//! start. The two layouts are not interchangeable.
//!
//! A quick start's directory holds the file `nodes`, which contains the number of nodes, and the
//! data directories `node1`, `node2` and so on. The file is written first. A missing node directory
//! is created, and its node starts empty.

use crate::failure::Failure;
use holdfast_io::{DirLock, crashsafe, dirlock::LOCK_FILE};
use holdfast_local::{data_dir, disks::check_path};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The file that says how many nodes a quick start has.
const MARKER: &str = "nodes";
/// The entries that an interrupted start or the file system may leave in an unused directory.
const LEFTOVERS: [&str; 3] = [LOCK_FILE, "nodes.new", "lost+found"];

/// Directory of the quick start's node `index`, counted from 0.
pub(crate) fn node_dir(data_dir: &Path, index: u8) -> PathBuf {
    data_dir.join(node_name(index))
}

/// Returns the name of the node `index`, counted from 0.
pub(crate) fn node_name(index: u8) -> String {
    format!("node{}", index + 1)
}

/// What a directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// The directory holds no Holdfast data.
    Blank,
    /// One node's data.
    Node,
    /// A quick start's nodes.
    Nodes(u8),
}

impl Layout {
    /// Detects the layout of a data directory.
    pub(crate) fn of(data_dir: &Path) -> Self {
        if data_dir.join(data_dir::MARKER).is_file() {
            return Self::Node;
        }
        let nodes = fs::read_to_string(data_dir.join(MARKER)).ok();
        // Without its marker, a directory in use is recognised by the nodes in it.
        let exists = |index: &u8| node_dir(data_dir, *index).join(data_dir::MARKER).is_file();
        let found = || (1..u8::MAX).take_while(exists).last().map(|index| index + 1);
        match nodes.and_then(|nodes| nodes.trim().parse().ok()).or_else(found) {
            Some(nodes) => Self::Nodes(nodes),
            None => Self::Blank,
        }
    }

    /// Refuses a directory that was made for another number of nodes.
    pub(crate) fn check(data_dir: &Path, nodes: u8) -> Result<(), Failure> {
        let dir = data_dir.display();
        match Self::of(data_dir) {
            Self::Blank => Ok(()),
            Self::Node if nodes == 1 => Ok(()),
            Self::Nodes(held) if nodes > 1 && held == nodes => Ok(()),
            Self::Node => Err(format!(
                "{dir} holds the data of a single node; start it with --nodes 1, or choose another directory with --data-dir"
            ).into()),
            Self::Nodes(held) => Err(format!(
                "{dir} holds the data of {held} nodes; start them with --nodes {held}, or choose another directory with --data-dir"
            ).into()),
        }
    }
}

/// The directories of a quick start's nodes.
pub(crate) fn node_dirs(data_dir: &Path) -> Vec<PathBuf> {
    match Layout::of(data_dir) {
        Layout::Nodes(nodes) => (0..nodes).map(|index| node_dir(data_dir, index)).collect(),
        Layout::Blank | Layout::Node => Vec::new(),
    }
}

/// Locks a quick start's directory, which one process at a time uses, and creates whatever is missing
/// in it. `check` runs before anything is written, and its argument is whether the nodes have run
/// before.
pub(crate) async fn open_nodes_dir(
    data_dir: &Path,
    nodes: u8,
    check: impl AsyncFnOnce(bool) -> Result<(), Failure>,
) -> Result<DirLock, Failure> {
    Layout::check(data_dir, nodes)?;
    let cannot = |error: io::Error| cannot_use(data_dir, &error);
    let held;
    if Layout::of(data_dir) == Layout::Blank {
        data_dir::check_mounted(data_dir).map_err(|error| error.to_string())?;
        check_path(data_dir).map_err(|error| error.to_string())?;
        check_blank(data_dir)?;
        check(false).await?;
        if !data_dir.exists() {
            fs::create_dir_all(data_dir.parent().unwrap_or(data_dir)).map_err(cannot)?;
            crashsafe::create_dir(data_dir).map_err(cannot)?;
        }
        held = lock(data_dir)?;
        crashsafe::atomic_write(&data_dir.join(MARKER), format!("{nodes}\n").as_bytes())
            .map_err(cannot)?;
    } else {
        held = lock(data_dir)?;
        check(true).await?;
    }
    for dir in (0..nodes).map(|index| node_dir(data_dir, index)) {
        if !dir.exists() {
            crashsafe::create_dir(&dir).map_err(cannot)?;
        }
    }
    Ok(held)
}

fn lock(data_dir: &Path) -> Result<DirLock, Failure> {
    DirLock::acquire(data_dir).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => format!("{error} (--data-dir)").into(),
        _ => cannot_use(data_dir, &error),
    })
}

/// Refuses a directory that contains files that a quick start did not create.
fn check_blank(data_dir: &Path) -> Result<(), Failure> {
    let cannot = |error: io::Error| cannot_use(data_dir, &error);
    let entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.map_err(cannot)?,
    };
    for entry in entries {
        let name = entry.map_err(cannot)?.file_name();
        if !LEFTOVERS.iter().any(|left| name == *left) {
            return Err(format!(
                "{} holds other files and is not a holdfast data directory; choose an empty or new one with --data-dir",
                data_dir.display()
            ).into());
        }
    }
    Ok(())
}

fn cannot_use(data_dir: &Path, error: &io::Error) -> Failure {
    format!(
        "cannot use the data directory {}: {error}; choose another with --data-dir, or make it writable",
        data_dir.display()
    ).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    async fn open(dir: &Path, nodes: u8, before: bool) -> Result<DirLock, Failure> {
        let check = async |again| {
            assert_eq!(again, before);
            Ok(())
        };
        open_nodes_dir(dir, nodes, check).await
    }

    #[tokio::test]
    async fn a_directory_keeps_its_layout_and_is_locked() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/data");
        assert!(Layout::check(&path, 1).is_ok() && Layout::check(&path, 3).is_ok());
        let taken = async |_| Err("a port".into());
        let refused = open_nodes_dir(&path, 3, taken).await.unwrap_err().to_string();
        assert_eq!((refused.as_str(), entries(dir.path())), ("a port", 0));
        let held = open(&path, 3, false).await.unwrap();
        assert_eq!(Layout::of(&path), Layout::Nodes(3));
        let late = async |_| panic!("the lock must be checked first");
        let second = open_nodes_dir(&path, 3, late).await.unwrap_err().to_string();
        assert!(second.contains("in use") && second.contains("--data-dir"), "{second}");
        drop(held);
        fs::remove_dir(node_dir(&path, 1)).unwrap();
        drop(open(&path, 3, true).await.unwrap());
        assert!(node_dir(&path, 1).is_dir(), "a missing node directory must be recreated");
        assert!(Layout::check(&path, 1).unwrap_err().to_string().contains("--nodes 3"));
        assert!(open(&path, 5, true).await.unwrap_err().to_string().contains("--nodes 3"));
        assert_eq!(node_dirs(&path).len(), 3);
    }

    #[tokio::test]
    async fn a_foreign_directory_is_left_unchanged() {
        let single = tempfile::tempdir().unwrap();
        fs::write(single.path().join(data_dir::MARKER), "x").unwrap();
        assert!(Layout::check(single.path(), 1).is_ok());
        let refused = open(single.path(), 3, false).await.unwrap_err().to_string();
        assert!(refused.contains("--nodes 1"), "{refused}");
        let foreign = tempfile::tempdir().unwrap();
        fs::write(foreign.path().join("notes.txt"), "mine").unwrap();
        let refused = open(foreign.path(), 3, false).await.unwrap_err().to_string();
        assert!(refused.contains("other files"), "{refused}");
        assert_eq!((entries(single.path()), entries(foreign.path())), (1, 1));
    }
}
