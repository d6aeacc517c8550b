//! Decides what a node must do to reach the state in the catalogue.
//!
//! The functions here compare the catalogue with what the node holds, and return the next action.
//! They perform no I/O. The daemon carries the actions out on its shard and its metadata group, and
//! the simulator carries them out on simulated ones, so both run the same decisions.

mod attachment;
mod label;
mod replica;
mod snapshot;

#[cfg(test)]
mod tests;

pub use attachment::{AttachMode, DesiredAttachment, DesiredStripe, attach_spec, replica_list};
pub use label::{LabelAction, label_action, label_report};
pub use replica::{
    LocalDisk, ReplicaAction, ReplicaFault, may_reset, replica_action, replica_fault,
};
pub use snapshot::{SnapshotWork, check_commands, snapshot_work};
