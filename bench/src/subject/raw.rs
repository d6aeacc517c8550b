//! Measures the disk itself, through files without a server.

use super::{FioTarget, Layout, Subject};
use crate::sampling::Process;
use holdfast_tests::{Error, Result};
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};

/// Files that fio accesses with direct I/O and io_uring.
#[derive(Debug)]
pub struct Raw {
    volumes: Vec<FioTarget>,
}

impl Raw {
    /// Creates each volume's file if it is missing.
    ///
    /// # Errors
    /// A file cannot be created.
    pub fn new(layout: &Layout) -> Result<Raw> {
        let volume = |number| Ok(FioTarget::direct(&file(layout, number)?));
        Ok(Raw { volumes: layout.numbers().map(volume).collect::<Result<_>>()? })
    }
}

impl Subject for Raw {
    fn volumes(&self) -> &[FioTarget] {
        &self.volumes
    }

    fn processes(&self) -> Result<Vec<Process>> {
        Ok(Vec::new())
    }

    fn settle(&self) -> Result<()> {
        Ok(())
    }
}

/// The raw file of a volume, made if there is none.
pub(super) fn file(layout: &Layout, number: u32) -> Result<PathBuf> {
    let path = layout.dir.join(format!("volume{number}.raw"));
    make(&path, layout.volume_bytes)?;
    Ok(path)
}

/// Creates a file if it is missing, and sets its length to `bytes`.
pub(super) fn make(path: &Path, bytes: u64) -> Result<()> {
    let what = format!("make {}", path.display());
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path);
    file.and_then(|file| file.set_len(bytes)).map_err(Error::io(what))
}
