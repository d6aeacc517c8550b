//! Gives the blocking operations of a disk's recovery a deadline (ADR 0108).

use holdfast_io::{
    BackingFile, Completion, Disk, DiskError, DiskErrorKind, FileId, IoQueue, OpenMode, Token,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::{
    io,
    ops::Range,
    os::fd::BorrowedFd,
    time::{Duration, Instant},
};

/// The longest time without any completion. The kernel retries a lost command after 30 s.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(40);
/// The longest sleep. No sleep counts for more, so that a stopped process does not blame its disk.
const TICK: Duration = Duration::from_millis(20);

/// Runs `work`, unless the disk completes nothing for `limit`. All operations then fail without
/// reaching the disk, so `work` cannot repair what it takes for damage.
///
/// After an error, the disk has operations in flight, and dropping it would block.
pub(super) fn unless_hung<T>(
    disk: &mut dyn Disk,
    limit: Duration,
    work: impl FnOnce(&mut dyn Disk) -> T,
) -> io::Result<T> {
    let mut timed = TimedDisk { disk, limit, pending: Vec::new(), is_hung: false };
    let result = work(&mut timed);
    timed.check().map(|()| result)
}

struct TimedDisk<'a> {
    disk: &'a mut dyn Disk,
    limit: Duration,
    pending: Vec<Token>,
    is_hung: bool,
}

impl TimedDisk<'_> {
    fn check(&self) -> io::Result<()> {
        if !self.is_hung {
            return Ok(());
        }
        let message = format!(
            "it completed no request for {:?} while it was opened; repair the device, and restart the node",
            self.limit
        );
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    }

    fn sleep(&self) {
        if let Some(wake) = self.disk.wake_fd().filter(|_| !self.disk.wants_poll()) {
            let tick = Timespec { tv_sec: 0, tv_nsec: TICK.subsec_nanos().into() };
            // An interruption only shortens the sleep.
            let _ = poll(&mut [PollFd::new(&wake, PollFlags::IN)], Some(&tick));
        }
    }
}

impl Disk for TimedDisk<'_> {
    fn submit(&mut self, queue: &mut IoQueue) {
        let mut passed = IoQueue::new();
        for (token, op) in queue.drain() {
            self.pending.push(token);
            passed.push(token, op);
        }
        if !self.is_hung {
            self.disk.submit(&mut passed);
        }
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        if let Err(error) = self.check() {
            let (kind, message) = (DiskErrorKind::Io, error.to_string());
            let error =
                DiskError { op: "check", file: String::new(), offset: 0, len: 0, kind, message };
            let fail = |token| Completion { token, result: Err(error.clone()), unwritten: None };
            return done.extend(self.pending.drain(..).map(fail));
        }
        let before = done.len();
        self.disk.poll(done);
        for completion in &done[before..] {
            if let Some(at) = self.pending.iter().position(|token| *token == completion.token) {
                self.pending.swap_remove(at);
            }
        }
    }

    fn wait(&mut self, done: &mut Vec<Completion>) {
        let (before, mut silence) = (done.len(), Duration::ZERO);
        loop {
            let began = Instant::now();
            self.poll(done);
            if done.len() > before || self.pending.is_empty() {
                return;
            }
            self.sleep();
            silence += began.elapsed().min(TICK);
            self.is_hung = silence >= self.limit;
        }
    }

    fn in_flight(&self) -> usize {
        self.pending.len()
    }

    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        self.check()?;
        self.disk.open(name, mode)
    }

    fn len(&mut self, file: FileId) -> io::Result<u64> {
        self.check()?;
        self.disk.len(file)
    }

    fn available(&mut self) -> io::Result<u64> {
        self.check()?;
        self.disk.available()
    }

    fn free_space(&mut self) -> Option<u64> {
        self.check().ok()?;
        self.disk.free_space()
    }

    fn holes(&mut self, file: FileId) -> Option<Vec<Range<u64>>> {
        self.check().ok()?;
        self.disk.holes(file)
    }

    fn flushes(&self, file: FileId) -> bool {
        !self.is_hung && self.disk.flushes(file)
    }

    fn is_device(&self) -> bool {
        self.disk.is_device()
    }

    fn is_thin(&self) -> bool {
        self.disk.is_thin()
    }

    fn backing(&self, file: FileId, needed_bytes: u64) -> Vec<BackingFile> {
        self.disk.backing(file, needed_bytes)
    }

    fn warning(&self) -> Option<String> {
        self.disk.warning()
    }

    fn wants_poll(&self) -> bool {
        self.disk.wants_poll()
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.disk.wake_fd()
    }

    fn describe(&self) -> String {
        self.disk.describe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_io::{BackendChoice, FaultConfig, FaultDisk, Op, open_disk};

    #[test]
    fn a_disk_that_hangs_in_its_recovery_gets_no_further_operation() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open_disk(dir.path(), BackendChoice::Threads, &[]).unwrap();
        let file = disk.open("a", OpenMode::CreateNew).unwrap();
        unless_hung(&mut *disk, SILENCE_MAX, |it| it.run(Op::Sync { file }).unwrap()).unwrap();

        let faults = FaultConfig::parse("slow-sync=1/1,hold=100000000").unwrap();
        let mut disk = FaultDisk::new(disk, faults).unwrap();
        let file = disk.open("b", OpenMode::CreateNew).unwrap();
        let hung = unless_hung(&mut disk, TICK * 3, |it| {
            for _ in 0..2 {
                assert!(it.run(Op::Sync { file }).is_err());
            }
        });
        assert_eq!(hung.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(disk.in_flight(), 1);
    }
}
