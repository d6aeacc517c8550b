//! The asynchronous disk abstraction, which accepts operations and returns completions.
//!
//! Operations may execute concurrently and in any order, so a caller that needs ordering must wait
//! for completions. Only two things guarantee durability: the completion of an [`Op::Write`] with
//! `durable` set, and the completion of an [`Op::Sync`], which covers the writes to its file that
//! completed before it was submitted.
//!
//! [`open_disk`] opens a directory or a raw block device with the best backend
//! that works here:
//!
//! | backend | where |
//! |---|---|
//! | io_uring, registered buffers | CAP_IPC_LOCK, or RLIMIT_MEMLOCK at least as large as the arenas |
//! | io_uring, unregistered buffers | little lockable memory; a few percent more CPU an operation |
//! | thread pool | io_uring refused: a container's system-call filter, `kernel.io_uring_disabled`, a kernel before 5.6 |
//!
//! All have the same semantics, which one suite tests on each. None repeats a
//! flush that failed; after an error of [`DiskErrorKind::Io`] the submitter
//! stops using the disk. A process whose file sizes are limited (RLIMIT_FSIZE)
//! must ignore SIGXFSZ to get an error instead of being killed.

mod active;
mod backing;
mod choose;
mod directory;
mod discards;
mod extents;
mod filesystem;
mod holes;
mod parts;
mod queue;
mod root;
mod sectors;
mod syncs;
mod table;
mod threads;
mod uring;
mod wake;

pub use backing::{BackingFault, BackingFile, FileIdentity, read_start};
pub use choose::{BackendChoice, UnknownBackend, open_disk, open_disk_with_log};
pub use directory::KEEP_FREE_BYTES;
pub use extents::{DevicePart, EXTENT_BYTES, ExtentPool};
pub use root::{DeviceClaim, LOG_DISK_PREFIX};
pub use wake::DiskWake;

use crate::buf::{Buf, BufMut};
use std::{fmt, io, ops::Range, os::fd::BorrowedFd};

/// An open file of a [`Disk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileId(pub u32);

/// An opaque value that lets the submitter match a completion to its operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// One operation. Offsets and lengths are multiples of 4096 bytes.
#[derive(Debug)]
pub enum Op {
    /// Fills the whole buffer from `offset`. A read beyond the end of the file
    /// or of a hole yields zeroes.
    Read {
        /// The file to read from.
        file: FileId,
        /// Byte offset.
        offset: u64,
        /// The destination buffer, which is returned in [`OpResult::Read`].
        buf: BufMut,
    },
    /// Writes the buffers consecutively from `offset`. If a device ends inside the last block, only
    /// the part that fits is written.
    Write {
        /// The file to write to.
        file: FileId,
        /// Byte offset.
        offset: u64,
        /// The data. The list is returned in [`OpResult::Written`] for reuse.
        bufs: Vec<Buf>,
        /// Whether the data must be on stable storage at completion. Depending on the file system,
        /// this uses `RWF_DSYNC` or a subsequent sync.
        durable: bool,
    },
    /// Flushes the file's data, and what metadata is needed to read it back.
    Sync {
        /// The file to flush.
        file: FileId,
    },
    /// Preallocates the range with `fallocate`, extending the file if necessary. It fails with
    /// `NoSpace` if the range exceeds [`Disk::available`].
    Allocate {
        /// The file to allocate space in.
        file: FileId,
        /// Byte offset.
        offset: u64,
        /// Length of the range in bytes.
        len: u64,
    },
    /// Releases the range's space to the file system or device, leaving its contents undefined.
    /// This is a hint, and yields [`OpResult::Ignored`] if it is unsupported.
    Discard {
        /// The file that contains the range.
        file: FileId,
        /// Byte offset.
        offset: u64,
        /// Length of the range in bytes.
        len: u64,
    },
}

/// The result of a successful [`Op`].
#[derive(Debug)]
pub enum OpResult {
    /// The filled buffer.
    Read(BufMut),
    /// The list of buffers that was written.
    Written(Vec<Buf>),
    /// A sync, allocation or discard completed.
    Done,
    /// A discard was unsupported or itself lacked space, so the range remains allocated.
    Ignored,
}

/// A completed operation.
#[derive(Debug)]
pub struct Completion {
    /// The token that the operation was submitted with.
    pub token: Token,
    /// The operation's output or error.
    pub result: Result<OpResult, DiskError>,
    /// After [`DiskErrorKind::NoSpace`], the failed write, to resubmit once space is free.
    pub unwritten: Option<Box<UnfinishedWrite>>,
}

/// A failed operation.
#[derive(Clone, Debug, thiserror::Error)]
pub struct DiskError {
    /// `read`, `write`, `sync`, `allocate` or `discard`; `check` for a fault that no operation reported.
    pub op: &'static str,
    /// Name of the file.
    pub file: String,
    /// Byte offset.
    pub offset: u64,
    /// Length of the failed operation in bytes.
    pub len: u64,
    /// The class of the error, which determines how callers react.
    pub kind: DiskErrorKind,
    /// The OS error message.
    pub message: String,
}

/// An [`Op::Write`] that ran out of space, and may be partly written. No flush has failed, so it
/// can be retried.
#[derive(Clone, Debug)]
pub struct UnfinishedWrite {
    /// The file to write to.
    pub file: FileId,
    /// The byte offset of the original write.
    pub offset: u64,
    /// All buffers of the original write.
    pub bufs: Vec<Buf>,
    /// Whether the original write was durable.
    pub durable: bool,
}

