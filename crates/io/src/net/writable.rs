//! Waits for free space in a socket's send buffer.
//!
//! A Unix socket reports that it is writable each time its peer reads, so a permanent registration
//! would wake the writer needlessly once for every message. The registration therefore begins when
//! the socket is full, and ends when it has not been full for a while.

use crate::watch::watch;
use std::{
    io,
    os::fd::{BorrowedFd, OwnedFd},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll},
};
use tokio::io::{Interest, unix::AsyncFd};

/// The registration ends after this many writes without a wait. Renewing it takes four system
/// calls, which a socket that is often full should not repeat.
const WRITES_WITHOUT_WAIT: u32 = 32;

/// The registration of one socket, which has one writer at a time.
#[derive(Debug, Default)]
pub(super) struct WritableWatch {
    /// A duplicate of the socket, because the original is registered for reading.
    registration: Mutex<Option<AsyncFd<OwnedFd>>>,
    /// The writes until the registration ends, or 0 without one.
    writes_left: AtomicU32,
}

impl WritableWatch {
    /// Calls `poll` with the registration. A new registration also fires if the socket is already
    /// writable.
    pub(super) fn poll<T>(
        &self,
        socket: BorrowedFd<'_>,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&AsyncFd<OwnedFd>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.writes_left.store(WRITES_WITHOUT_WAIT, Relaxed);
        match &mut *self.lock() {
            Some(registration) => poll(registration, cx),
            none => poll(none.insert(watch(socket.try_clone_to_owned()?, Interest::WRITABLE)?), cx),
        }
    }

    /// Must be called before each write. A writer that then finds the socket full polls again.
    #[inline]
    pub(super) fn note_write(&self) {
        let Some(left) = self.writes_left.load(Relaxed).checked_sub(1) else { return };
        self.writes_left.store(left, Relaxed);
        if left == 0 {
            *self.lock() = None;
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<AsyncFd<OwnedFd>>> {
        self.registration.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
