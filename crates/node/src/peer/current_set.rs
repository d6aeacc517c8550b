//! The answer for a node that cannot read a replica set from its own catalogue.

use holdfast_meta::Volume;
use holdfast_types::{Epoch, Generation, ReplicaId};
use serde::{Deserialize, Serialize};

/// A volume's epoch and voters. Nodes exchange it by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CurrentSet {
    pub(crate) epoch: Epoch,
    pub(crate) generation: Generation,
    pub(crate) members: Vec<ReplicaId>,
}

impl CurrentSet {
    pub(crate) fn of(volume: &Volume) -> Self {
        let members = volume.set.members.iter().map(|member| member.replica).collect();
        Self { epoch: volume.epoch, generation: volume.set.generation, members }
    }
}
