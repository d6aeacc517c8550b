//! The io_uring backend: one ring, and the pools' arenas registered as fixed
//! buffers where the kernel grants the locked memory. Files are not registered: the
//! ring of a killed process would keep them, and their locks (ADR 0038).
//!
//! One system call submits a batch ([`Disk::submit`]), and reading completions needs none. The
//! ring's descriptor is readable while completions are pending.
//!
//! **Durable writes** carry RWF_DSYNC where the file system honours it (see `filesystem`). The
//! alternative, a write followed by an fdatasync, takes two requests, of which the second always
//! runs on a kernel worker thread. `examples/durable_write.rs` measures both; on ext4 over virtio
//! with a volatile write cache (Linux 6.18), 4 KiB overwrites with RWF_DSYNC have a median latency
//! of 127 µs instead of 132 µs at queue depth 1, and reach 18,800 IOPS instead of 15,000 at queue
//! depth 4.
//!
//! **Memory in flight.** The kernel reads and writes a buffer until the
//! operation's completion has been seen. Until then the buffer is owned by the
//! [`InFlightTable`]; dropping the disk waits for all of them first.
#![allow(unsafe_code)]

use super::{
    BackingFile, Completion, Disk, FileId, IoQueue, OpenMode,
    active::{ActiveOp, Syscall, SyscallStep},
    discards::{DiscardJob, DiscardWorker},
    root::DiskRoot,
    table::InFlightTable,
};
use crate::buf::BufPool;
use io_uring::{IoUring, Probe, cqueue, opcode, squeue, types};
use rustix::io::Errno;
use std::{
    collections::VecDeque,
    io,
    ops::Range,
    os::fd::{AsRawFd, BorrowedFd, RawFd},
    thread::sleep,
    time::Duration,
};

/// Entries of the submission ring: operations that one system call starts. A
/// larger batch takes several calls.
const SUBMISSIONS: u32 = 256;
/// The size of the completion ring, which also limits the operations in the kernel. Further ones
/// wait in the backlog, so the ring cannot overflow.
const COMPLETIONS: u32 = 1024;

/// The kernel registers at most 1 GiB as one buffer.
const FIXED_BYTES_MAX: usize = 1 << 30;

/// The delay before a submission is retried after the kernel ran out of memory.
const NO_MEMORY_WAIT: Duration = Duration::from_millis(1);

/// `_IO(0x12, 0)` of linux/blkdev.h: discard as an io_uring command, Linux 6.12.
const BLOCK_URING_CMD_DISCARD: u32 = 0x1200;

/// The `user_data` of the entry that waits for the [`DiscardWorker`]. No operation has this number.
const DISCARDS_ANSWERED: u64 = u64::MAX;

pub(super) struct UringDisk {
    ring: IoUring,
    root: DiskRoot,
    table: InFlightTable,
    /// Operations that wait for room in the ring, or for their next step.
    backlog: VecDeque<u32>,
    /// The number of submitted entries whose completions have not been reaped.
    in_kernel: u32,
    fixed: Vec<FixedRegion>,
    /// Whether the kernel has vectored writes from fixed buffers (6.15).
    vectored_fixed: bool,
    /// Keeps the registered arenas mapped.
    _pools: Vec<BufPool>,
    /// The reason, if buffers are not registered.
    unregistered: Option<String>,
    /// Started by the first discard of a device that the ring refuses.
    discards: Option<DiscardWorker>,
    /// Whether the ring has the entry [`DISCARDS_ANSWERED`].
    awaits_discards: bool,
}

/// A part of an arena that is registered under `index`.
struct FixedRegion {
    start: usize,
    end: usize,
    index: u16,
}

