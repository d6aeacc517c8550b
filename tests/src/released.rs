//! Waits until the kernel has released the files of killed daemons.
//!
//! An operation in flight keeps its file open after its process has died, and a single kernel
//! worker may close such files for all processes in turn. If a file was deleted in the meantime,
//! that worker frees its blocks, which can take a minute on a disk that discards. Until then, every
//! other killed daemon keeps its file locks and cannot restart.

use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// After this time, the files are assumed to belong to a running daemon.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(5);

/// Waits for the files when it is dropped, which must happen after the daemons are killed and
/// before their directory is removed. The path is a data directory, or the parent of `node1`,
/// `node2` and so on.
#[derive(Debug)]
pub(crate) struct FileReleaseGuard(pub(crate) PathBuf);

impl Drop for FileReleaseGuard {
    fn drop(&mut self) {
        let deadline = Instant::now() + WAIT_MAX;
        let nodes = (1..).map(|nth| self.0.join(format!("node{nth}")));
        let dirs = nodes.take_while(|dir| dir.exists()).chain([self.0.clone()]);
        for file in dirs.flat_map(|dir| disk_files(&dir.join("disk"))) {
            while flock(&file, FlockOperation::NonBlockingLockShared).is_err()
                && Instant::now() < deadline
            {
                std::thread::sleep(POLL);
            }
        }
    }
}

/// Opens a disk's files, except for the directory lock, for which a starting daemon does not wait.
fn disk_files(disk: &Path) -> impl Iterator<Item = File> + use<> {
    let entries = fs::read_dir(disk).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    files
        .filter(|entry| entry.file_name() != "lock")
        .filter_map(|entry| File::open(entry.path()).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn the_guard_waits_until_disk_files_are_released() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("node1/disk")).unwrap();
        let data = File::create(dir.path().join("node1/disk/data")).unwrap();
        flock(&data, FlockOperation::LockExclusive).unwrap();
        let is_released = AtomicBool::new(false);
        std::thread::scope(|threads| {
            threads.spawn(|| {
                std::thread::sleep(Duration::from_millis(100));
                is_released.store(true, Ordering::SeqCst);
                drop(data);
            });
            drop(FileReleaseGuard(dir.path().to_owned()));
            assert!(is_released.load(Ordering::SeqCst));
        });
    }
}
