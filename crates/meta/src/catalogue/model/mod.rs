//! The records of the catalogue. Each struct is followed by the tags under which snapshots store
//! its fields.

mod cluster;
mod node;
mod volume;

pub(crate) use cluster::Cluster;
pub use node::{Disk, Node};
pub use volume::{Attachment, LifecyclePhase, ReplicaMember, ReplicaSet, Volume};
