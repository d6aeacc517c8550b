//! What volumes need to stay whole: replicas that are added and dropped, where a detached volume
//! has an engine meanwhile, and nodes that get no replicas.
//!
//! A replica is added as a learner, and only a learner is dropped: who counts changes by
//! [`Command::ChangeSet`](crate::Command::ChangeSet) alone, which an engine asks for when it knows who holds what.

use super::limits::{COPIES_MAX, DROPPED_MAX, MEMBERS_MAX, check_capacity};
use super::{Catalogue, ReplicaMember, ReplicaMove, ReplicaSet, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{
    DiskId, Epoch, Generation, NodeId, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a node is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchedulingState {
    /// The node is fully schedulable.
    #[default]
    Full,
    /// It keeps what it has, and gets no new replicas.
    Cordoned,
    /// Its replicas are moved elsewhere as well.
    Draining,
}

/// A replica that left its volume and is not confirmed gone from its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedReplica {
    /// Of which volume; it may be deleted meanwhile.
    pub volume: VolumeId,
    /// Which, and where.
    pub copy: ReplicaMember,
}

/// The repair state: dropped replicas, maintenance attachments and the scheduling state of nodes.
///
/// It is an optional trailing section of the stored catalogue, omitted when empty, so that releases
/// without repair can read a catalogue that never needed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RepairState {
    dropped: BTreeMap<ReplicaId, DroppedReplica>,
    /// Detached volumes that have an engine there until they are whole.
    maintenance_attachment: BTreeMap<VolumeId, NodeId>,
    /// Nodes that are not used for everything.
    scheduling_states: BTreeMap<NodeId, SchedulingState>,
}

impl RepairState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Nobody will confirm that what `on` selects is gone.
    pub(super) fn abandon_dropped(&mut self, on: impl Fn(&ReplicaMember) -> bool) {
        self.dropped.retain(|_, dropped| !on(&dropped.copy));
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.scheduling_states.remove(&node);
        self.maintenance_attachment.retain(|_, tends| *tends != node);
    }

    pub(super) fn end_maintenance(&mut self, volume: VolumeId) {
        self.maintenance_attachment.remove(&volume);
    }

    pub(super) fn dropped(&self) -> impl Iterator<Item = &DroppedReplica> {
        self.dropped.values()
    }

    /// Remembers replicas until they are confirmed gone.
    pub(super) fn drop_all(&mut self, dropped: impl Iterator<Item = DroppedReplica>) {
        self.dropped.extend(dropped.map(|dropped| (dropped.copy.replica, dropped)));
    }

    /// A disk is on another node now, which has to say what is gone from it.
    pub(super) fn follow_disk(&mut self, disk: DiskId, to: NodeId) {
        for dropped in self.dropped.values_mut().filter(|dropped| dropped.copy.disk == disk) {
            dropped.copy.node = to;
        }
    }

    /// Whether it was dropped; it is not known any more.
    pub(super) fn confirm_gone(&mut self, volume: VolumeId, replica: ReplicaId) -> bool {
        let known = self.dropped.get(&replica).is_some_and(|dropped| dropped.volume == volume);
        known && self.dropped.remove(&replica).is_some()
    }
}

impl Catalogue {
    /// What a node is used for.
    #[must_use]
    pub fn scheduling_state(&self, node: NodeId) -> SchedulingState {
        self.repair_state.scheduling_states.get(&node).copied().unwrap_or_default()
    }

    /// The node where a detached volume has an engine until it is whole.
    #[must_use]
    pub fn maintenance_attachment(&self, volume: VolumeId) -> Option<NodeId> {
        self.repair_state.maintenance_attachment.get(&volume).copied()
    }

    /// Replicas that left their volumes and are not confirmed gone.
    pub fn dropped(&self) -> impl Iterator<Item = &DroppedReplica> {
        self.repair_state.dropped()
    }

    /// A replica on `disk` that has left its volume and was confirmed gone, if it is to be deleted again.
    /// A damaged log brings it back when it loses the deletion, and cannot be used while the replica is
    /// `suspect`. One that is not is left alone until another of its volume is to be on that disk.
    ///
    /// Only a catalogue that cannot be old may decide that.
    #[must_use]
    pub fn reappeared_replica(
        &self,
        disk: DiskId,
        (volume, replica): (VolumeId, ReplicaId),
        suspect: bool,
    ) -> Option<DroppedReplica> {
        let node = self.disk(disk)?.node;
        let set = &self.volume(volume).filter(|_| self.unconfirmed_volume(volume).is_none())?.set;
        let known = set.all().any(|copy| copy.replica == replica)
            || self.repair_state.dropped.contains_key(&replica);
        let in_the_way = set.learners.iter().any(|copy| copy.disk == disk && !copy.ready);
        let copy = ReplicaMember { replica, node, disk, ready: true };
        (!known && (suspect || in_the_way)).then_some(DroppedReplica { volume, copy })
    }

