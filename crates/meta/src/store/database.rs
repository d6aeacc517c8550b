//! The open database, and a new one in its place when it has failed.
//!
//! After one failed write or flush redb refuses everything, and rightly: nobody knows what of it is on
//! the device, and a flush that is tried again may say that it is although it is not. But all that was
//! acknowledged is there, as after a cut of power. So the file is opened as after one, what is in it
//! is copied to a new file, that is flushed and takes the place of the old one, and what had failed is done once more, there. Until
//! that succeeds the node's part in the group stands still, as while there is no room.

use super::file::{FreeSpaceGate, StoreFile};
use super::{LOG, SINGLETONS, create, prepare, publish, value};
use holdfast_io::{FileIdentity, crashsafe};
use redb::{Database, DatabaseError, ReadableDatabase as _, ReadableTable as _};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

/// Memory for pages of the file: log and state are small, the snapshot is read once.
pub(super) const CACHE_BYTES: usize = 8 << 20;
/// Between two attempts to go on with a new file.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Clones are the same one.
#[derive(Clone)]
pub(super) struct DatabaseHandle {
    /// Where it is; without that it stays as it is once it has failed.
    path: Option<PathBuf>,
    pub(super) space_gate: FreeSpaceGate,
    state: Arc<RwLock<DatabaseState>>,
    /// Since when, and why, it cannot go on.
    fault: Arc<Mutex<Option<(Instant, String)>>>,
    /// The first failure: what redb says after it does not name the cause.
    failed: Arc<OnceLock<String>>,
}

struct DatabaseState {
    /// `None` once it failed, until there is a new one; and when all is closed.
    db: Option<Database>,
    /// How many there were before it.
    generation: u64,
    /// Identifies the file that `db` has open.
    file: Option<FileIdentity>,
    closed: bool,
}

/// Opens the file as it is, also after a crash.
pub(super) fn open(path: &Path, room: &FreeSpaceGate) -> Result<Database, String> {
    let file = File::options().read(true).write(true).open(path);
    let file = file.map_err(|error| error.to_string())?;
    // Else a new database would be made in it.
    if file.metadata().is_ok_and(|file| file.len() == 0) {
        return Err("the file is empty and is not a metadata store".to_owned());
    }
    let db = StoreFile::new(file, room.clone())
        .and_then(|file| Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file));
    db.map_err(|error| match error {
        DatabaseError::DatabaseAlreadyOpen => "another process has it open".to_owned(),
        error => error.to_string(),
    })
}

impl DatabaseHandle {
    pub(super) fn new(db: Database, path: Option<PathBuf>, room: FreeSpaceGate) -> Self {
        let file = path.as_deref().and_then(|path| FileIdentity::at(path).ok());
        let inside = DatabaseState { db: Some(db), generation: 0, file, closed: false };
        let inside = Arc::new(RwLock::new(inside));
        Self {
            path,
            space_gate: room,
            state: inside,
            fault: Arc::default(),
            failed: Arc::default(),
        }
    }

