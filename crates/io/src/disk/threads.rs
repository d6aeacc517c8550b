//! The thread-pool backend, for hosts that refuse io_uring, as most containers do. Workers run
//! blocking system calls with the same semantics, and wake the shard through an eventfd.
//!
//! This backend is portable but slower: each operation costs two thread switches, locks on the
//! queues, and a system call for the wake-up.
#![allow(unsafe_code)]

use super::{
    BackingFile, Completion, Disk, FileId, IoQueue, OpenMode,
    active::{ActiveOp, Syscall, SyscallStep},
    discards::discard,
    root::DiskRoot,
    table::InFlightTable,
};
use rustix::{
    event::{EventfdFlags, PollFd, PollFlags, eventfd, poll},
    io::Errno,
};
use std::{
    collections::VecDeque,
    io, mem,
    ops::Range,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::{Builder, JoinHandle},
};

/// The number of workers, which is the disk's maximum queue depth. It allows a few log writes
/// beside enough reads to keep a device busy.
const THREADS: usize = 16;

pub(super) struct ThreadsDisk {
    root: DiskRoot,
    table: InFlightTable,
    shared: Arc<WorkerShared>,
    threads: Vec<JoinHandle<()>>,
    /// This vector is swapped with the shared list, so that both keep their allocations.
    answers: Vec<SyscallResult>,
    /// A scratch queue of the operations that have a system call to make.
    starting: VecDeque<u32>,
    why: String,
}

struct WorkerShared {
    queue: Mutex<JobQueue>,
    work: Condvar,
    answers: Mutex<Vec<SyscallResult>>,
    wake: OwnedFd,
}

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<SyscallJob>,
    stop: bool,
}

/// One step of an operation.
struct SyscallJob {
    number: u32,
    fd: RawFd,
    step: SyscallStep,
    memory: JobMemory,
}

/// The buffers of a step, which a worker thread borrows.
struct JobMemory(Vec<libc::iovec>);

// SAFETY: the disk's table owns these buffers, and does not touch them until the worker's result is
// reaped. The workers are joined before the table is dropped.
unsafe impl Send for JobMemory {}

struct SyscallResult {
    number: u32,
    result: Result<usize, Errno>,
    memory: JobMemory,
}

/// Locks `mutex`, ignoring poisoning. No holder panics, and the data would stay consistent anyway.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ThreadsDisk {
    /// Starts the worker threads. `why` explains to users why this backend was chosen.
    pub(super) fn open(root: DiskRoot, why: String) -> io::Result<Self> {
        let shared = Arc::new(WorkerShared {
            queue: Mutex::default(),
            work: Condvar::new(),
            answers: Mutex::default(),
            wake: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
        });
        let mut disk = Self {
            root,
            table: InFlightTable::default(),
            shared,
            threads: Vec::new(),
            answers: Vec::new(),
            starting: VecDeque::new(),
            why,
        };
        for number in 0..THREADS {
            let shared = Arc::clone(&disk.shared);
            let thread = Builder::new().name(format!("disk-{number}"));
            disk.threads.push(thread.spawn(move || work(&shared))?);
        }
        Ok(disk)
    }

    fn job(&mut self, number: u32) -> SyscallJob {
        let (active, iovecs) = self.table.active(number);
        let step = active.step(&self.root);
        active.gather(step.len, iovecs);
        let memory = JobMemory(mem::take(iovecs));
        SyscallJob { number, fd: self.root.file(step.file).fd().as_raw_fd(), step, memory }
    }

    fn reap(&mut self, done: &mut Vec<Completion>) {
        mem::swap(&mut self.answers, &mut lock(&self.shared.answers));
        let mut answers = mem::take(&mut self.answers);
        for SyscallResult { number, result, memory } in answers.drain(..) {
            let (_, iovecs) = self.table.active(number);
            *iovecs = memory.0;
            self.table.answer(number, result, &mut self.root, &mut self.starting, done);
        }
        self.answers = answers;
        self.start();
    }

    fn start(&mut self) {
        while let Some(number) = self.starting.pop_front() {
            if self.table.slot(number).at_once.is_some() {
                self.shared.answer(SyscallResult {
                    number,
                    result: Ok(0),
                    memory: JobMemory(Vec::new()),
                });
                continue;
            }
            let job = self.job(number);
            lock(&self.shared.queue).jobs.push_back(job);
            self.shared.work.notify_one();
        }
    }
}

impl WorkerShared {
    fn answer(&self, answer: SyscallResult) {
        lock(&self.answers).push(answer);
        // The write fails only if the counter is saturated, and then the eventfd is readable
        // anyway.
        let _ = rustix::io::write(&self.wake, &1u64.to_ne_bytes());
    }
}

