//! The database's file. While its file system is full, what is written waits for room: redb refuses
//! everything after one failed write until the process starts anew, and a full disk is something that
//! people mend while all runs on.

use redb::{BackendError, DatabaseError, StorageBackend, backends::FileBackend};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often it is said.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Whether there is room for what is to be written. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FreeSpaceGate {
    shared: Arc<(Mutex<SpaceWaitState>, Condvar)>,
}

#[derive(Debug, Default)]
struct SpaceWaitState {
    /// Since when a write waits.
    since: Option<Instant>,
    /// Whether one may wait: not while the store is opened, nor when it is closed.
    allowed: bool,
    /// Writes and flushes that are to fail.
    #[cfg(test)]
    faults: u32,
}

impl FreeSpaceGate {
    /// For how long a write has been waiting.
    pub(crate) fn blocked_for(&self) -> Option<Duration> {
        self.waiting().since.map(|since| since.elapsed())
    }

    /// Whether writes may wait from now on. Else what does not fit fails.
    pub(crate) fn allow_waiting(&self, allowed: bool) {
        self.waiting().allowed = allowed;
        self.shared.1.notify_all();
    }

    /// Whether writes may wait.
    pub(super) fn may_wait(&self) -> bool {
        self.waiting().allowed
    }

    /// Waits for so long, or until nobody may wait any more; `false` then.
    pub(super) fn pause(&self, within: Duration) -> bool {
        let allowed = |waiting: &mut SpaceWaitState| waiting.allowed;
        let waited = self.shared.1.wait_timeout_while(self.waiting(), within, allowed);
        waited.unwrap_or_else(PoisonError::into_inner).0.allowed
    }

    /// Has so many writes and flushes fail from now on.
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
        self.shared.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does `write` until it does not fail for want of room. Blocks.
    fn write(&self, mut write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        let mut said: Option<Instant> = None;
        loop {
            let done = write();
            let is_full = |error: &io::Error| {
                matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
            };
            let mut waiting = self.waiting();
            let error = match done {
                Err(error) if is_full(&error) && waiting.allowed => error,
                done => {
                    if waiting.since.take().is_some() && done.is_ok() {
                        tracing::info!("the metadata store has free space again and has resumed");
                    }
                    return done;
                }
            };
            waiting.since.get_or_insert_with(Instant::now);
            if said.is_none_or(|said| said.elapsed() > LOG_INTERVAL) {
                said = Some(Instant::now());
                tracing::error!(
                    %error,
                    "the metadata store cannot be written; this node cannot take part in metadata \
                     changes until space is freed in the data directory"
                );
            }
            let waited = self.shared.1.wait_timeout(waiting, RETRY_DELAY);
            drop(waited.unwrap_or_else(PoisonError::into_inner));
        }
    }
}

/// The file.
#[derive(Debug)]
pub(super) struct StoreFile {
    file: FileBackend,
    space_gate: FreeSpaceGate,
}

impl StoreFile {
    pub(super) fn new(file: File, room: FreeSpaceGate) -> Result<Self, DatabaseError> {
        Ok(Self { file: FileBackend::new(file)?, space_gate: room })
    }
}

impl StorageBackend for StoreFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.space_gate.write(|| self.file.set_len(len))
    }

    /// Never tried again: after one that failed nothing is known of what was to be flushed.
    fn sync_data(&self) -> io::Result<()> {
        self.space_gate.fault()?;
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.space_gate.fault()?;
        // A part that was written is written again.
        self.space_gate.write(|| self.file.write(offset, data))
    }

    fn close(&self) -> io::Result<()> {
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

    fn full() -> io::Result<()> {
        Err(io::Error::from(ErrorKind::StorageFull))
    }

    #[test]
    fn a_write_waits_for_room_and_for_nothing_else() {
        let (room, mut tries) = (FreeSpaceGate::default(), 0);
        assert_eq!(room.write(full).unwrap_err().kind(), ErrorKind::StorageFull);
        room.allow_waiting(true);
        let written = room.write(|| {
            tries += 1;
            if tries < 3 { full() } else { Ok(()) }
        });
        assert!(written.is_ok());
        assert_eq!((tries, room.blocked_for()), (3, None));
        let read_only = || Err(io::Error::from(ErrorKind::ReadOnlyFilesystem));
        assert_eq!(room.write(read_only).unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    }

    #[test]
    fn nobody_waits_for_room_at_the_end() {
        let room = FreeSpaceGate::default();
        room.allow_waiting(true);
        let waits = {
            let room = room.clone();
            std::thread::spawn(move || room.write(full))
        };
        while room.blocked_for().is_none() {
            std::thread::yield_now();
        }
        room.allow_waiting(false);
        assert_eq!(waits.join().unwrap().unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(room.blocked_for(), None);
    }
}
