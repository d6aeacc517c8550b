//! A SCSI device server for one volume, without I/O and without a transport.
//!
//! A transport (iSCSI) makes one [`Unit`] for each volume that a shard serves, and one [`Nexus`] for
//! each session of an initiator with it. A nexus is driven in steps; nothing in it blocks:
//!
//! ```text
//! unit.connect(initiator, device) ─ Nexus
//!
//! begin(tag, &command) ─ needs ── wants: None ───────────────────────▶ run(tag, None, now)
//!                          └───── wants: Some(w) ─ w.alloc(&pool) ─ ⋯ ▶ run(tag, Some(payload), now)
//!
//! poll_ready(cx) ─ next_event() ─ Ended { tag, ending } ─ send status and data, forget the tag
//!                               └ Managed { id, response } ─ answer the task management request
//! ```
//!
//! - **Commands** begin in `CmdSN` order. [`Nexus::begin`] decodes and validates a command, and
//!   returns the data that it needs from the initiator. The transport discards any other data. It
//!   calls [`Nexus::run`] once per command, when it has allocated
//!   [`CommandRequirements::holds_bytes`] and the data has arrived. Nothing executes before that.
//! - **Data from the initiator** goes into the [`Payload`](holdfast_block::Payload) that [`DataOutRange::alloc`] makes, in order from its
//!   first byte ([`Payload::parts_mut`](holdfast_block::Payload::parts_mut)). The same buffers go to the device.
//! - **Data for the initiator** is returned as [`Segments`](holdfast_block::Segments), truncated to
//!   the expected length, together with the residual.
//! - **Task management** is [`Nexus::manage`]. The response comes when nothing that was aborted can still
//!   take effect. Aborted commands end as [`TaskOutcome::Aborted`]: no status is sent.
//! - **Unit attentions** are queued per nexus and reported as the sense data of its next command.
//!   The device server has no other notifications, so it needs no asynchronous events.
//! - **Persistent reservations** apply on every node, so a [`ReservationRegistry`] decides on
//!   changes and updates the unit ([`Unit::set_reservations`]). Commands are checked against the
//!   unit's copy.
//! - **Nexus loss** is signalled by dropping the nexus. This drops unsequenced requests and clears
//!   the state that the standard ties to the nexus. Registrations and persistent reservations
//!   remain.
//! - **To replace the device** while initiators stay connected, stop calling `run`, wait for
//!   [`Nexus::is_idle`], then call [`Nexus::switch_device`].
//!
//! Sections named in this module are those of SPC-4 (INCITS 513), SBC-3 (INCITS 514) and SAM-5 (INCITS 515).

mod cdb;
mod command;
mod control;
mod inquiry;
mod mapped;
mod mode;
mod multi_step;
mod needs;
mod nexus;
mod nexus_state;
mod opcodes;
mod report;
mod reserve;
mod response;
mod scan;
mod sense;
mod shared_unit;
mod tasks;
mod unit;

pub use command::{Attribute, Command, ExpectedTransfer, Lun, TASKS_MAX, Tag};
pub use nexus::{CommandRequirements, DataOutRange, Nexus, TRANSFER_BYTES_MAX};
pub use reserve::{DecisionCallback, DecisionError, ReservationRegistry};
pub use response::{
    CommandResponse, Function, FunctionId, FunctionResponse, NexusEvent, Residual, TaskOutcome,
};
pub use sense::{SENSE_BYTES, Sense, Status};
pub use shared_unit::SharedUnit;
pub use unit::{Initiator, Path, Unit, UnitIdentity};
