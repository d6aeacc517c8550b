//! Freezes a file system so that it is thawed however this process ends.
//!
//! A freeze outlives the process that requested it. A separate shell therefore freezes the file
//! system, and thaws it when its standard input closes, which SIGKILL also causes. Its timeout
//! covers a process that is stopped or hangs. This guard leaves the caller's control group, which a
//! service manager kills as a whole.
//!
//! The guard can be killed too, so each freeze has a record in `/run/holdfast/freeze`, named
//! `MAJOR:MINOR-ID` after the file system. The record is the guard's standard error, and stays
//! locked for as long as the guard or one of its children lives. The guard removes it after the thaw.
//! An unlocked record therefore marks an abandoned freeze, which the caller and every device's helper
//! process look for.

use crate::{Error, program};
use holdfast_io::mountinfo::{self, MountEntry};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::{fs::OpenOptionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};
use uuid::Uuid;

const RECORDS: &str = "/run/holdfast/freeze";
/// The interval between checks for abandoned freezes, which block writers until they are found. A
/// check normally reads only an empty directory.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The guard's shell script. Its arguments are the mount point, the timeout in seconds, and the
/// record. It moves itself to the root of each cgroup hierarchy that systemd may use, and ignores
/// failures, because a container may lack the permission.
const GUARD: &str = r#"
trap '' HUP INT QUIT TERM PIPE TSTP
for root in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/systemd; do
    [ -f "$root/cgroup.procs" ] && echo $$ >"$root/cgroup.procs"
done 2>/dev/null
fsfreeze --freeze "$1" || { [ $? -gt 128 ] || rm -f "$3"; exit 1; }
echo
timeout --foreground --signal KILL "$2" cat >/dev/null
waited=$?
fsfreeze --unfreeze "$1" || exit 1
rm -f "$3"
[ "$waited" = 0 ] || exit 3
"#;
/// The guard's exit code if it thawed the file system before it was told to.
const THAWED_EARLY: i32 = 3;

/// A frozen file system. Dropping it thaws the file system.
#[derive(Debug)]
pub struct Frozen {
    dir: PathBuf,
    guard: Child,
    /// The record, opened separately so that it does not share the lock.
    record: File,
}

impl Frozen {
    /// Flushes the file system on `dir` and blocks its writers for at most `timeout`.
    ///
    /// # Errors
    /// The caller is not root, or the file system is already frozen or does not support freezing.
    pub fn new(dir: &Path, timeout: Duration) -> Result<Self, Error> {
        thaw_abandoned();
        let cannot = || Error::system(format!("freeze {}", dir.display()));
        let (path, locked) = create_record(dir).map_err(cannot())?;
        let record = File::open(&path).map_err(cannot())?;
        let mut command = Command::new("sh");
        // A timeout of 0 would mean none.
        command.args(["-c", GUARD, "sh"]).arg(dir).arg(timeout.as_secs().max(1).to_string());
        command.arg(path).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(locked);
        // Signals to this process's group must not reach the guard.
        let guard = command.process_group(0).spawn().map_err(cannot())?;
        // From here on, only the guard holds the lock.
        drop(command);
        let mut frozen = Self { dir: dir.to_owned(), guard, record };
        let confirmed = || frozen.guard.stdout.take().map(|mut stdout| stdout.read_exact(&mut [0]));
        let name = format!("the freeze of {}", dir.display());
        match crate::overdue::watch(name, Vec::new(), confirmed) {
            Some(Ok(())) => Ok(frozen),
            _ => Err(frozen.failure("freeze")),
        }
    }

    /// Thaws the file system.
    ///
    /// # Errors
    /// The file system was thawed early, or cannot be thawed.
    pub fn thaw(mut self) -> Result<(), Error> {
        // `wait` closes the guard's standard input.
        match self.guard.wait().ok().and_then(|status| status.code()) {
            Some(0) => Ok(()),
            Some(THAWED_EARLY) => Err(Error::Program(format!(
                "the freeze of {} timed out, and the file system was thawed early",
                self.dir.display()
            ))),
            None => Err(Error::Program(format!(
                "the process that kept {} frozen was killed",
                self.dir.display()
            ))),
            Some(_) => Err(self.failure("thaw")),
        }
    }

    fn failure(&mut self, action: &str) -> Error {
        let _ = self.guard.wait();
        let message = io::read_to_string(&self.record).unwrap_or_default();
        Error::Program(format!("cannot {action} {}: {}", self.dir.display(), message.trim()))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // A caller that needs the result uses `thaw`.
        let _ = self.guard.wait();
        // If the guard was killed, wait until its children have exited and released the lock.
        let _ = self.record.lock().and_then(|()| self.record.unlock());
        thaw_abandoned();
    }
}

fn record_prefix(mount: &MountEntry) -> String {
    format!("{}:{}-", mount.numbers.0, mount.numbers.1)
}

/// Creates and locks a freeze record. It gets its final name only once it is locked, so it never
/// looks abandoned.
fn create_record(dir: &Path) -> io::Result<(PathBuf, File)> {
    let mount = mountinfo::on(dir).ok_or_else(|| io::Error::other("it is not a mount point"))?;
    let id = Uuid::new_v4().to_string();
    let [new, path] =
        [id.clone(), record_prefix(&mount) + &id].map(|name| Path::new(RECORDS).join(name));
    fs::create_dir_all(RECORDS)?;
    // Any user who could open the record could also keep it locked.
    let file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    file.lock()?;
    fs::rename(new, &path)?;
    Ok((path, file))
}

/// Thaws the file systems in this mount namespace whose guard was killed.
pub(crate) fn thaw_abandoned() {
    for entry in fs::read_dir(RECORDS).into_iter().flatten().flatten() {
        let Ok(record) = File::open(entry.path()) else { continue };
        // The last holder of the lock may have thawed the file system and removed the record.
        if record.try_lock().is_err() || !entry.path().exists() {
            continue;
        }
        let is_recorded = |mount: &MountEntry| {
            entry.file_name().to_string_lossy().starts_with(&record_prefix(mount))
                && mountinfo::on(&mount.dir).as_ref() == Some(mount)
        };
        let Some(mount) = mountinfo::all().into_iter().flatten().find(is_recorded) else {
            continue;
        };
        // Exit code 1 means that the file system is not frozen.
        match program::run(Command::new("fsfreeze").arg("--unfreeze").arg(&mount.dir), &[0, 1]) {
            Ok(()) => drop(fs::remove_file(entry.path())),
            Err(error) => tracing::debug!(%error, "cannot thaw {} yet", mount.dir.display()),
        }
    }
}

/// Ends abandoned freezes for the rest of this process's life. A thaw writes to the device, so it
/// cannot run on the thread that serves the device.
pub(crate) fn watch() {
    thread::spawn(|| {
        loop {
            thread::sleep(WATCH_INTERVAL);
            thaw_abandoned();
        }
    });
}
