//! The open database, and its replacement after an I/O failure.
//!
//! After a failed write or flush, redb refuses all operations. That is correct, because the
//! device's state is unknown and a retried flush may falsely succeed. All acknowledged transactions
//! are intact, however, as after a power cut. The file is therefore reopened with crash recovery
//! and copied to a new file, which is flushed and replaces it. The failed operation is then retried
//! there. Until that succeeds, this node's Raft is blocked, as it is on a full disk.

use super::file::{FreeSpaceGate, StoreFile};
use super::{DatabaseError, LOG, SINGLETONS, create, prepare, publish, value};
use holdfast_io::{FileIdentity, crashsafe};
use parking_lot::{Mutex, RwLock};
use redb::{Database, ReadableDatabase as _, ReadableTable as _};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The page cache size. The log and state are small, and the snapshot is read only once.
pub(super) const CACHE_BYTES: usize = 8 << 20;
/// The delay between attempts to replace a failed file.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A shared handle on the database.
#[derive(Clone)]
pub(super) struct DatabaseHandle {
    /// The file's path. A database without one is not replaced after a failure.
    path: Option<PathBuf>,
    pub(super) space_gate: FreeSpaceGate,
    state: Arc<RwLock<DatabaseState>>,
    /// The start time and cause of the current fault.
    fault: Arc<Mutex<Option<(Instant, String)>>>,
    /// The first error, which is kept because redb's later errors omit the cause.
    failed: Arc<OnceLock<String>>,
}

struct DatabaseState {
    /// This is `None` after closing, and between a failure and the replacement.
    db: Option<Database>,
    /// The number of times that the database has been replaced.
    generation: u64,
    /// Identifies the file that `db` has open.
    file: Option<FileIdentity>,
    closed: bool,
}

/// Opens an existing file, recovering from a crash if necessary.
pub(super) fn open(path: &Path, gate: &FreeSpaceGate) -> Result<Database, DatabaseError> {
    let file = File::options().read(true).write(true).open(path)?;
    // Reject an empty file, in which redb would silently initialise a new database.
    if file.metadata().is_ok_and(|file| file.len() == 0) {
        return Err(DatabaseError::Empty);
    }
    let file = StoreFile::new(file, gate.clone());
    let db = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file);
    db.map_err(|error| match error {
        redb::DatabaseError::DatabaseAlreadyOpen => DatabaseError::Locked,
        error => DatabaseError::Open(error),
    })
}

impl DatabaseHandle {
    pub(super) fn new(db: Database, path: Option<PathBuf>, gate: FreeSpaceGate) -> Self {
        let file = path.as_deref().and_then(|path| FileIdentity::at(path).ok());
        let state = DatabaseState { db: Some(db), generation: 0, file, closed: false };
        let state = Arc::new(RwLock::new(state));
        Self { path, space_gate: gate, state, fault: Arc::default(), failed: Arc::default() }
    }

