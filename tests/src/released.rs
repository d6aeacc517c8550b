//! Waits until the kernel has let go of the files of daemons that were killed.
//!
//! An operation under way keeps its file longer than its process lives, and one worker of the kernel may then close those of all
//! processes in turn. A file that was deleted meanwhile is freed by that worker, which can take a minute where the disk discards.
//! For so long every daemon that is killed so keeps its locks, and cannot start again.

use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// After so long the files are taken to be those of a daemon that lives.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Between looks.
const POLL: Duration = Duration::from_millis(5);

/// Waits when it is dropped: after the daemons, and before their directory goes. It has a data directory, or
/// one with those of `node1`, `node2` and so on.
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

/// All but the directory's own lock, which a daemon that starts does not wait for.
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
    fn it_waits_for_whoever_has_a_file_of_a_disk() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("node1/disk")).unwrap();
        let data = File::create(dir.path().join("node1/disk/data")).unwrap();
        flock(&data, FlockOperation::LockExclusive).unwrap();
        let lets_go = AtomicBool::new(false);
        std::thread::scope(|threads| {
            threads.spawn(|| {
                std::thread::sleep(Duration::from_millis(100));
                lets_go.store(true, Ordering::SeqCst);
                drop(data);
            });
            drop(FileReleaseGuard(dir.path().to_owned()));
            assert!(lets_go.load(Ordering::SeqCst));
        });
    }
}
