//! Delivers the metadata group's answer to a replica set proposal, and other nodes' announcements
//! of a shutdown.

use super::{AttachedVolumeNo, ShardCore, ShardObserver};
use crate::core::{EngineEvent, MemberId, MemberSet};
use holdfast_types::{Epoch, Generation, NodeId, ReplicaId};

/// The metadata group's answer to a replica set proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetAnswer {
    /// The current replica set: either the proposed one, or the one that made the proposal
    /// obsolete.
    InForce {
        /// The generation of the current set.
        generation: Generation,
        /// The members of the current set.
        members: Vec<ReplicaId>,
    },
    /// A newer epoch was granted, so this engine no longer owns the volume.
    Fenced {
        /// The volume's current epoch.
        epoch: Epoch,
    },
}

impl ShardCore {
    /// Tells the engines with a member on `node` that it is shutting down.
    pub fn node_is_stopping(&self, node: NodeId) {
        self.tell_engines(node, |member| EngineEvent::MemberStopping { member });
    }

    /// Returns whether an engine with a member on the stopping `node` has a voter that still trails.
    #[must_use]
    pub fn needs_stopping_node(&self, node: NodeId) -> bool {
        self.attached_volumes.iter().any(|volume| {
            volume.remotes().any(|(id, spec)| spec.node == node && volume.engine.relies_on(id))
        })
    }

    /// Tells the engines with a member on `node` that the path to it loses large packets.
    pub fn path_fails(&self, node: NodeId) {
        self.tell_engines(node, |member| EngineEvent::PathFails { member });
    }

    fn tell_engines(&self, node: NodeId, event: fn(MemberId) -> EngineEvent) {
        for volume in self.attached_volumes.iter() {
            for (member, _) in volume.remotes().filter(|(_, spec)| spec.node == node) {
                volume.request_queue.queue_event(event(member));
            }
        }
    }

    /// Delivers the answer to [`super::ShardIo::propose_set`].
    pub fn set_answered(
        &mut self,
        attached_volume: AttachedVolumeNo,
        answer: &SetAnswer,
        observer: &mut impl ShardObserver,
    ) {
        let Some(attached_volume) = self.attached_volumes.get_mut(attached_volume) else { return };
        match answer {
            SetAnswer::Fenced { epoch } => attached_volume.fence_off(*epoch, observer),
            SetAnswer::InForce { generation, members } => {
                let known = members.iter().map(|replica| attached_volume.member_of(*replica));
                // A set that includes a replica unknown to this engine cannot be its proposal.
                let known: Option<Vec<MemberId>> = known.collect();
                let members: MemberSet = known.unwrap_or_default().into_iter().collect();
                let (generation, accepted) = (*generation, members == attached_volume.proposed);
                attached_volume.request_queue.queue_event(EngineEvent::SetDecided {
                    generation,
                    members,
                    accepted,
                });
            }
        }
    }
}
