//! The metadata group: what the cluster agrees on, and how.
//!
//! [`Catalogue`] says which nodes, disks and volumes there are, where the replicas
//! are, and which engine may write. [`Catalogue::apply`] is a deterministic state machine
//! whose commands compare before they swap; it knows no clock, no file and no network.
//! [`MetaGroup`] runs it on every node of a cluster: a Raft group (openraft, which only
//! this crate names) over a [`Transport`] that the daemon provides, on a store of its own.
//! It also forms the cluster in the first place, takes in nodes that come later, and keeps the
//! number of voters. [`placement`] chooses disks for new volumes, [`caretaker`] keeps them whole.

mod answer;
pub mod caretaker;
mod catalogue;
mod command;
mod export;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod group;
mod memo;
mod name;
pub mod placement;
mod raft;
pub mod recover;
mod store;
mod tag;

pub use answer::{Outcome, Rejected};
pub use catalogue::{
    Attachment, Carrier, Catalogue, Disk, Doubt, Dropped, Duty, Expected, FillLimits, Fullness,
    Member, Node, Phase, PlaceRules, Rebalance, ReplicaMove, ReplicaSet, ReplicaState, Retain,
    SecurityChange, Tenure, Volume, VolumeChange, Zones,
};
pub use command::Command;
pub use export::{Export, ExportError};
pub use group::{
    BoxFuture, Forms, Lineage, MESSAGE_BYTES_MAX, MetaConfig, MetaError, MetaGroup, MetaStatus,
    ProposeError, Transport,
};
pub use memo::{Memo, Reminder};
pub use name::{BadName, VolumeName};
pub use tag::{BadTag, Tag, Tags};
