//! NVMe over TCP: serves each volume as a subsystem with one namespace (ADR 0076).
//!
//! Every queue of a controller has its own TCP connection, which starts with a handshake on the
//! control plane ([`negotiate`]). A discovery controller stays there. An admin queue moves to the
//! volume's shard and starts a task ([`serve()`]), which the controller's I/O queues then join.
//! Each I/O queue of a striped volume has its own task instead (ADR 0100).
//!
//! ```text
//! negotiate ─┬─ Role::Discovery ─ serve_discovery
//!            ├─ Role::Admin ───── serve, on the volume's shard
//!            └─ Role::Io ──────── ControllerHandle::add_queue
//! ```
//!
//! [`Handshake`], [`Discovery`] and [`Controller`] hold the protocol logic and perform no I/O.
//! Controllers report revision 1.4 of the NVM Express Base Specification. Field names in capitals
//! come from it, from NVMe over Fabrics 1.1, and for authentication from revision 2.0.

mod admin;
mod auth;
mod claim;
mod command;
mod controller;
mod discovery;
mod handshake;
mod hosts;
mod identify;
mod local;
mod negotiate;
mod pdu;
mod registry;
mod reservations;
mod serve;
mod shared;

pub use crate::clients::CloseReason;
pub use auth::Nonce;
pub use controller::{Controller, ControllerEnd, VolumePath};
pub use discovery::{DISCOVERY_NQN, Discovery, DiscoveryRecord};
pub use handshake::{
    ConnectRefusal, ConnectedQueue, Handshake, HandshakeEnd, Role, Subsystem, Subsystems,
};
pub use hosts::{BadHosts, HostAccess, Hosts};
pub use local::LocalHost;
pub use negotiate::{negotiate, refuse_as_busy, refuse_as_ended, serve_discovery, serve_ended};
pub use pdu::TransportError;
pub use registry::{CONTROLLERS_MAX, ControllerHandle, ControllerSlot, Controllers, ID_RANGES};
pub use reservations::{ConditionalChange, ConditionalRegistry, SharedReservations};
pub use serve::serve;

/// The number of I/O queues per controller, unless the volume has more stripes. More queues than threads would
/// only cost memory.
const IO_QUEUES: u16 = 4;
/// The maximum number of outstanding commands per queue, which matches Linux's default.
const QUEUE_ENTRIES_MAX: usize = 128;
/// The maximum transfer size of one command. Hosts split larger requests.
const TRANSFER_BYTES_MAX: usize = 1 << 20;
/// The maximum data inside a command capsule, enough for a database page. Such data cannot wait for
/// memory, so a full queue may overcommit the pool by 2 MiB.
const CAPSULE_DATA_BYTES_MAX: usize = 16 << 10;
/// The maximum size of a fused Compare and Write. VMFS locks one sector at a time.
const FUSED_BYTES_MAX: usize = 4096;
/// The id of a subsystem's only namespace, and of its ANA group.
const NAMESPACE_ID: u32 = 1;