    /// Runs `work`, and retries it on a new file after an I/O failure. It must therefore be
    /// idempotent.
    pub(super) fn with<T>(
        &self,
        work: impl Fn(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, DatabaseError> {
        loop {
            let state = self.state.read();
            if state.closed {
                return Err(DatabaseError::Closed);
            }
            if let Some(db) = &state.db {
                let error = match work(db) {
                    Ok(done) => return Ok(done),
                    Err(error) => error,
                };
                let is_io_error = matches!(error, redb::Error::Io(_) | redb::Error::PreviousIo);
                let cause = self.cause(error);
                if !is_io_error || self.path.is_none() || !self.space_gate.may_wait() {
                    return Err(cause);
                }
                self.note(cause.to_string());
            }
            let generation = state.generation;
            drop(state);
            if !self.renew(generation) && !self.space_gate.pause(RETRY_DELAY) {
                return Err(DatabaseError::Closed);
            }
        }
    }

    /// The duration and cause of the current fault.
    pub(super) fn fault(&self) -> Option<(Duration, String)> {
        let fault = self.fault.lock();
        fault.as_ref().map(|(since, cause)| (since.elapsed(), cause.clone()))
    }

    /// Closes the file once the operations in progress have completed or failed.
    pub(super) fn close(&self) {
        self.space_gate.allow_waiting(false);
        let mut state = self.state.write();
        (state.db, state.closed) = (None, true);
    }

    /// Switches to a new file, which holds no remnants of deleted data. If that file cannot be
    /// written, the old one stays in use.
    pub(super) fn rewrite(&self) -> Result<(), DatabaseError> {
        let mut state = self.state.write();
        let (Some(path), Some(old)) = (&self.path, &state.db) else {
            return Err(DatabaseError::NotOpen);
        };
        let dir = path.parent().unwrap_or(path);
        let new = prepare(dir, |new| copy(old, new))?;
        // A failure from here on leaves the store failed, and the next caller replaces the file.
        (state.db, state.generation) = (None, state.generation + 1);
        publish(&new, dir, path)?;
        state.db = Some(open(path, &self.space_gate)?);
        state.file = FileIdentity::at(path).ok();
        // A caller that failed on the old file finds it replaced, and will not clear its fault.
        self.fault.lock().take();
        Ok(())
    }

    /// Writes the open database back to its path if the file there was deleted or replaced. Returns
    /// whether it did.
    pub(super) fn restore(&self) -> Result<bool, DatabaseError> {
        let state = self.state.read();
        let (Some(path), Some(_)) = (&self.path, &state.db) else { return Ok(false) };
        if FileIdentity::at(path).ok() == state.file {
            // Report a truncated file instead of copying it, because redb assumes that its file
            // keeps its length.
            let is_empty = path.metadata().is_ok_and(|file| file.len() == 0);
            return if is_empty { Err(DatabaseError::Truncated) } else { Ok(false) };
        }
        drop(state);
        crashsafe::create_dir(path.parent().unwrap_or(path))?;
        self.rewrite().map(|()| true)
    }

    /// Replaces the failed database of `generation` with a copy. Returns `false` if that
    /// fails.
    fn renew(&self, generation: u64) -> bool {
        let mut state = self.state.write();
        let Some(path) = &self.path else { return false };
        // The store is closed, or another caller has already replaced the file.
        if state.closed || state.generation != generation {
            return true;
        }
        // The database must be closed before it is reopened, because it locks the file.
        state.db = None;
        match copied(path, &self.space_gate) {
            Ok(db) => {
                (state.db, state.generation) = (Some(db), generation + 1);
                state.file = FileIdentity::at(path).ok();
                self.fault.lock().take();
                tracing::warn!(path = %path.display(), "the metadata store was rewritten to a new file and has resumed");
                true
            }
            Err(cause) => {
                self.note(cause.to_string());
                false
            }
        }
    }

    fn note(&self, cause: String) {
        let mut fault = self.fault.lock();
        if fault.is_none() {
            tracing::error!(
                cause,
                "the metadata store has failed; this node cannot take part in metadata changes \
                 until a new file can be written"
            );
        }
        let since = fault.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        *fault = Some((since, cause));
    }

    fn cause(&self, error: redb::Error) -> DatabaseError {
        match error {
            redb::Error::PreviousIo => match self.failed.get() {
                Some(first) => DatabaseError::EarlierFailure(first.clone()),
                None => error.into(),
            },
            error => {
                // Only the first error is kept.
                let _ = self.failed.set(error.to_string());
                error.into()
            }
        }
    }
}

/// Replaces the file at `path` with a copy of its contents, and opens the copy.
fn copied(path: &Path, gate: &FreeSpaceGate) -> Result<Database, DatabaseError> {
    let old = open(path, gate)?;
    let dir = path.parent().unwrap_or(path);
    create(dir, path, |new| copy(&old, new))?;
    drop(old);
    open(path, gate)
}

fn copy(from: &Database, to: &Database) -> Result<(), redb::Error> {
    let (from, to) = (from.begin_read()?, to.begin_write()?);
    let damaged = |cause: value::ValueError| redb::Error::Corrupted(cause.to_string());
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
