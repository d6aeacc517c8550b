//! A volume as a block device of this machine, `/dev/holdfast/NAME`, with or without a file system.
//!
//! A device belongs to a *helper*, a process of its own ([`helper`]), which outlives the node that
//! serves the volume. While nobody serves it, I/O waits. What the device is made of is the best that the
//! kernel has ([`DeviceKind`]):
//!
//! ```text
//! NBD, direct    application ─ /dev/nbd0 ─ NBD ─ node
//! NBD, relayed   application ─ /dev/nbd0 ─ socket ─ helper ─ NBD ─ node
//! ublk           application ─ /dev/ublkb0 ─ io_uring ─ helper ─ NBD ─ node
//! FUSE           application ─ /dev/loop0 ─ FUSE ─ helper ─ NBD ─ node
//! ```
//!
//! A device is for one attachment of its volume. When that is over, because the volume was attached
//! elsewhere, the node refuses its number, and the device answers everything with errors from then on.
//!
//! Commands ([`attach()`], [`detach()`], [`list`]) and helpers know of each other by files in
//! `/run/holdfast/device` ([`DeviceRecord`]).

mod attach;
mod bind;
mod certificates;
mod contents;
mod detach;
mod error;
mod filesystem;
mod freeze;
mod fuse;
pub mod helper;
mod luks;
mod mkfs;
mod netlink;
mod program;
mod registry;
mod sequential;
mod source;
mod spec;
mod superblock;
pub mod supervisor;
mod sysfs;
mod ublk;

pub use attach::{Attached, attach, needs_root, take_up};
pub use bind::{bind, bound, unbind};
pub use detach::{Detached, detach};
pub use error::Error;
pub use filesystem::{Fs, Mount, grow, growth_failure, mount};
pub use freeze::Frozen;
pub use luks::{HEADER_BYTES as LUKS_HEADER_BYTES, unlock};
pub use registry::{
    DeviceKind, DeviceRecord, DeviceSpec, LinkState, ListedDevice, find, list, lost, now,
};
pub use sequential::SequentialClient;
pub use source::Source;
pub use spec::DeviceChoice;