/// The error classes that callers handle differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// Out of space (ENOSPC, EDQUOT), or the file is too large (EFBIG). A failed sync never has
    /// this kind, because it implies data loss.
    NoSpace,
    /// Any other error. The device must not be written again.
    Io,
}

/// How to open a file of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file.
    Existing,
    /// Creates a file that must not exist yet. Its name is durable on return.
    CreateNew,
    /// Opens an existing file, and fails all writes to it.
    ReadOnly,
}

/// A batch of operations to submit to a disk.
#[derive(Debug, Default)]
pub struct IoQueue {
    ops: Vec<(Token, Op)>,
}

impl IoQueue {
    /// An empty queue.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an operation.
    #[inline]
    pub fn push(&mut self, token: Token, op: Op) {
        self.ops.push((token, op));
    }

    /// Number of operations waiting.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Returns whether no operation is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Moves all operations of `other` to the end of this queue.
    #[inline]
    pub fn append(&mut self, other: &mut Self) {
        if !other.is_empty() {
            self.ops.append(&mut other.ops);
        }
    }

    /// Removes all operations in insertion order, keeping the capacity.
    #[inline]
    pub fn drain(&mut self) -> std::vec::Drain<'_, (Token, Op)> {
        self.ops.drain(..)
    }
}

/// A device or directory that executes I/O operations.
pub trait Disk {
    /// Opens `name` within the disk's root. On a raw block device, the name is only a label and
    /// every open yields the device itself. Names that begin with [`LOG_DISK_PREFIX`] refer to the
    /// separate log disk, and are not found if there is none.
    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId>;

    /// Length of the file or device in bytes.
    fn len(&mut self, file: FileId) -> io::Result<u64>;

    /// Whether the root is one raw block device: its files share one address
    /// space and cannot grow.
    fn is_device(&self) -> bool;

    /// Whether this is a [`DevicePart`], whose space must be allocated like that of a file.
    fn is_thin(&self) -> bool {
        false
    }

    /// Returns the bytes that can still be allocated, excluding a reserve. It is 0 for a whole device.
    fn available(&mut self) -> io::Result<u64>;

    /// Returns the free space if overwrites consume space (copy-on-write), in which case even a
    /// write to a preallocated range can fail for lack of it.
    fn free_space(&mut self) -> Option<u64> {
        None
    }

    /// Returns the unallocated byte ranges within a file's length, in order, or `None` if they
    /// cannot be determined. A write to a hole can run out of space. This call blocks.
    fn holes(&mut self, _file: FileId) -> Option<Vec<Range<u64>>> {
        None
    }

    /// Returns whether durable writes to this file wait for a device flush or a sync. Those run one
    /// at a time, so concurrent writes gain little. It is only a performance hint. This call
    /// blocks.
    fn flushes(&self, _file: FileId) -> bool {
        false
    }

    /// Lists the files or the device behind `file`, whose first `needed_bytes` are in use. Makes no
    /// system call. The list is empty for a disk without paths, such as the simulator's.
    fn backing(&self, _file: FileId, _needed_bytes: u64) -> Vec<BackingFile> {
        Vec::new()
    }

    /// Returns a warning for the operator, for example that the storage is not durable.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Submits all operations in `queue` and empties it, with one system call if the backend
    /// allows. It never blocks on the device.
    fn submit(&mut self, queue: &mut IoQueue);

    /// Appends the completions since the last call, without blocking.
    fn poll(&mut self, done: &mut Vec<Completion>);

    /// Blocks until at least one operation has completed, then does as
    /// [`Self::poll`]. Returns at once when nothing is in flight.
    fn wait(&mut self, done: &mut Vec<Completion>);

    /// Operations submitted and not yet returned by `poll` or `wait`.
    fn in_flight(&self) -> usize;

    /// Whether [`Self::poll`] has work that [`Self::wake_fd`] does not announce. A caller must not
    /// sleep on that descriptor while this holds.
    fn wants_poll(&self) -> bool {
        false
    }

    /// Becomes readable when completions wait; `None` where there is no such
    /// descriptor (the simulator). See [`DiskWake`].
    fn wake_fd(&self) -> Option<BorrowedFd<'_>>;

    /// Describes the backend, for logs and status output.
    fn describe(&self) -> String;

    /// Executes one operation and blocks until it completes. Use it only at start-up and in tools,
    /// while no other operation is in flight.
    fn run(&mut self, op: Op) -> Result<OpResult, DiskError> {
        assert_eq!(self.in_flight(), 0, "a blocking operation was started with others in flight");
        let mut queue = IoQueue::new();
        queue.push(Token(u64::MAX), op);
        self.submit(&mut queue);
        let mut done = Vec::new();
        while done.is_empty() {
            self.wait(&mut done);
        }
        match done.pop() {
            Some(completion) => completion.result,
            None => unreachable!("the loop ends with one completion"),
        }
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { op, file, offset, len, message, .. } = self;
        match *op {
            "check" => f.write_str(message),
            _ => write!(f, "{op} of {len} bytes at {offset} in {file} failed: {message}"),
        }
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "file {}", self.0)
    }
}