    /// Adds a learner. Only the replica that it `replaces` may be on the same node.
    pub(super) fn add_replica(
        &mut self,
        volume: VolumeId,
        generation: Generation,
        member: ReplicaMember,
        replaces: Option<ReplicaId>,
    ) -> Result<CommandOutcome, Rejected> {
        let no = |cause: &str| Err(Rejected::Members(cause.to_owned()));
        match self.disks.get(&member.disk) {
            Some(disk) if disk.node == member.node => {}
            Some(disk) => return Err(Rejected::DiskElsewhere { disk: disk.id, node: disk.node }),
            None => return Err(Rejected::NoDisk(member.disk)),
        }
        let is_it = |held: &ReplicaMember| held.replica == member.replica;
        self.require_confirmed(volume)?;
        let known = self.volumes().any(|held| held.id != volume && held.set.all().any(is_it))
            || self.repair_state.dropped.contains_key(&member.replica);
        let held = self.active(volume)?;
        if held.set.all().any(|copy| is_it(copy) && copy.disk == member.disk) {
            return Ok(CommandOutcome::Volume(held.clone()));
        }
        check_generation(&held.set, generation)?;
        if known || held.set.all().any(is_it) {
            return no("each member must have a unique replica id");
        }
        let is_crowded =
            held.set.all().any(|copy| copy.node == member.node && Some(copy.replica) != replaces);
        if is_crowded && !mutant::active(Mutant::OvertakenPlanAccepted) {
            return no("each member must be on a different node");
        }
        check_capacity(
            held.set.all().count(),
            COPIES_MAX,
            "replicas per volume, including learners",
        )?;
        held.set.learners.push(ReplicaMember { ready: false, ..member });
        held.set.generation = held.set.generation.next();
        let now = held.clone();
        if let Some(old) = replaces {
            self.placement.mark(old, ReplicaMove { volume, to: member.disk });
        }
        Ok(CommandOutcome::Volume(now))
    }

    pub(super) fn drop_replica(
        &mut self,
        volume: VolumeId,
        generation: Generation,
        replica: ReplicaId,
    ) -> Result<CommandOutcome, Rejected> {
        self.require_confirmed(volume)?;
        let dropped = self.repair_state.dropped.len();
        let held = self.active(volume)?;
        let counts = held.set.members.iter().position(|copy| copy.replica == replica);
        if let Some(at) = counts.filter(|_| mutant::active(Mutant::DropsWhatCounts)) {
            let copy = held.set.members.remove(at);
            let now = held.clone();
            self.repair_state.dropped.insert(replica, DroppedReplica { volume, copy });
            return Ok(CommandOutcome::Volume(now));
        }
        let Some(at) = held.set.learners.iter().position(|copy| copy.replica == replica) else {
            return match counts.is_some() {
                true => Err(Rejected::Members("a voting replica cannot be dropped".to_owned())),
                // It was, perhaps by an earlier copy of this question.
                false => Ok(CommandOutcome::Volume(held.clone())),
            };
        };
        check_generation(&held.set, generation)?;
        check_capacity(dropped, DROPPED_MAX, "replicas whose deletion is unconfirmed")?;
        let copy = held.set.learners.remove(at);
        held.set.generation = held.set.generation.next();
        let now = held.clone();
        self.repair_state.dropped.insert(replica, DroppedReplica { volume, copy });
        self.placement.forget_replica(replica);
        Ok(CommandOutcome::Volume(now))
    }

    pub(super) fn attach_for_maintenance(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        node: Option<NodeId>,
    ) -> Result<CommandOutcome, Rejected> {
        if let Some(node) = node.filter(|node| !self.nodes.contains_key(node)) {
            return Err(Rejected::NoNode(node));
        }
        let held = self.active(volume)?.clone();
        if let Some(attached) = held.attached {
            return Err(Rejected::Attached(attached.node));
        }
        if held.epoch != epoch {
            return Err(Rejected::EpochMoved { held: held.epoch, expected: epoch });
        }
        match node {
            Some(node) => self.repair_state.maintenance_attachment.insert(volume, node),
            None => self.repair_state.maintenance_attachment.remove(&volume),
        };
        Ok(CommandOutcome::Volume(held))
    }

    pub(super) fn set_scheduling_state(
        &mut self,
        node: NodeId,
        duty: SchedulingState,
    ) -> Result<CommandOutcome, Rejected> {
        let Some(known) = self.nodes.get(&node) else { return Err(Rejected::NoNode(node)) };
        match duty {
            SchedulingState::Full => self.repair_state.scheduling_states.remove(&node),
            SchedulingState::Cordoned | SchedulingState::Draining => {
                self.repair_state.scheduling_states.insert(node, duty)
            }
        };
        Ok(CommandOutcome::Node(known.clone()))
    }

    pub(super) fn set_replicas(
        &mut self,
        volume: VolumeId,
        replicas: u8,
        min_replicas: u8,
    ) -> Result<CommandOutcome, Rejected> {
        check_numbers(replicas, min_replicas)?;
        let held = self.active(volume)?;
        (held.replicas, held.min_replicas) = (replicas, min_replicas);
        Ok(CommandOutcome::Volume(held.clone()))
    }

    /// The node that may have an engine of a volume.
    #[must_use]
    pub fn engine_node(&self, volume: &Volume) -> Option<NodeId> {
        volume
            .attached
            .map(|attached| attached.node)
            .or_else(|| self.maintenance_attachment(volume.id))
    }
}

/// How many replicas a volume can have, and at least.
pub(super) fn check_numbers(replicas: u8, min_replicas: u8) -> Result<(), Rejected> {
    let no = |cause: &str| Err(Rejected::Members(cause.to_owned()));
    if !(1..=MEMBERS_MAX).contains(&usize::from(replicas)) {
        return no("a volume must have 1 to 7 replicas");
    }
    if !(1..=replicas).contains(&min_replicas) {
        return no("the minimum number of replicas must be between 1 and the number of replicas");
    }
    Ok(())
}

pub(super) fn check_generation(set: &ReplicaSet, expected: Generation) -> Result<(), Rejected> {
    match set.generation == expected || mutant::active(Mutant::OvertakenPlanAccepted) {
        true => Ok(()),
        false => Err(Rejected::GenerationMoved { held: set.generation, expected }),
    }
}