    /// Does `work`, once more on a new file if the old one fails. What was done twice has been done once.
    pub(super) fn with<T>(
        &self,
        work: impl Fn(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, String> {
        loop {
            let inside = self.state.read().unwrap_or_else(PoisonError::into_inner);
            if inside.closed {
                return Err("closed".to_owned());
            }
            if let Some(db) = &inside.db {
                let error = match work(db) {
                    Ok(done) => return Ok(done),
                    Err(error) => error,
                };
                let cause = self.cause(&error);
                let of_the_device = matches!(error, redb::Error::Io(_) | redb::Error::PreviousIo);
                if !of_the_device || self.path.is_none() || !self.space_gate.may_wait() {
                    return Err(cause);
                }
                self.note(cause);
            }
            let life = inside.generation;
            drop(inside);
            if !self.renew(life) && !self.space_gate.pause(RETRY_DELAY) {
                return Err("closed".to_owned());
            }
        }
    }

    /// Why and since when it cannot go on.
    pub(super) fn fault(&self) -> Option<(Duration, String)> {
        let ails = self.fault.lock().unwrap_or_else(PoisonError::into_inner);
        ails.as_ref().map(|(since, cause)| (since.elapsed(), cause.clone()))
    }

    /// Closes the file when what is under way is done or has failed.
    pub(super) fn close(&self) {
        self.space_gate.allow_waiting(false);
        let mut inside = self.state.write().unwrap_or_else(PoisonError::into_inner);
        (inside.db, inside.closed) = (None, true);
    }

    /// Goes on in a new file that has nothing of what was removed from this one. Where that cannot be written, this one stays.
    pub(super) fn rewrite(&self) -> Result<(), String> {
        let mut inside = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let (Some(path), Some(old)) = (&self.path, &inside.db) else {
            return Err("it is not open".to_owned());
        };
        let dir = path.parent().unwrap_or(path);
        let new = prepare(dir, |new| copy(old, new))?;
        // From here on, a failure is that of the store: the next caller renews it.
        (inside.db, inside.generation) = (None, inside.generation + 1);
        publish(&new, dir, path)?;
        inside.db = Some(open(path, &self.space_gate)?);
        inside.file = FileIdentity::at(path).ok();
        Ok(())
    }

    /// Writes the open database back to its path if the file there was deleted or replaced. Returns
    /// whether it did.
    pub(super) fn restore(&self) -> Result<bool, String> {
        let inside = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let (Some(path), Some(_)) = (&self.path, &inside.db) else { return Ok(false) };
        if FileIdentity::at(path).ok() == inside.file {
            // redb trusts the length of its file, so a truncated one is not read for a copy.
            let is_empty = path.metadata().is_ok_and(|file| file.len() == 0);
            return if is_empty { Err("the file was truncated".to_owned()) } else { Ok(false) };
        }
        drop(inside);
        crashsafe::create_dir(path.parent().unwrap_or(path)).map_err(|error| error.to_string())?;
        self.rewrite().map(|()| true)
    }

    /// Puts a new file in the place of database number `life`. Whether there is one.
    fn renew(&self, life: u64) -> bool {
        let mut inside = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let Some(path) = &self.path else { return false };
        // Or another caller was here before.
        if inside.closed || inside.generation != life {
            return true;
        }
        // Closed before it is opened again: the file is locked.
        inside.db = None;
        match copied(path, &self.space_gate) {
            Ok(db) => {
                (inside.db, inside.generation) = (Some(db), life + 1);
                inside.file = FileIdentity::at(path).ok();
                self.fault.lock().unwrap_or_else(PoisonError::into_inner).take();
                tracing::warn!(path = %path.display(), "the metadata store was rewritten to a new file and has resumed");
                true
            }
            Err(cause) => {
                self.note(cause);
                false
            }
        }
    }

    fn note(&self, cause: String) {
        let mut ails = self.fault.lock().unwrap_or_else(PoisonError::into_inner);
        if ails.is_none() {
            tracing::error!(
                cause,
                "the metadata store has failed; this node cannot take part in metadata changes \
                 until a new file can be written"
            );
        }
        let since = ails.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        *ails = Some((since, cause));
    }

    fn cause(&self, error: &redb::Error) -> String {
        match error {
            redb::Error::PreviousIo => match self.failed.get() {
                Some(first) => format!("rejected because of an earlier failure: {first}"),
                None => error.to_string(),
            },
            error => {
                // Only the first counts.
                let _ = self.failed.set(error.to_string());
                error.to_string()
            }
        }
    }
}

/// A new file with what is in the old one.
fn copied(path: &Path, room: &FreeSpaceGate) -> Result<Database, String> {
    let old = open(path, room)?;
    let dir = path.parent().unwrap_or(path);
    create(dir, path, |new| copy(&old, new))?;
    drop(old);
    open(path, room)
}

fn copy(from: &Database, to: &Database) -> Result<(), redb::Error> {
    let (from, to) = (from.begin_read()?, to.begin_write()?);
    let damaged = |cause: String| redb::Error::Corrupted(cause);
    let (old, mut new) = (from.open_table(LOG)?, to.open_table(LOG)?);
    for entry in old.iter()? {
        let (index, bytes) = entry?;
        value::check(bytes.value()).map_err(damaged)?;
        new.insert(index.value(), bytes.value())?;
    }
    let (old, mut ones) = (from.open_table(SINGLETONS)?, to.open_table(SINGLETONS)?);
    for one in old.iter()? {
        let (key, bytes) = one?;
        value::check(bytes.value()).map_err(damaged)?;
        ones.insert(key.value(), bytes.value())?;
    }
    drop((new, ones));
    to.commit()?;
    Ok(())
}
