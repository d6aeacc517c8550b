//! Delivers the metadata group's answer to a replica set proposal.

use super::{SeatNo, ShardCore, Witness};
use crate::core::{Event, MemberId, MemberSet};
use holdfast_types::{Epoch, Generation, ReplicaId};

/// The metadata group's answer to a replica set proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetAnswer {
    /// The current replica set: either the proposed one, or the one that made the proposal
    /// obsolete.
    InForce {
        /// Its generation.
        generation: Generation,
        /// Its members.
        members: Vec<ReplicaId>,
    },
    /// A newer epoch was granted, so this engine no longer owns the volume.
    Fenced {
        /// The epoch in force.
        epoch: Epoch,
    },
}

impl ShardCore {
    /// Delivers the answer to [`super::Outlet::propose_set`].
    pub fn set_answered(&mut self, seat: SeatNo, answer: &SetAnswer, witness: &mut impl Witness) {
        let Some(seat) = self.seats.get_mut(seat) else { return };
        match answer {
            SetAnswer::Fenced { epoch } => seat.fence_off(*epoch, witness),
            SetAnswer::InForce { generation, members } => {
                let known = members.iter().map(|replica| seat.member_of(*replica));
                // A set that includes a replica unknown to this engine cannot be its proposal.
                let known: Option<Vec<MemberId>> = known.collect();
                let members: MemberSet = known.unwrap_or_default().into_iter().collect();
                let (generation, accepted) = (*generation, members == seat.proposed);
                seat.desk.tell(Event::SetDecided { generation, members, accepted });
            }
        }
    }
}
