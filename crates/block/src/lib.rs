//! The interface between the frontends that serve a volume (NBD, iSCSI) and the devices that
//! execute requests: a local engine, or a relay to an engine on another node.
//!
//! A frontend opens a [`Session`] for each client connection, submits [`Request`]s, and collects
//! [`Completion`]s from the session in any order. Both sides run on the same shard thread. In
//! steady state, this layer takes no locks and does not allocate per request.
//!
//! A [`StripedDevice`] combines several devices, and a [`channel`] reaches one on another thread.

mod generations;
mod late_writes;
mod remote;
mod request;
mod session;
mod striped;

pub use generations::{ClientIdentity, SessionGenerations};
pub use late_writes::{ArrivalOrder, PeerProbe, SharedWriters, Writer, Writers};
pub use remote::{ClientEnd, ServerEnd, channel};
pub use request::{BlockError, Context, Extent, Op, Payload, Reply, Request, Segments};
pub use session::{Completion, Session, SessionId, SessionLink};
pub use striped::StripedDevice;

use std::rc::Rc;

/// The size and I/O constraints of a volume, as reported to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// Size in bytes; a multiple of `logical_block_bytes`.
    pub size_bytes: u64,
    /// The required alignment of offsets and lengths: 512 or 4096.
    pub logical_block_bytes: u32,
    /// The smallest write that needs no read-modify-write.
    pub preferred_block_bytes: u32,
    /// Largest request accepted.
    pub max_request_bytes: u32,
    /// Whether the device refuses writes.
    pub read_only: bool,
}

/// A virtual block device.
pub trait BlockDevice {
    /// Returns the current geometry. The size changes when the volume is resized.
    fn geometry(&self) -> Geometry;

    /// Opens a session. Closing or dropping it discards the requests that are not sequenced yet,
    /// that is, have no log sequence number (LSN). Sequenced writes still take effect.
    fn open(&self) -> Rc<Session>;

    /// Opens a session whose requests use only the disk capacity that clients leave idle.
    fn open_background(&self) -> Rc<Session> {
        self.open()
    }

    /// Submits a request. Its completion is delivered to `session` exactly once, unless the session
    /// is closed first. The call never blocks, so the caller must limit its requests in flight (see
    /// `Request::charge_bytes`).
    fn submit(&self, session: &Rc<Session>, request: Request);

    /// Returns a counter that changes whenever a request of any session deallocates blocks, or
    /// `None` if this device cannot observe every deallocation.
    fn discards(&self) -> Option<u64> {
        None
    }
}
