//! Finds the daemon's processes through `/proc`.

use crate::{Error, Result};
use holdfast_testkit::Wait;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::time::Duration;

const POLL_MS: u64 = 10;

/// A process that was found in `/proc`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The process id.
    pub id: u32,
    /// The process's command line, one argument per entry.
    pub args: Vec<String>,
}

/// The children of the main thread of process `parent`.
///
/// # Errors
/// The parent process does not exist.
pub fn children(parent: u32) -> Result<Vec<Process>> {
    let path = format!("/proc/{parent}/task/{parent}/children");
    let ids = fs::read_to_string(&path).map_err(Error::io(path))?;
    let ids = ids.split_whitespace().filter_map(|id| id.parse().ok());
    Ok(ids.map(|id| Process { id, args: arguments(id) }).collect())
}

/// A process's command line. One that has exited has no arguments.
#[must_use]
pub fn arguments(id: u32) -> Vec<String> {
    let args = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
    args.split(|&byte| byte == 0).map(|arg| String::from_utf8_lossy(arg).into()).collect()
}

/// The child of `parent` that has `word` among its arguments, waiting until there is one.
///
/// # Errors
/// No such child appears in time.
pub fn child(parent: u32, word: &str, within: Duration) -> Result<u32> {
    Wait::new(within, POLL_MS).retry(|| {
        let children = children(parent)?;
        let found = children.iter().find(|child| child.args.iter().any(|arg| arg == word));
        let missing = || Error::Server(format!("no child {word:?} among {children:?}"));
        found.map(|child| child.id).ok_or_else(missing)
    })
}

/// Processes, other than this one, with an argument that begins with the path `dir`.
///
/// # Errors
/// `/proc` cannot be read.
pub fn about(dir: &Path) -> Result<Vec<u32>> {
    let all = fs::read_dir("/proc").map_err(Error::io("/proc"))?;
    let ids = all.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_below = |arg: &String| arg.starts_with(&*dir.to_string_lossy());
    let is_about = |id: &u32| *id != std::process::id() && arguments(*id).iter().any(is_below);
    Ok(ids.filter(is_about).collect())
}

/// Kills a process that is not our own child.
///
/// # Errors
/// The process does not exist.
pub fn kill(id: u32) -> Result<()> {
    let pid = Pid::from_raw(id.cast_signed())
        .ok_or_else(|| Error::Server("invalid process id 0".to_owned()))?;
    kill_process(pid, Signal::KILL).map_err(|error| Error::io("kill a process")(error.into()))
}

/// Returns whether a process is running. A zombie is not.
#[must_use]
pub fn runs(id: u32) -> bool {
    let Ok(stat) = fs::read_to_string(Path::new("/proc").join(id.to_string()).join("stat")) else {
        return false;
    };
    // Field 3 of proc_pid_stat(5); the second may contain anything but ends in ')'.
    let state = stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().next());
    !matches!(state, None | Some("Z" | "X"))
}

/// Waits until none of the processes runs.
///
/// # Errors
/// The wait times out. The error lists the remaining processes.
pub fn wait_gone(ids: &[u32], within: Duration) -> Result<()> {
    Wait::new(within, POLL_MS).retry(|| {
        let left: Vec<u32> = ids.iter().copied().filter(|&id| runs(id)).collect();
        left.is_empty()
            .then_some(())
            .ok_or_else(|| Error::Server(format!("still running: {left:?}")))
    })
}
