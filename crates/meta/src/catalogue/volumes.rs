//! A volume's life: creation, attachment, epochs, growth, deletion.

use super::limits::{VOLUMES_MAX, check_block, check_capacity, check_size};
use super::repair_state::check_numbers;
use super::{Attachment, AttachmentGeneration, Catalogue, LifecyclePhase, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{
    Epoch, NodeId, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};
use std::collections::BTreeSet;

impl Catalogue {
    pub(super) fn create_volume(&mut self, volume: Volume) -> Result<CommandOutcome, Rejected> {
        if self.volumes.contains_key(&volume.id) {
            return Err(Rejected::Exists(volume.id));
        }
        if self.by_name(&volume.name).is_some() {
            return Err(Rejected::NameTaken(volume.name));
        }
        check_size(volume.size_bytes)?;
        check_block(volume.logical_block_bytes)?;
        self.check_first_set(&volume)?;
        check_capacity(self.volumes.len(), VOLUMES_MAX, "volumes")?;
        self.volumes.insert(volume.id, volume.clone());
        Ok(CommandOutcome::Volume(volume))
    }

    fn check_first_set(&self, volume: &Volume) -> Result<(), Rejected> {
        let no = |cause: &str| Err(Rejected::Members(cause.to_owned()));
        let members = &volume.set.members;
        check_numbers(volume.replicas, volume.min_replicas)?;
        if usize::from(volume.replicas) != members.len() {
            return no("a new volume must have one member for each replica");
        }
        let nodes: BTreeSet<_> = members.iter().map(|member| member.node).collect();
        if nodes.len() != members.len() {
            return no("each member must be on a different node");
        }
        for member in members {
            match self.disks.get(&member.disk) {
                Some(disk) if disk.node == member.node => {}
                Some(disk) => {
                    return Err(Rejected::DiskElsewhere { disk: disk.id, node: disk.node });
                }
                None => return Err(Rejected::NoDisk(member.disk)),
            }
        }
        let new: BTreeSet<_> = members.iter().map(|member| member.replica).collect();
        let mut known = self.volumes().flat_map(|v| v.set.all());
        if new.len() != members.len() || known.any(|member| new.contains(&member.replica)) {
            return no("each member must have a unique replica id");
        }
        Ok(())
    }

    pub(super) fn delete_volume(&mut self, id: VolumeId) -> Result<CommandOutcome, Rejected> {
        let Some(volume) = self.volumes.get_mut(&id) else { return Err(Rejected::NoVolume(id)) };
        if let Some(attached) = volume.attached {
            return Err(Rejected::Attached(attached.node));
        }
        volume.phase = LifecyclePhase::Deleting;
        let deleted = volume.clone();
        self.repair_state.end_maintenance(id);
        self.routes.forget_volume(id);
        self.unconfirmed.forget(id);
        self.placement.forget_volume(id);
        self.attachment_generations.forget_volume(id);
        self.usage.forget_volume(id);
        self.security.wrapped.remove(&id);
        Ok(CommandOutcome::Volume(deleted))
    }

    pub(super) fn replica_ready(
        &mut self,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Result<CommandOutcome, Rejected> {
        let held = self.active(volume)?;
        let all = held.set.members.iter_mut().chain(&mut held.set.learners);
        match all.into_iter().find(|member| member.replica == replica) {
            Some(member) => member.ready = true,
            None => return Err(Rejected::NoReplica { volume, replica }),
        }
        Ok(CommandOutcome::Volume(held.clone()))
    }

    pub(super) fn replica_gone(
        &mut self,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Result<CommandOutcome, Rejected> {
        if self.repair_state.confirm_gone(volume, replica) {
            return Ok(CommandOutcome::Gone);
        }
        match self.volumes.get_mut(&volume) {
            // The last confirmation took the volume away.
            None => Ok(CommandOutcome::Gone),
            Some(held) if held.phase == LifecyclePhase::Active => Err(Rejected::InUse(volume)),
            Some(held) => {
                held.set.members.retain(|member| member.replica != replica);
                held.set.learners.retain(|member| member.replica != replica);
                if held.set.all().next().is_none() {
                    self.volumes.remove(&volume);
                    self.reservation_tables.forget_volume(volume);
                }
                Ok(CommandOutcome::Gone)
            }
        }
    }

    pub(super) fn attach(
        &mut self,
        volume: VolumeId,
        attachment: Attachment,
    ) -> Result<CommandOutcome, Rejected> {
        if !self.nodes.contains_key(&attachment.node) {
            return Err(Rejected::NoNode(attachment.node));
        }
        match self.attachment_generations.is_empty() {
            true => self.put_attachment(volume, attachment),
            false => self.take(volume, attachment),
        }
    }

    /// Attaches a volume and counts that, unless it was given to this node last and is still attached.
    pub(super) fn take(
        &mut self,
        volume: VolumeId,
        attachment: Attachment,
    ) -> Result<CommandOutcome, Rejected> {
        if !self.nodes.contains_key(&attachment.node) {
            return Err(Rejected::NoNode(attachment.node));
        }
        let held = self.active(volume)?;
        let (was_attached, epoch) = (held.attached.is_some(), held.epoch);
        let same = |attachment_generation: AttachmentGeneration| {
            was_attached && attachment_generation.node == attachment.node
        };
        if self.is_shared(volume) || !self.attachment_generation(volume).is_some_and(same) {
            self.attachment_generations.begin(volume, attachment.node, epoch);
        }
        self.put_attachment(volume, attachment)
    }

    fn put_attachment(
        &mut self,
        volume: VolumeId,
        attachment: Attachment,
    ) -> Result<CommandOutcome, Rejected> {
        let held = self.active(volume)?;
        held.attached = Some(attachment);
        let attached = held.clone();
        self.repair_state.end_maintenance(volume);
        self.routes.forget_volume(volume);
        self.usage.end_shares(volume);
        Ok(CommandOutcome::Volume(attached))
    }

    pub(super) fn detach(&mut self, volume: VolumeId) -> Result<CommandOutcome, Rejected> {
        let held = self.active(volume)?;
        held.attached = None;
        let detached = held.clone();
        self.routes.forget_volume(volume);
        self.usage.end_shares(volume);
        Ok(CommandOutcome::Volume(detached))
    }

    /// Epochs are what makes one writer (I1): each is given out once, by compare-and-swap.
    pub(super) fn grant_epoch(
        &mut self,
        volume: VolumeId,
        node: NodeId,
        expected: Epoch,
    ) -> Result<CommandOutcome, Rejected> {
        let at = self.volumes.get(&volume).and_then(|held| self.engine_node(held));
        let held = self.active(volume)?;
        if at != Some(node) {
            return Err(Rejected::NotAttached(at));
        }
        if held.epoch != expected {
            return Err(Rejected::EpochMoved { held: held.epoch, expected });
        }
        self.require_confirmed(volume)?;
        let held = self.active(volume)?;
        if held.epoch == Epoch::ZERO || !mutant::active(Mutant::EpochGrantedTwice) {
            held.epoch = held.epoch.next();
        }
        Ok(CommandOutcome::Volume(held.clone()))
    }

    pub(super) fn resize(
        &mut self,
        volume: VolumeId,
        size_bytes: u64,
    ) -> Result<CommandOutcome, Rejected> {
        check_size(size_bytes)?;
        let held = self.active(volume)?;
        if size_bytes < held.size_bytes {
            return Err(Rejected::Shrinks { held_bytes: held.size_bytes });
        }
        held.size_bytes = size_bytes;
        Ok(CommandOutcome::Volume(held.clone()))
    }
}
