//! Client handling that all frontends share, independent of protocol: the registry of a device's
//! connections ([`Connections`]), the memory budget for requests ([`Memory`]), and the receive path
//! from a socket into aligned write buffers.

mod connections;
mod inbox;
mod memory;

pub use connections::{Closed, Connections, SILENCE_MAX};
pub(crate) use connections::{Course, Membership};
pub use inbox::Room;
pub(crate) use inbox::{Filling, Inbox};
pub use memory::{CONNECTION_BYTES, Memory, OWN_BYTES, STALLED_MAX};
pub(crate) use memory::{Purse, Source};
