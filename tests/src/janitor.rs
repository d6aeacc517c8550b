//! Removes the processes, mounts and network namespaces of a run that was interrupted.
//!
//! A process cannot clean up after SIGKILL. So a run starts a second process, the janitor, which
//! reads a pipe from the run. If the pipe closes before the run has written to it, the run has died.

use crate::device::{Thaw, remove_share};
use crate::{Error, Result, command, netns, operate, processes, small_disk};
use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

/// The wait for killed processes to exit.
const EXIT_MAX: Duration = Duration::from_secs(60);

/// A run's janitor, which is dismissed when this is dropped.
#[derive(Debug)]
pub struct Janitor(Child);

impl Janitor {
    /// Starts this program again with `--janitor PID DIR`, for which it must call [`watch`].
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(dir: &Path) -> Result<Janitor> {
        let program = std::env::current_exe().map_err(Error::io("find this executable"))?;
        let mut command = command!(program, "--janitor", std::process::id().to_string(), dir);
        // Its own process group keeps the janitor from receiving the signals for the run.
        let child = command.process_group(0).stdin(Stdio::piped()).spawn();
        child.map(Janitor).map_err(Error::io("start the janitor"))
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        // Both calls fail only if the janitor has already exited.
        let _ = self.0.stdin.take().map(|mut pipe| pipe.write_all(b"done"));
        let _ = self.0.wait();
    }
}

/// Waits until the run with the process id `run` has ended, and cleans up if it was interrupted.
/// Its files in `dir` stay.
///
/// # Errors
/// A process does not exit, or a file system cannot be unmounted.
pub fn watch(run: u32, dir: &Path) -> Result<()> {
    if std::io::stdin().read_exact(&mut [0]).is_ok() {
        return Ok(());
    }
    // A process that writes to a frozen file system cannot exit.
    mounts_below(dir)?.iter().for_each(|mount| drop(Thaw(mount)));
    let mut ours = processes::about(dir)?;
    // This spares other programs that have one of the run's files open, such as a pager.
    ours.retain(|id| processes::arguments(*id).iter().any(|arg| arg == "--data-dir"));
    // A kill fails only if the process has already exited.
    ours.iter().for_each(|id| drop(processes::kill(*id)));
    netns::delete_all_of(run);
    processes::wait_gone(&ours, EXIT_MAX)?;
    let volume = operate::file_system_volume(run);
    if Path::new("/dev/holdfast").join(&volume).is_symlink() {
        remove_share(&volume);
    }
    mounts_below(dir)?.iter().rev().try_for_each(|mount| small_disk::unmount(mount))?;
    Err(Error::Tool(format!("the run was interrupted; its files are in {}", dir.display())))
}

/// The mount points below `dir`, in the order in which they were mounted.
///
/// # Errors
/// The mount table cannot be read.
pub fn mounts_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let table = std::fs::read_to_string("/proc/self/mounts").map_err(Error::io("list mounts"))?;
    let mounts = table.lines().filter_map(|line| line.split(' ').nth(1));
    let mounts = mounts.map(|path| PathBuf::from(path.replace("\\040", " ")));
    Ok(mounts.filter(|path| path.starts_with(dir)).collect())
}
