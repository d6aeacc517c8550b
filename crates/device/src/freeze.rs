//! Freezes a file system so that it is thawed however this process ends.
//!
//! A freeze outlives the process that requested it. A separate shell therefore freezes the file
//! system, and thaws it when its standard input closes, which SIGKILL also causes. Its timeout
//! covers a process that is stopped or hangs.

use crate::Error;
use std::{
    io::{self, Read as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

/// The arguments are the mount point and the timeout in seconds.
const GUARD: &str = r#"
trap '' HUP INT QUIT TERM PIPE TSTP
fsfreeze --freeze "$1" || exit 1
echo
timeout --foreground --signal KILL "$2" cat >/dev/null
waited=$?
fsfreeze --unfreeze "$1" || exit 1
[ "$waited" = 0 ] || exit 3
"#;
/// The guard's exit code if it thawed the file system before it was told to.
const THAWED_EARLY: i32 = 3;

/// A frozen file system. Dropping it thaws the file system.
#[derive(Debug)]
pub struct Frozen {
    dir: PathBuf,
    guard: Child,
}

impl Frozen {
    /// Flushes the file system on `dir` and blocks its writers for at most `timeout`.
    ///
    /// # Errors
    /// The caller is not root, or the file system is already frozen or does not support freezing.
    pub fn new(dir: &Path, timeout: Duration) -> Result<Self, Error> {
        let mut command = Command::new("sh");
        // A timeout of 0 would mean none.
        command.args(["-c", GUARD, "sh"]).arg(dir).arg(timeout.as_secs().max(1).to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Signals to this process's group must not reach the guard.
        let guard = command.process_group(0).spawn();
        let guard = guard.map_err(Error::system(format!("freeze {}", dir.display())))?;
        let mut frozen = Self { dir: dir.to_owned(), guard };
        match frozen.guard.stdout.take().map(|mut stdout| stdout.read_exact(&mut [0])) {
            Some(Ok(())) => Ok(frozen),
            _ => Err(frozen.failure("freeze")),
        }
    }

    /// Thaws the file system.
    ///
    /// # Errors
    /// It did not stay frozen until now, or cannot be thawed.
    pub fn thaw(mut self) -> Result<(), Error> {
        // `wait` closes the guard's standard input.
        match self.guard.wait().ok().and_then(|status| status.code()) {
            Some(0) => Ok(()),
            Some(THAWED_EARLY) => Err(Error::Program(format!(
                "the freeze of {} timed out, and the file system was thawed early",
                self.dir.display()
            ))),
            _ => Err(self.failure("thaw")),
        }
    }

    fn failure(&mut self, action: &str) -> Error {
        drop(self.guard.stdin.take());
        let message = self.guard.stderr.take().and_then(|stderr| io::read_to_string(stderr).ok());
        let message = message.unwrap_or_default();
        Error::Program(format!("cannot {action} {}: {}", self.dir.display(), message.trim()))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // A caller that needs the result uses `thaw`.
        let _ = self.guard.wait();
    }
}