fn work(shared: &WorkerShared) {
    block_signals();
    loop {
        let mut queue = lock(&shared.queue);
        let job = loop {
            if let Some(job) = queue.jobs.pop_front() {
                break job;
            }
            if queue.stop {
                return;
            }
            queue = shared.work.wait(queue).unwrap_or_else(PoisonError::into_inner);
        };
        drop(queue);
        let result = call(job.fd, job.step, &job.memory.0);
        shared.answer(SyscallResult { number: job.number, result, memory: job.memory });
    }
}

/// Blocks all signals on this worker, so that none interrupts a flush.
pub(super) fn block_signals() {
    // SAFETY: both calls access only the local signal set, and the old mask's pointer may be null.
    unsafe {
        let mut all: libc::sigset_t = mem::zeroed();
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &all, std::ptr::null_mut());
    }
}

/// Makes the step's system call.
fn call(fd: RawFd, step: SyscallStep, iovecs: &[libc::iovec]) -> Result<usize, Errno> {
    let (list, count) = (iovecs.as_ptr(), iovecs.len() as libc::c_int);
    let (Ok(offset), Ok(len)) = (step.offset.try_into(), step.len.try_into()) else {
        return Err(Errno::FBIG);
    };
    let (offset, len): (libc::off64_t, libc::off64_t) = (offset, len);
    let punch = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    // SAFETY: the disk keeps `fd` open and outlives its workers. The operation owns the buffers in
    // the list, and no other thread touches them until the result is reaped. A read's `BufMut` is
    // unique, and therefore writable.
    let result = unsafe {
        match step.call {
            Syscall::Read => libc::preadv64(fd, list, count, offset),
            Syscall::Write { durable } => {
                let flags = if durable { libc::RWF_DSYNC } else { 0 };
                libc::pwritev64v2(fd, list, count, offset, flags)
            }
            Syscall::Sync => libc::fdatasync(fd) as isize,
            Syscall::Allocate => libc::fallocate64(fd, 0, offset, len) as isize,
            Syscall::PunchHole => libc::fallocate64(fd, punch, offset, len) as isize,
            Syscall::DiscardDevice => return discard(fd, step.offset, step.len),
        }
    };
    usize::try_from(result).map_err(|_| {
        // The calls above set errno whenever they return -1.
        match Errno::from_io_error(&io::Error::last_os_error()) {
            Some(errno) => errno,
            None => Errno::IO,
        }
    })
}

impl Disk for ThreadsDisk {
    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        self.root.open_file(name, mode)
    }

    fn len(&mut self, file: FileId) -> io::Result<u64> {
        self.root.len(file)
    }

    fn flushes(&self, file: FileId) -> bool {
        self.root.flushes(file)
    }

    fn is_device(&self) -> bool {
        self.root.is_device()
    }

    fn available(&mut self) -> io::Result<u64> {
        self.root.available(false)
    }

    fn free_space(&mut self) -> Option<u64> {
        self.root.free_space()
    }

    fn holes(&mut self, file: FileId) -> Option<Vec<Range<u64>>> {
        self.root.holes(file)
    }

    fn backing(&self, file: FileId, needed_bytes: u64) -> Vec<BackingFile> {
        self.root.backing(file, needed_bytes)
    }

    fn warning(&self) -> Option<String> {
        self.root.warning()
    }

    fn submit(&mut self, queue: &mut IoQueue) {
        for (token, op) in queue.drain() {
            let active = ActiveOp::new(token, op, &self.root);
            self.table.begin(active, &self.root, &mut self.starting);
        }
        self.start();
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        // Clear the eventfd before reaping, so that a later result signals it again.
        let mut wakes = [0; 8];
        if rustix::io::read(&self.shared.wake, &mut wakes).is_ok() {
            self.reap(done);
        }
    }

    fn wait(&mut self, done: &mut Vec<Completion>) {
        let before = done.len();
        while done.len() == before && self.table.len() > 0 {
            let mut wake = [PollFd::new(&self.shared.wake, PollFlags::IN)];
            match poll(&mut wake, None) {
                Ok(_) | Err(Errno::INTR) => self.poll(done),
                Err(error) => panic!("polling an eventfd failed: {error}"),
            }
        }
    }

    fn in_flight(&self) -> usize {
        self.table.len()
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.shared.wake.as_fd())
    }

    fn describe(&self) -> String {
        format!("thread pool ({}){}", self.why, self.root.describe())
    }
}

impl Drop for ThreadsDisk {
    fn drop(&mut self) {
        // Drop the queued jobs, and wait for those that are running.
        {
            let mut queue = lock(&self.shared.queue);
            queue.jobs.clear();
            queue.stop = true;
        }
        self.shared.work.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
