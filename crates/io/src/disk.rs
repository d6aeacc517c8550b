//! The disk seam: operations in, completions out.
//!
//! Order: operations of one queue may be carried out in any order and at the
//! same time. Whoever needs an order waits for the completion.
//! Durability: a [`Op::Write`] with `durable` set, and every write that
//! completed before an [`Op::Sync`] of its file was submitted, is on stable
//! storage when the completion says so. Nothing else is.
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
pub use choose::{BackendChoice, open_disk, open_disk_with_log};
pub use root::LOG_DISK_PREFIX;
pub use wake::DiskWake;

use crate::buf::{Buf, BufMut};
use std::{fmt, io, ops::Range, os::fd::BorrowedFd};

/// An open file of a [`Disk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileId(pub u32);

/// What the submitter recognises a completion by; the disk never looks at it.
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
        /// To be filled; comes back in [`OpResult::Read`].
        buf: BufMut,
    },
    /// Writes the buffers one after the other from `offset`. Of a block that a device's end
    /// cuts, what there is is written.
    Write {
        /// The file to write to.
        file: FileId,
        /// Byte offset.
        offset: u64,
        /// What; comes back in [`OpResult::Written`] so that the list can be reused.
        bufs: Vec<Buf>,
        /// On stable storage before it completes: with RWF_DSYNC, or a sync that
        /// follows, as the file system needs it.
        durable: bool,
    },
    /// Flushes the file's data, and what metadata is needed to read it back.
    Sync {
        /// The file to flush.
        file: FileId,
    },
    /// Makes sure that the range has space of its own (fallocate); extends the file.
    /// No space if that leaves less than what [`Disk::available`] keeps free.
    Allocate {
        /// The file to allocate space in.
        file: FileId,
        /// Byte offset.
        offset: u64,
        /// Length of the range in bytes.
        len: u64,
    },
    /// Gives the range's space back to what lies below; whatever is read from it then means nothing.
    /// A hint: [`OpResult::Ignored`] where nothing below takes it.
    Discard {
        /// The file that contains the range.
        file: FileId,
        /// Byte offset.
        offset: u64,
        /// Length of the range in bytes.
        len: u64,
    },
}

/// What became of an [`Op`].
#[derive(Debug)]
pub enum OpResult {
    /// The filled buffer.
    Read(BufMut),
    /// The list of buffers that was written.
    Written(Vec<Buf>),
    /// Sync, allocate, discard.
    Done,
    /// A discard that the file system or the device does not know, or has no room for now: the
    /// range has its space still.
    Ignored,
}

/// An operation that ended.
#[derive(Debug)]
pub struct Completion {
    /// As submitted.
    pub token: Token,
    /// Its end.
    pub result: Result<OpResult, DiskError>,
    /// With an error of [`DiskErrorKind::NoSpace`]: the write, to be submitted again when
    /// there is room.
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
    /// The kind that callers tell apart.
    pub kind: DiskErrorKind,
    /// What the system said.
    pub message: String,
}

/// An [`Op::Write`] that found no space. Some of it may have reached the disk; no
/// flush has failed, so that the same bytes can be written again.
#[derive(Clone, Debug)]
pub struct UnfinishedWrite {
    /// As submitted.
    pub file: FileId,
    /// As submitted.
    pub offset: u64,
    /// As submitted.
    pub bufs: Vec<Buf>,
    /// As submitted.
    pub durable: bool,
}

/// Kinds of failure that are treated differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// No space (ENOSPC, EDQUOT), or the file cannot be so long (EFBIG). Never of a
    /// sync: it says that data is lost.
    NoSpace,
    /// Anything else; the device is not to be trusted with another write.
    Io,
}

/// How to open a file of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// It must exist.
    Existing,
    /// It must not exist; it is created, and its name is durable on return.
    CreateNew,
    /// It must exist; writes fail.
    ReadOnly,
}

/// Operations on their way to a disk.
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
    pub fn push(&mut self, token: Token, op: Op) {
        self.ops.push((token, op));
    }

    /// Number of operations waiting.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Whether none wait.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Takes all, in the order in which they were added, keeping the capacity.
    pub fn drain(&mut self) -> std::vec::Drain<'_, (Token, Op)> {
        self.ops.drain(..)
    }
}

/// A device or directory that carries out operations.
pub trait Disk {
    /// Opens `name` within the disk's root. On a raw block device the name is
    /// only a label and every open yields the device itself. Names that begin with
    /// [`LOG_DISK_PREFIX`] lie on the log's own disk; not found, if there is none.
    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId>;

    /// Length of the file or device in bytes.
    fn len(&mut self, file: FileId) -> io::Result<u64>;

    /// Whether the root is one raw block device: its files share one address
    /// space and cannot grow.
    fn is_device(&self) -> bool;

    /// Bytes that the root could still give to its files (a device: 0); a little is
    /// kept free for others.
    fn available(&mut self) -> io::Result<u64>;

    /// Bytes that the root still has, if data that is overwritten takes some of them:
    /// there a write can lack space though all of it was allocated.
    fn free_space(&mut self) -> Option<u64> {
        None
    }

    /// The parts of a file, in bytes, that have no space of their own though the file is long
    /// enough: a write there can lack some. In order. `None` where nobody can tell. Blocks.
    fn holes(&mut self, _file: FileId) -> Option<Vec<Range<u64>>> {
        None
    }

    /// Whether a durable write of this file waits for a flush of its device or for a sync, of which one runs at a
    /// time: such writes gain little from being under way together. A hint for speed only. Blocks.
    fn flushes(&self, _file: FileId) -> bool {
        false
    }

    /// Lists the files or the device behind `file`, whose first `needed_bytes` are in use. Makes no
    /// system call. The list is empty for a disk without paths, such as the simulator's.
    fn backing(&self, _file: FileId, _needed_bytes: u64) -> Vec<BackingFile> {
        Vec::new()
    }

    /// What somebody who keeps data here must know: that it does not last, for one.
    fn warning(&self) -> Option<String> {
        None
    }

    /// Starts everything in `queue` and empties it, with one system call where
    /// the backend can. Never blocks on the device.
    fn submit(&mut self, queue: &mut IoQueue);

    /// Appends what has completed since the last call. Never blocks.
    fn poll(&mut self, done: &mut Vec<Completion>);

    /// Blocks until at least one operation has completed, then does as
    /// [`Self::poll`]. Returns at once when nothing is in flight.
    fn wait(&mut self, done: &mut Vec<Completion>);

    /// Operations submitted and not yet returned by `poll` or `wait`.
    fn in_flight(&self) -> usize;

    /// Becomes readable when completions wait; `None` where there is no such
    /// descriptor (the simulator). See [`DiskWake`].
    fn wake_fd(&self) -> Option<BorrowedFd<'_>>;

    /// What carries the operations out, for logs and status.
    fn describe(&self) -> String;

    /// Carries out one operation and blocks until it ended. For start-up and
    /// tools only, while nothing else is in flight.
    fn run(&mut self, op: Op) -> Result<OpResult, DiskError> {
        assert_eq!(self.in_flight(), 0, "blocking operation beside others");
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
