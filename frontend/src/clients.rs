//! Client handling that all frontends share, independent of protocol: the registry of a device's
//! connections ([`Connections`]), the memory budget for requests ([`MemoryPool`]), and the receive path
//! from a socket into aligned write buffers.

mod connections;
mod inbox;
mod memory;
mod socket;

pub use connections::{CloseReason, Connections, SILENCE_MAX};
pub(crate) use connections::{ConnectionRegistration, Directive};
pub use inbox::ReadBuffers;
pub(crate) use inbox::{PartialPayload, ReceiveBuffer};
pub use memory::{CONNECTION_BYTES, MemoryPool, NodeMemory, OWN_BYTES, STALLED_MAX};
pub(crate) use memory::{MemoryBudget, MemorySource};
pub(crate) use socket::ClientSocket;
