//! Discards on a block device with the `BLKDISCARD` ioctl.
//!
//! io_uring can discard only since Linux 6.12. Punching a hole is no substitute, because the kernel
//! turns that into a write-zeroes request, which many devices lack (`block/fops.c`). The ioctl
//! blocks, so the io_uring backend passes it to a [`DiscardWorker`].
#![allow(unsafe_code)]

use super::threads::block_signals;
use rustix::{
    event::{EventfdFlags, eventfd},
    io::Errno,
};
use std::{
    io,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    sync::{
        Arc,
        mpsc::{self, Receiver, Sender},
    },
    thread::{Builder, JoinHandle},
};

/// `_IO(0x12, 119)` of linux/fs.h.
const BLKDISCARD: libc::Ioctl = 0x1277;

/// Discards a range of the block device `fd`, which the caller keeps open. Blocks.
pub(super) fn discard(fd: RawFd, offset: u64, len: u64) -> Result<usize, Errno> {
    let range = [offset, len];
    // SAFETY: the call reads two integers from the array, which outlives it.
    match unsafe { libc::ioctl(fd, BLKDISCARD, range.as_ptr()) } {
        0 => Ok(0),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}

/// The discard of the operation `number`.
pub(super) struct DiscardJob {
    pub(super) number: u32,
    pub(super) fd: RawFd,
    pub(super) offset: u64,
    pub(super) len: u64,
}

/// A thread that runs one discard at a time. Each queued job is an operation in flight, so the
/// submitter's limits bound both channels.
pub(super) struct DiscardWorker {
    jobs: Sender<DiscardJob>,
    answers: Receiver<(u32, Result<usize, Errno>)>,
    wake: Arc<OwnedFd>,
    thread: JoinHandle<()>,
    unanswered: usize,
}

impl DiscardWorker {
    pub(super) fn start() -> io::Result<Self> {
        let wake = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let ((jobs, queued), (answered, answers)) = (mpsc::channel(), mpsc::channel());
        let signal = Arc::clone(&wake);
        let thread = Builder::new().name("discard".to_owned()).spawn(move || {
            block_signals();
            for DiscardJob { number, fd, offset, len } in queued {
                if answered.send((number, discard(fd, offset, len))).is_err() {
                    return;
                }
                // The write fails only if the counter is saturated, which leaves it readable.
                let _ = rustix::io::write(&*signal, &1u64.to_ne_bytes());
            }
        })?;
        Ok(Self { jobs, answers, wake, thread, unanswered: 0 })
    }

    /// Queues a discard. Its descriptor must stay open until its answer, or until [`Self::stop`].
    pub(super) fn submit(&mut self, job: DiscardJob) {
        assert!(self.jobs.send(job).is_ok(), "the discard thread has exited");
        self.unanswered += 1;
    }

    /// Returns the descriptor that becomes readable with the next answer, if one is outstanding.
    pub(super) fn awaited_fd(&self) -> Option<RawFd> {
        (self.unanswered > 0).then(|| self.wake.as_raw_fd())
    }

    /// Returns the finished operations with their results.
    pub(super) fn answers(&mut self) -> impl Iterator<Item = (u32, Result<usize, Errno>)> {
        // Clear the eventfd first, so that a later answer signals it again.
        let _ = rustix::io::read(&*self.wake, &mut [0; 8]);
        self.answers.try_iter().inspect(|_| self.unanswered -= 1)
    }

    /// Waits for the running discard, and drops the queued ones.
    pub(super) fn stop(self) {
        drop((self.jobs, self.answers));
        let _ = self.thread.join();
    }
}
