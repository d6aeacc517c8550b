//! Images of a node's directories, as a hypervisor takes and restores them.

use super::Cluster;
use crate::{Error, Result, tools};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Copies of directories whose node was not running.
#[derive(Debug)]
pub struct Image(Vec<(PathBuf, TempDir)>);

impl Image {
    /// Copies these directories.
    ///
    /// # Errors
    /// A copy fails.
    pub fn of(dirs: impl IntoIterator<Item = PathBuf>) -> Result<Image> {
        let save = |dir: PathBuf| {
            let saved = tempfile::tempdir().map_err(Error::io("create an image"))?;
            copy(&dir, saved.path()).map(|()| (dir, saved))
        };
        dirs.into_iter().map(save).collect::<Result<_>>().map(Image)
    }

    /// Replaces the contents of the directories, which may be mount points.
    ///
    /// # Errors
    /// A directory cannot be emptied or filled.
    pub fn restore(&self) -> Result<()> {
        self.0.iter().try_for_each(|(dir, saved)| {
            tools::succeed(Command::new("find").arg(dir).args(["-mindepth", "1", "-delete"]))?;
            copy(saved.path(), dir)
        })
    }
}

pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    tools::succeed(Command::new("cp").arg("-aT").args([from, to])).map(drop)
}

impl Cluster {
    /// Copies the disk of a node that is not running, and with `whole_node` its data directory too.
    ///
    /// # Errors
    /// A copy fails.
    pub fn image(&self, index: usize, whole_node: bool) -> Result<Image> {
        let (dir, disk) = (self.dir(index), self.disk(index));
        match whole_node {
            true => Image::of([dir.to_owned()].into_iter().chain(disk)),
            false => Image::of([disk.unwrap_or_else(|| dir.join("disk"))]),
        }
    }
}
