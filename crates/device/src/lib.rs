//! A volume as a block device of this machine, `/dev/holdfast/NAME`, with or without a file system.
//!
//! Each device belongs to a *helper*, a separate process ([`helper`]) that outlives the node that
//! serves the volume. I/O waits while no node serves it. By default, the device uses the best
//! interface that the kernel offers ([`DeviceKind`]):
//!
//! ```text
//! NBD, direct    application ─ /dev/nbd0 ─ NBD ─ node
//! NBD, relayed   application ─ /dev/nbd0 ─ socket ─ helper ─ NBD ─ node
//! NVMe           application ─ /dev/nvme0n1 ─ NVMe/TCP ─ node
//! ublk           application ─ /dev/ublkb0 ─ io_uring ─ helper ─ NBD ─ node
//! FUSE           application ─ /dev/loop0 ─ FUSE ─ helper ─ NBD ─ node
//! ```
//!
//! A device is bound to one attachment of its volume. Once the volume is attached elsewhere, the
//! node rejects the old attachment number, and the device fails all further requests.
//!
//! Commands ([`attach()`], [`detach()`], [`list`]) and helpers coordinate through files in
//! `/run/holdfast/device` ([`DeviceRecord`]).

mod atomic_pages;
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
mod loop_limit;
mod luks;
mod mkfs;
mod netlink;
mod nvme;
mod overdue;
mod pin;
mod program;
mod registry;
mod sequential;
mod source;
mod spec;
mod superblock;
pub mod supervisor;
mod sysfs;
mod trim;
mod ublk;
mod udev;

pub use attach::{attach, needs_root, recover_orphans};
pub use bind::{bind, bound, unbind};
pub use detach::{detach, withdraw};
pub use error::Error;
pub use filesystem::{Fs, Mount, grow, growth_failure, mount};
pub use freeze::Frozen;
pub use luks::{HEADER_BYTES as LUKS_HEADER_BYTES, unlock};
pub use overdue::overdue_program;
pub use program::query;
pub use registry::{
    Claim, DeviceKind, DeviceRecord, DeviceSpec, LinkState, ListedDevice, fallbacks, find, list,
    lost, now,
};
pub use sequential::SequentialClient;
pub use source::Source;
pub use spec::DeviceChoice;
pub use trim::trim_every;
