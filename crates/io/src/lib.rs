//! The I/O abstractions for disks, sockets and time, and the aligned buffers that pass through them
//! without copying.
//!
//! Decision logic (the WAL, the store and the engine) never names a backend. It pushes [`Op`]s into
//! an [`IoQueue`] and receives [`Completion`]s. The runtime submits the queue to a [`Disk`], which
//! is backed by io_uring, a thread pool, a fault injector or the simulator.

pub mod buf;
mod busy_poll;
pub mod clock;
pub mod counting_allocator;
pub mod crashsafe;
pub mod dirlock;
pub mod disk;
pub mod fault;
mod group;
pub mod heap;
pub mod limits;
pub mod loop_device;
pub mod mountinfo;
pub mod net;
pub mod netlink;
pub mod netns;
pub mod nss;
pub mod output;
pub mod reclaim;
pub mod signature;
pub mod text;
pub mod ublk;
mod watch;

pub use buf::{ArenaId, Buf, BufMut, BufPool, Parcel, PoolStats};
pub use busy_poll::BusyPoll;
pub use clock::{BootClock, Clock, ManualClock};
pub use dirlock::DirLock;
pub use disk::{
    BackendChoice, BackingFault, BackingFile, Completion, DeviceClaim, DevicePart, Disk, DiskError,
    DiskErrorKind, DiskWake, EXTENT_BYTES, ExtentPool, FileId, FileIdentity, IoQueue,
    LOG_DISK_PREFIX, Op, OpResult, OpenMode, Token, UnfinishedWrite, UnknownBackend, open_disk,
    open_disk_with_log, read_start,
};
pub use fault::{FAULTS_ENV, FaultConfig, FaultDisk};
pub use group::group_id;
pub use holdfast_waits as waits;
pub use watch::watch;
