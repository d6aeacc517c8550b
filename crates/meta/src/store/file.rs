//! The database's file. Writes wait for free space while the file system is full, because redb
//! refuses all operations after a failed write, and an operator can free space without a restart.

use parking_lot::{Condvar, Mutex, MutexGuard};
use redb::{BackendError, StorageBackend, backends::FileBackend};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The delay between attempts of a write that found no space.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The interval at which a full file system is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Blocks writes until the file system has free space. Cloned handles share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct FreeSpaceGate {
    shared: Arc<(Mutex<SpaceWaitState>, Condvar)>,
}

#[derive(Debug, Default)]
struct SpaceWaitState {
    /// When the blocked write began to wait.
    since: Option<Instant>,
    /// Whether writes may wait. They may not while the store is being opened or closed.
    allowed: bool,
    /// The number of injected write and flush failures that remain.
    #[cfg(test)]
    faults: u32,
    /// The injected delay of each flush.
    #[cfg(test)]
    flush_delay: Duration,
}

impl FreeSpaceGate {
    /// For how long a write has been waiting.
    pub(crate) fn blocked_for(&self) -> Option<Duration> {
        self.waiting().since.map(|since| since.elapsed())
    }

    /// Sets whether writes wait for free space or fail immediately.
    pub(crate) fn allow_waiting(&self, allowed: bool) {
        self.waiting().allowed = allowed;
        self.shared.1.notify_all();
    }

    /// Whether writes may wait.
    pub(super) fn may_wait(&self) -> bool {
        self.waiting().allowed
    }

    /// Sleeps for `within`. Returns `false` early if waiting is disallowed.
    pub(super) fn pause(&self, within: Duration) -> bool {
        let allowed = |waiting: &mut SpaceWaitState| waiting.allowed;
        let mut waiting = self.waiting();
        self.shared.1.wait_while_for(&mut waiting, allowed, within);
        waiting.allowed
    }

    /// Makes every flush take `delay` longer.
    #[cfg(test)]
    pub(crate) fn delay_flushes(&self, delay: Duration) {
        self.waiting().flush_delay = delay;
    }

    /// Makes the next `count` writes and flushes fail.
    #[cfg(test)]
    pub(crate) fn fail(&self, count: u32) {
        self.waiting().faults = count;
    }

    #[cfg(test)]
    fn fault(&self) -> io::Result<()> {
        let mut waiting = self.waiting();
        match waiting.faults.checked_sub(1) {
            Some(left) => {
                waiting.faults = left;
                Err(io::Error::other("injected"))
            }
            None => Ok(()),
        }
    }

    #[cfg(not(test))]
    fn fault(&self) -> io::Result<()> {
        Ok(())
    }

    fn waiting(&self) -> MutexGuard<'_, SpaceWaitState> {
        self.shared.0.lock()
    }

    /// Retries `write` as long as it fails for lack of space and waiting is allowed. This blocks.
    fn write(
        &self,
        mut write: impl FnMut() -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        let mut logged_at: Option<Instant> = None;
        loop {
            let done = write();
            let is_full = |error: &io::Error| {
                matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
            };
            let mut waiting = self.waiting();
            let error = match done {
                Err(BackendError::Io(error)) if is_full(&error) && waiting.allowed => error,
                done => {
                    if waiting.since.take().is_some() && done.is_ok() {
                        tracing::info!("the metadata store has free space again and has resumed");
                    }
                    return done;
                }
            };
            waiting.since.get_or_insert_with(Instant::now);
            if logged_at.is_none_or(|logged_at| logged_at.elapsed() > LOG_INTERVAL) {
                logged_at = Some(Instant::now());
                tracing::error!(
                    %error,
                    "the metadata store cannot be written; this node cannot take part in metadata \
                     changes until space is freed in the data directory"
                );
            }
            self.shared.1.wait_for(&mut waiting, RETRY_DELAY);
        }
    }
}

/// A redb backend whose writes wait for free space.
#[derive(Debug)]
pub(super) struct StoreFile {
    file: FileBackend,
    space_gate: FreeSpaceGate,
}

impl StoreFile {
    pub(super) fn new(file: File, gate: FreeSpaceGate) -> Self {
        Self { file: FileBackend::new(file), space_gate: gate }
    }
}

impl StorageBackend for StoreFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.space_gate.write(|| self.file.set_len(len))
    }

    /// A flush is never retried, because the state of the data is unknown after a failed one.
    fn sync_data(&self) -> Result<(), BackendError> {
        self.space_gate.fault()?;
        #[cfg(test)]
        {
            let delay = self.space_gate.waiting().flush_delay;
            std::thread::sleep(delay);
        }
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.space_gate.fault()?;
        // A retry rewrites any part that was already written.
        self.space_gate.write(|| self.file.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Result<(), BackendError> {
        Err(io::Error::from(ErrorKind::StorageFull).into())
    }

    fn kind(written: Result<(), BackendError>) -> ErrorKind {
        match written {
            Err(BackendError::Io(error)) => error.kind(),
            other => panic!("{other:?} is no I/O error"),
        }
    }

    #[test]
    fn a_write_is_retried_only_for_lack_of_space() {
        let (gate, mut tries) = (FreeSpaceGate::default(), 0);
        assert_eq!(kind(gate.write(full)), ErrorKind::StorageFull);
        gate.allow_waiting(true);
        let written = gate.write(|| {
            tries += 1;
            if tries < 3 { full() } else { Ok(()) }
        });
        assert!(written.is_ok());
        assert_eq!((tries, gate.blocked_for()), (3, None));
        let read_only = || Err(io::Error::from(ErrorKind::ReadOnlyFilesystem).into());
        assert_eq!(kind(gate.write(read_only)), ErrorKind::ReadOnlyFilesystem);
    }

    #[test]
    fn closing_ends_the_wait_for_free_space() {
        let gate = FreeSpaceGate::default();
        gate.allow_waiting(true);
        let waits = {
            let gate = gate.clone();
            std::thread::spawn(move || gate.write(full))
        };
        while gate.blocked_for().is_none() {
            std::thread::yield_now();
        }
        gate.allow_waiting(false);
        assert_eq!(kind(waits.join().unwrap()), ErrorKind::StorageFull);
        assert_eq!(gate.blocked_for(), None);
    }
}
