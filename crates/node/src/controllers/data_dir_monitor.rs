//! Keeps the data directory usable for the next start (ADR 0041).
//!
//! The node has the marker, the disk lists, the keys and the metadata store in memory or open, so
//! it rewrites any of them that is deleted. If the path no longer names the directory that the node
//! locked, it writes nothing and reports a fault instead. A full file system is a fault too.

use super::disk_monitor::CHECK_INTERVAL;
use holdfast_cluster::{
    Cluster,
    runner::{Controller, Next, Schedule},
    security::Security,
};
use holdfast_io::FileIdentity;
use holdfast_local::{
    added_disks::AddedDisks,
    data_dir::{MARKER, marker_text, restore_file},
    known_disks::KnownDisks,
};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, Mode, OFlags};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::task::spawn_blocking;

/// A start needs more free space than this.
const FULL_BELOW_BYTES: u64 = 128 << 10;

/// Why the next start would not find the data directory as it is now, if so.
pub(crate) type DataDirFault = Arc<Mutex<Option<String>>>;

/// The data directory monitor's handles.
#[derive(Clone)]
pub(crate) struct DataDirMonitor {
    pub(crate) cluster: Cluster,
    pub(crate) security: Arc<Security>,
    pub(crate) added_disks: AddedDisks,
    pub(crate) known_disks: KnownDisks,
    pub(crate) fault: DataDirFault,
    pub(crate) path: PathBuf,
    /// The directory that the node has locked.
    pub(crate) identity: FileIdentity,
}

impl Controller for DataDirMonitor {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let (restored, path) = (self.restore().await, self.path.display());
        if matches!(restored, Ok(true)) {
            tracing::warn!(%path, "restored files that had vanished from the data directory");
            self.cluster.events.record(format!("data directory {path}: restored missing files"));
        }
        let fault = restored.err().map(|cause| {
            format!(
                "its data directory {path} cannot be reopened after a restart: {cause}; repair \
                 that, or drain the node before it restarts"
            )
        });
        let mut known = self.fault.lock();
        if let (None, Some(fault)) = (&*known, &fault) {
            tracing::error!("{fault}");
            self.cluster.events.record(format!("node {}: {fault}", self.cluster.me.name));
        }
        *known = fault;
        Next::Idle
    }
}

impl DataDirMonitor {
    /// Returns whether any file had to be written.
    async fn restore(&self) -> io::Result<bool> {
        let (node, path) = (self.clone(), self.path.clone());
        let files = spawn_blocking(move || {
            if FileIdentity::at(&path)? != node.identity {
                return Err(io::Error::other("the path now names another directory"));
            }
            let marker =
                restore_file(&path.join(MARKER), marker_text(node.cluster.me.id).as_bytes())?;
            let files = marker
                | node.added_disks.restore()?
                | node.known_disks.restore()?
                | node.security.restore()?;
            Ok((files, is_full(&path)?))
        });
        let (files, is_full) = files.await.map_err(io::Error::from).flatten()?;
        if is_full {
            return Err(io::Error::other("its file system is full"));
        }
        Ok(files | self.cluster.meta.restore_store().await.map_err(io::Error::other)?)
    }
}

/// An idle node writes no metadata, so no error would show a full file system.
fn is_full(path: &Path) -> io::Result<bool> {
    let fs = rustix::fs::statvfs(path)?;
    // Root may use blocks that do not count as available, and some file systems report no figures.
    // On one that cannot make this test, its figures decide.
    let allocate = || {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let file = rustix::fs::open(path, flags, Mode::empty())?;
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, FULL_BELOW_BYTES)
    };
    Ok(fs.f_blocks > 0
        && fs.f_bavail.saturating_mul(fs.f_frsize) < FULL_BELOW_BYTES
        && allocate().is_err())
}
