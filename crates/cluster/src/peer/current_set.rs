//! The answer for a node that cannot read a replica set from its own catalogue.

use holdfast_meta::VolumeSummary;
use holdfast_types::{Epoch, Generation, ReplicaId};
use serde::{Deserialize, Serialize};

/// A stripe's epoch and voters. Nodes exchange it by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentSet {
    pub epoch: Epoch,
    pub generation: Generation,
    pub members: Vec<ReplicaId>,
}

impl CurrentSet {
    pub fn of(stripe: &VolumeSummary) -> Self {
        let members = stripe.set.members.iter().map(|member| member.replica).collect();
        Self { epoch: stripe.epoch, generation: stripe.set.generation, members }
    }
}
