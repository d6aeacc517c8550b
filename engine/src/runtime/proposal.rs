//! The message with which an engine proposes a replica set change to the metadata group.

use crate::shard::SetAnswer;
use holdfast_types::{Epoch, Generation, ReplicaId, StripeId};
use tokio::sync::oneshot;

/// A proposal to change the replica set. The engine uses a joint quorum of both sets, and retries
/// the proposal, until it gets an answer.
#[derive(Debug)]
pub struct SetProposal {
    /// The volume whose replica set is to change.
    pub stripe: StripeId,
    /// The engine's epoch. The proposal is invalid in any other epoch.
    pub epoch: Epoch,
    /// The generation of the current set, which the change replaces.
    pub generation: Generation,
    /// The members of the proposed set.
    pub members: Vec<ReplicaId>,
    /// The channel for the answer. Dropping it means that the outcome is unknown, and causes a
    /// retry.
    pub answer: oneshot::Sender<SetAnswer>,
}