/// The reason why io_uring is unavailable.
#[derive(Debug, thiserror::Error)]
pub(super) enum RingError {
    #[error("io_uring is refused: {0}")]
    Refused(#[source] io::Error),
    #[error("the kernel's io_uring lacks {0}")]
    Lacks(&'static str),
}

/// Why buffers are not registered with the ring.
#[derive(Debug, thiserror::Error)]
enum RegisterError {
    #[error("no arena was given")]
    NoArena,
    #[error("locking {0} bytes of buffers failed: {1}; raise RLIMIT_MEMLOCK or grant CAP_IPC_LOCK")]
    Lock(usize, std::io::Error),
}

impl UringDisk {
    /// Creates the ring and registers the arenas of `pools`, if given. On failure, it returns
    /// `root` so that the caller can fall back to another backend.
    pub(super) fn open(
        root: DiskRoot,
        pools: Option<&[BufPool]>,
    ) -> Result<Self, (DiskRoot, RingError)> {
        let (ring, vectored_fixed) = match set_up() {
            Ok(ring) => ring,
            Err(error) => return Err((root, error)),
        };
        let mut disk = Self {
            ring,
            root,
            table: InFlightTable::default(),
            backlog: VecDeque::new(),
            in_kernel: 0,
            fixed: Vec::new(),
            vectored_fixed,
            _pools: pools.unwrap_or_default().to_vec(),
            unregistered: None,
            discards: None,
            awaits_discards: false,
        };
        disk.unregistered = match pools {
            Some(pools) => disk.register(pools).err().map(|error| error.to_string()),
            None => Some("asked for".to_owned()),
        };
        Ok(disk)
    }

    /// Whether arenas are registered.
    pub(super) fn is_registered(&self) -> bool {
        !self.fixed.is_empty()
    }

    fn register(&mut self, pools: &[BufPool]) -> Result<(), RegisterError> {
        let mut iovecs = Vec::new();
        let mut fixed = Vec::new();
        for pool in pools {
            let (base, bytes) = pool.arena_region();
            for at in (0..bytes).step_by(FIXED_BYTES_MAX) {
                let len = (bytes - at).min(FIXED_BYTES_MAX);
                let start = base as usize + at;
                fixed.push(FixedRegion { start, end: start + len, index: iovecs.len() as u16 });
                let iov_base = base.wrapping_add(at).cast();
                iovecs.push(libc::iovec { iov_base, iov_len: len });
            }
        }
        if iovecs.is_empty() {
            return Err(RegisterError::NoArena);
        }
        // SAFETY: every region stays mapped as long as `_pools`, which outlives
        // the ring's use of it: `drop` unregisters.
        let registered = unsafe { self.ring.submitter().register_buffers(&iovecs) };
        match registered {
            Ok(()) => {
                self.fixed = fixed;
                Ok(())
            }
            Err(error) => {
                let bytes: usize = iovecs.iter().map(|iovec| iovec.iov_len).sum();
                Err(RegisterError::Lock(bytes, error))
            }
        }
    }

    /// The registered buffer that holds all of `iovecs`.
    fn fixed_index(fixed: &[FixedRegion], iovecs: &[libc::iovec]) -> Option<u16> {
        let inside = |region: &&FixedRegion| {
            iovecs.iter().all(|iovec| {
                let start = iovec.iov_base as usize;
                region.start <= start && start + iovec.iov_len <= region.end
            })
        };
        fixed.iter().find(inside).map(|region| region.index)
    }

    /// The submission entry of the operation's next step.
    fn entry(&mut self, number: u32) -> squeue::Entry {
        let slot = self.table.slot(number);
        if slot.at_once.is_some() {
            // Submit a no-op, so that the completion makes the ring's descriptor readable.
            return opcode::Nop::new().build();
        }
        let (active, iovecs) = self.table.active(number);
        let SyscallStep { call, file, offset, len } = active.step(&self.root);
        // The descriptor stays open as long as `root`, which outlives every operation.
        let fd = types::Fd(self.root.file(file).fd().as_raw_fd());
        match call {
            Syscall::Read => {
                active.gather(len, iovecs);
                let iovec = iovecs[0];
                match Self::fixed_index(&self.fixed, iovecs) {
                    Some(index) => {
                        let base = iovec.iov_base.cast();
                        let read = opcode::ReadFixed::new(fd, base, iovec.iov_len as u32, index);
                        read.offset(offset).build()
                    }
                    None => {
                        let base = iovec.iov_base.cast();
                        let read = opcode::Read::new(fd, base, iovec.iov_len as u32);
                        read.offset(offset).build()
                    }
                }
            }
            Syscall::Write { durable } => {
                active.gather(len, iovecs);
                let flags = if durable { libc::RWF_DSYNC } else { 0 };
                let iovec = iovecs[0];
                let (list, count) = (iovecs.as_ptr(), iovecs.len() as u32);
                match (Self::fixed_index(&self.fixed, iovecs), count) {
                    (Some(index), 1) => {
                        let base = iovec.iov_base.cast_const().cast();
                        let write = opcode::WriteFixed::new(fd, base, iovec.iov_len as u32, index);
                        write.offset(offset).rw_flags(flags).build()
                    }
                    (Some(index), _) if self.vectored_fixed => {
                        let write = opcode::WritevFixed::new(fd, list, count, index);
                        write.offset(offset).rw_flags(flags).build()
                    }
                    _ => {
                        let write = opcode::Writev::new(fd, list, count);
                        write.offset(offset).rw_flags(flags).build()
                    }
                }
            }
            Syscall::Sync => opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build(),
            Syscall::Allocate => opcode::Fallocate::new(fd, len).offset(offset).build(),
            Syscall::PunchHole => {
                let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
                opcode::Fallocate::new(fd, len).offset(offset).mode(mode).build()
            }
            Syscall::DiscardDevice => {
                let mut cmd = [0; 16];
                cmd[..8].copy_from_slice(&len.to_ne_bytes());
                let discard = opcode::UringCmd16::new(fd, BLOCK_URING_CMD_DISCARD);
                discard.addr(Some(offset)).cmd(cmd).build()
            }
        }
    }

    /// Submits operations from the backlog, up to the limit on operations in the kernel.
    fn start(&mut self) {
        while (!self.backlog.is_empty() || self.unwatched_discards().is_some())
            && self.in_kernel < COMPLETIONS
        {
            self.fill();
            if !self.ring.submission().is_empty() {
                self.enter(0);
            }
        }
    }

    /// Returns the worker's descriptor if the ring has to wait for it, and does not yet.
    fn unwatched_discards(&self) -> Option<RawFd> {
        self.discards.as_ref().filter(|_| !self.awaits_discards)?.awaited_fd()
    }

    /// Makes the worker's next answer complete an entry, so that the ring's descriptor announces it.
    fn watch_discards(&mut self) {
        let Some(fd) = self.unwatched_discards() else { return };
        let readable = opcode::PollAdd::new(types::Fd(fd), libc::POLLIN as u32);
        let entry = readable.build().user_data(DISCARDS_ANSWERED);
        // SAFETY: a poll names no memory.
        if self.in_kernel < COMPLETIONS && unsafe { self.ring.submission().push(&entry) }.is_ok() {
            self.awaits_discards = true;
            self.in_kernel += 1;
        }
    }

    fn fill(&mut self) {
        self.watch_discards();
        while self.in_kernel < COMPLETIONS {
            let Some(&number) = self.backlog.front() else { return };
            let entry = self.entry(number).user_data(u64::from(number));
            // SAFETY: the memory that the entry names belongs to the buffers and
            // the list of the operation's slot in `table`, which gives neither up
            // before the completion was seen; `drop` waits for it.
            if unsafe { self.ring.submission().push(&entry) }.is_err() {
                return;
            }
            self.backlog.pop_front();
            self.in_kernel += 1;
        }
    }

    /// Submits all queued entries to the kernel. With `want` > 0, it also waits for completions or
    /// a signal.
    fn enter(&mut self, want: usize) {
        loop {
            match self.ring.submit_and_wait(want) {
                Ok(_) => {}
                Err(error) => match Errno::from_io_error(&error) {
                    Some(Errno::INTR) => {}
                    Some(Errno::AGAIN | Errno::BUSY | Errno::NOMEM) => sleep(NO_MEMORY_WAIT),
                    _ => panic!("io_uring_enter failed on a previously working ring: {error}"),
                },
            }
            if self.ring.submission().is_empty() {
                return;
            }
        }
    }

    /// Reaps the ring's completions without a system call.
    fn reap(&mut self, done: &mut Vec<Completion>) {
        for entry in self.ring.completion() {
            self.in_kernel -= 1;
            if entry.user_data() == DISCARDS_ANSWERED {
                self.awaits_discards = false;
                for (number, answer) in self.discards.iter_mut().flat_map(DiscardWorker::answers) {
                    self.table.answer(number, answer, &mut self.root, &mut self.backlog, done);
                }
                continue;
            }
            let (number, answer) = (entry.user_data() as u32, answer(&entry));
            // Linux 5.19 to 6.11 answers a discard with `EOPNOTSUPP`, and an older one with `EINVAL`.
            if matches!(answer, Err(Errno::OPNOTSUPP | Errno::INVAL))
                && let Some(job) = discard_job(number, &mut self.table, &self.root)
            {
                // Without a thread, the refusal stands, and the next discard tries again.
                self.discards = self.discards.take().or_else(|| DiscardWorker::start().ok());
                if let Some(worker) = &mut self.discards {
                    worker.submit(job);
                    continue;
                }
            }
            self.table.answer(number, answer, &mut self.root, &mut self.backlog, done);
        }
    }
}

/// Returns the operation's current step, if that is the discard of a device.
fn discard_job(number: u32, table: &mut InFlightTable, root: &DiskRoot) -> Option<DiscardJob> {
    let SyscallStep { call, file, offset, len } = table.active(number).0.step(root);
    let fd = root.file(file).fd().as_raw_fd();
    (call == Syscall::DiscardDevice).then_some(DiscardJob { number, fd, offset, len })
}

fn answer(entry: &cqueue::Entry) -> Result<usize, Errno> {
    let result = entry.result();
    usize::try_from(result).map_err(|_| Errno::from_raw_os_error(-result))
}

/// Creates and probes a ring. The flag tells whether it supports vectored fixed-buffer writes.
fn set_up() -> Result<(IoUring, bool), RingError> {
    // One thread submits, and it enters the kernel often enough to pick
    // completions up without being interrupted for them (Linux 6.0).
    let mut modern = IoUring::builder();
    modern.setup_single_issuer().setup_coop_taskrun().setup_taskrun_flag().setup_submit_all();
    let ring = modern.dontfork().setup_cqsize(COMPLETIONS).build(SUBMISSIONS).or_else(|error| {
        if error.raw_os_error() != Some(libc::EINVAL) {
            return Err(error);
        }
        IoUring::builder().dontfork().setup_cqsize(COMPLETIONS).build(SUBMISSIONS)
    });
    let mut ring = ring.map_err(RingError::Refused)?;
    if !ring.params().is_feature_nodrop() || !ring.params().is_feature_submit_stable() {
        return Err(RingError::Lacks("features of Linux 5.5"));
    }
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe).map_err(RingError::Refused)?;
    let needed = [
        (opcode::Read::CODE, "reads"),
        (opcode::ReadFixed::CODE, "reads into fixed buffers"),
        (opcode::WriteFixed::CODE, "writes from fixed buffers"),
        (opcode::Writev::CODE, "vectored writes"),
        (opcode::Fsync::CODE, "fsync"),
        (opcode::Fallocate::CODE, "fallocate"),
    ];
    for (code, name) in needed {
        if !probe.is_supported(code) {
            return Err(RingError::Lacks(name));
        }
    }
    // A seccomp filter may allow `io_uring_setup` but deny `io_uring_enter`.
    let nop = opcode::Nop::new().build();
    // SAFETY: a no-op names no memory.
    if unsafe { ring.submission().push(&nop) }.is_err() {
        unreachable!("an empty submission queue accepts an entry");
    }
    ring.submit_and_wait(1).map_err(RingError::Refused)?;
    ring.completion().for_each(drop);
    Ok((ring, probe.is_supported(opcode::WritevFixed::CODE)))
}

impl Disk for UringDisk {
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
            self.table.begin(active, &self.root, &mut self.backlog);
        }
        self.start();
    }

    /// Makes a system call only to submit backlogged or partially completed operations, or when the
    /// ring flags pending completions.
    fn poll(&mut self, done: &mut Vec<Completion>) {
        self.reap(done);
        let flagged = {
            let submission = self.ring.submission();
            submission.taskrun() || submission.cq_overflow()
        };
        if flagged {
            self.enter(0);
            self.reap(done);
        }
        self.start();
    }

    fn wait(&mut self, done: &mut Vec<Completion>) {
        let before = done.len();
        self.reap(done);
        while done.len() == before && self.table.len() > 0 {
            self.fill();
            self.enter(1);
            self.reap(done);
        }
        self.start();
    }

    fn in_flight(&self) -> usize {
        self.table.len()
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        // SAFETY: the ring's descriptor stays open as long as `self`, which the
        // borrow does not outlive.
        Some(unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) })
    }

    fn describe(&self) -> String {
        let buffers = match &self.unregistered {
            None => "registered buffers".to_owned(),
            Some(why) => format!("unregistered buffers ({why})"),
        };
        format!("io_uring, {buffers}{}", self.root.describe())
    }
}

impl Drop for UringDisk {
    fn drop(&mut self) {
        self.backlog.clear();
        let mut ended = Vec::new();
        while self.in_kernel > 0 {
            self.enter(1);
            self.reap(&mut ended);
            self.backlog.clear();
        }
        // The worker uses the descriptors of `root`.
        if let Some(worker) = self.discards.take() {
            worker.stop();
        }
        // The kernel tears a ring down asynchronously. Unregister now, so that the locked memory is
        // immediately available again.
        if self.is_registered() {
            let _ = self.ring.submitter().unregister_buffers();
        }
    }
}
