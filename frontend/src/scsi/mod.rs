//! A SCSI device server for one volume, without I/O and without a transport.
//!
//! A transport (iSCSI) makes one [`Unit`] for each volume that a shard serves, and one [`Nexus`] for
//! each session of an initiator with it. A nexus is driven in steps; nothing in it blocks:
//!
//! ```text
//! unit.connect(initiator, device) ─ Nexus
//!
//! begin(tag, &command) ─ Begun ── wants: None ───────────────────────▶ run(tag, None, now)
//!                          └───── wants: Some(w) ─ w.alloc(&pool) ─ ⋯ ▶ run(tag, Some(payload), now)
//!
//! poll_ready(cx) ─ next_event() ─ Event::Ended { tag, ending } ─ send status and data, forget the tag
//!                               └ Event::Managed { id, response } ─ answer the task management request
//! ```
//!
//! - **Commands** begin in the order in which the initiator sent them (by CmdSN). [`Nexus::begin`]
//!   decodes and checks, and says what the command wants from the initiator. What is not wanted has to
//!   be dropped if it comes all the same. [`Nexus::run`] is called once for each, as soon as that data is there;
//!   until then, and while the transport has no memory for [`CommandRequirements::holds_bytes`], nothing happens.
//! - **Data from the initiator** goes into the [`Payload`](holdfast_block::Payload) that [`DataOutRange::alloc`] makes, in order from its
//!   first byte ([`Payload::parts_mut`](holdfast_block::Payload::parts_mut)). The same buffers go to the device.
//! - **Data for the initiator** comes as [`Segments`](holdfast_block::Segments), cut to what it expects; the residual is worked out.
//! - **Task management** is [`Nexus::manage`]. The response comes when nothing that was aborted can still
//!   take effect. Aborted commands end as [`TaskOutcome::Aborted`]: no status is sent.
//! - **Unit attentions** are kept for each nexus and reported as its next command's sense data.
//!   The device server has no other news of its own, so that it asks for no asynchronous event.
//! - **Persistent reservations** hold on every node, so somebody else decides about them ([`ReservationRegistry`]) and
//!   tells the unit ([`Unit::set_reservations`]). What commands may do is read from that.
//! - **The loss of a nexus** is dropping it: what the device has not sequenced is dropped, and what
//!   the standard clears with the nexus is cleared. Registrations and persistent reservations stay.
//! - **A device that is replaced** while its initiators stay: call `run` for nothing more, wait until
//!   [`Nexus::is_idle`], then [`Nexus::switch_device`].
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
mod tasks;
mod unit;

pub use command::{Attribute, Command, ExpectedTransfer, Lun, TASKS_MAX, Tag};
pub use nexus::{CommandRequirements, DataOutRange, Nexus, TRANSFER_BYTES_MAX};
pub use reserve::{DecisionCallback, DecisionError, ReservationRegistry};
pub use response::{
    CommandResponse, Function, FunctionId, FunctionResponse, NexusEvent, Residual, TaskOutcome,
};
pub use sense::{SENSE_BYTES, Sense, Status};
pub use unit::{Initiator, Path, Unit, UnitIdentity};
