//! A volume's life: attachment, epochs, growth, deletion.

use super::limits::{VOLUMES_MAX, check_capacity, check_size};
use super::{Attachment, Catalogue, IndexKey, LifecyclePhase, ReplicaMember, Volume};
use crate::{Access, CommandOutcome, CommandResult, Rejected, Stripe};
use holdfast_types::{
    AttachmentNo, Epoch, NodeId, ReplicaId, StripeId, VolumeId,
    mutant::{self, Mutant},
};

impl Catalogue {
    /// Checks that the catalogue has room for `more` stripes.
    ///
    /// # Errors
    /// The catalogue holds as many volumes as it can, including those that are being deleted.
    pub(super) fn check_room_for_stripes(&self, more: usize) -> Result<(), Rejected> {
        check_capacity(self.stripe_count() + more - 1, VOLUMES_MAX, "volumes")
    }

    /// Checks that the disk of a new replica exists and belongs to the replica's node.
    pub(super) fn check_location(&self, member: &ReplicaMember) -> Result<(), Rejected> {
        match self.known_part(member.disk)?.drive {
            drive if drive.node == member.node => Ok(()),
            drive => Err(Rejected::DiskElsewhere { drive: drive.id, node: drive.node }),
        }
    }

    /// Whether the replica set of any volume lists this replica.
    pub(super) fn is_listed(&self, replica: ReplicaId) -> bool {
        self.volumes.find(IndexKey::Replica(replica)).next().is_some()
    }

    pub(super) fn delete_volume(&mut self, id: VolumeId) -> CommandResult {
        let volume = self.addressable(id).ok_or(Rejected::NoVolume(id))?;
        // This is a retry, or has lost a race with another deletion. Only a purge ends the stay.
        if volume.is_in_trash() {
            return Ok(CommandOutcome::Volume(volume.summary()));
        }
        volume.check_unused()?;
        self.give_up_data(id)
    }

    /// Deletes a volume's current data, and its replicas unless its snapshots need them.
    pub(super) fn give_up_data(&mut self, id: VolumeId) -> CommandResult {
        let volume = self.volume(id).ok_or(Rejected::NoVolume(id))?;
        if self.snapshots_of(id).next().is_none() && !volume.snapshots_unchecked
            || self.is_forgettable(volume)
        {
            return Ok(self.purge_volume(volume.clone()));
        }
        self.retain_volume(id)
    }

    /// Starts the deletion of a volume's replicas, with all snapshots that they hold.
    pub(super) fn purge_volume(&mut self, volume: Volume) -> CommandOutcome {
        let id = volume.id;
        self.snapshots.remove_all(id);
        if let Some(view) = self.drill_view(id).cloned() {
            self.drop_drill_job(view);
        }
        let deleted = Volume {
            phase: LifecyclePhase::Deleting,
            reservations: volume.reservations.clone(),
            // The gate compares it with the replicas' labels.
            trash_version: volume.trash_version,
            ..volume.reduced()
        };
        if self.rebalance().volumes.contains(&id) {
            self.cluster_mut().rebalance.volumes.remove(&id);
        }
        self.store(deleted)
    }

    pub(super) fn replica_ready(&mut self, stripe: StripeId, replica: ReplicaId) -> CommandResult {
        let (volume, mut held) = self.active_stripe(stripe)?;
        let member = held.set.all_mut().find(|member| member.replica == replica);
        member.ok_or(Rejected::NoReplica { volume: volume.id, replica })?.ready = true;
        Ok(self.store_stripe(volume, held))
    }

    pub(super) fn replica_gone(&mut self, stripe: StripeId, replica: ReplicaId) -> CommandResult {
        if self.dropped.get(replica).is_some_and(|dropped| dropped.stripe == stripe) {
            self.dropped.remove(replica);
            self.remember_unlisted(replica);
        } else if let Some(mut held) = self.stripe(stripe).map(|it| it.volume.clone()) {
            if held.phase == LifecyclePhase::Active {
                return Err(Rejected::InUse(held.id));
            }
            // Every backup deletes a view, and those would displace the replicas that hold data.
            if !held.name.is_snapshot_view() && held.copies().any(|it| it.replica == replica) {
                self.remember_unlisted(replica);
            }
            for Stripe { set, .. } in held.stripes.iter_mut().filter(|it| it.id == stripe) {
                set.members.retain(|member| member.replica != replica);
                set.learners.retain(|member| member.replica != replica);
            }
            self.store_or_remove(held);
        }
        Ok(CommandOutcome::Gone)
    }

    /// Stores a volume that has lost replicas. A deleted volume disappears with its last replica.
    pub(super) fn store_or_remove(&mut self, mut volume: Volume) {
        if volume.phase == LifecyclePhase::Deleting {
            self.remember_deleted(&volume);
            for gone in volume.stripes.extract_if(.., |it| it.set.all().next().is_none()) {
                self.volume_progress.remove(gone.id);
                volume.reservations.take_if(|_| gone.id.is_first());
            }
        }
        match volume.stripes.is_empty() {
            true => self.volumes.remove(volume.id),
            false => self.volumes.put(volume),
        }
    }

    pub(super) fn attach(
        &mut self,
        volume: VolumeId,
        node: NodeId,
        access: Access,
    ) -> CommandResult {
        let at = |read_only| Attachment { node, read_only };
        match access {
            Access::Exclusive { read_only } => self.attach_for(node, volume, at(read_only), true),
            Access::Unnumbered { read_only } => self.attach_for(node, volume, at(read_only), false),
            Access::Shared { read_only } => self.attach_shared(volume, at(read_only)),
            Access::Restricted { engine, shared, read_only } => {
                self.attach_restricted(volume, node, Attachment { node: engine, read_only }, shared)
            }
            Access::Reader => self.attach_reader(volume, node),
            Access::NvmePath => {
                self.set_relay(volume, node, true)?;
                self.update(volume, |it| _ = it.nvme_paths.insert(node))
            }
        }
    }

    /// Replaces a volume's attachment. The new one is numbered if `numbered` is set or if any earlier one
    /// was. It keeps its number if the `holder`, which need not run the engine, already holds it alone.
    pub(super) fn attach_for(
        &mut self,
        holder: NodeId,
        volume: VolumeId,
        attachment: Attachment,
        numbered: bool,
    ) -> CommandResult {
        self.known_node(attachment.node)?;
        let mut held = self.active(volume)?;
        held.check_attachable(attachment)?;
        let continues = held.attached.is_some()
            && held.shared_attachments.is_empty()
            && held.attachment_generation.is_some_and(|last| last.node == holder);
        if !continues && (numbered || self.last_attachment_no != AttachmentNo::ZERO) {
            self.begin_attachment(&mut held, holder);
        }
        held.maintenance_node = None;
        held.replace_attachment(Some(attachment));
        Ok(self.store(held))
    }

    pub(super) fn detach(&mut self, volume: VolumeId) -> CommandResult {
        self.update(volume, |held| held.replace_attachment(None))
    }

    /// Grants the next epoch by compare-and-swap, so that each epoch has only one writer (I1).
    pub(super) fn grant_epoch(
        &mut self,
        volume: VolumeId,
        node: NodeId,
        expected: Epoch,
    ) -> CommandResult {
        let mut held = self.active(volume)?;
        let at = self.engine_node(&held);
        if at != Some(node) {
            return Err(Rejected::NotAttached(at));
        }
        held.check_epoch(expected)?;
        self.require_confirmed(volume)?;
        if held.epoch == Epoch::ZERO || !mutant::active(Mutant::EpochGrantedTwice) {
            held.epoch = held.epoch.next();
        }
        Ok(self.store(held))
    }

    pub(super) fn resize(&mut self, volume: VolumeId, size_bytes: u64) -> CommandResult {
        check_size(size_bytes)?;
        let mut held = self.active(volume)?;
        held.check_writable()?;
        if size_bytes < held.size_bytes {
            return Err(Rejected::Shrinks { held_bytes: held.size_bytes });
        }
        let before = held.replica_bytes();
        held.size_bytes = size_bytes;
        self.check_overcommit(&held, held.replica_bytes() - before)?;
        Ok(self.store(held))
    }
}

impl Volume {
    /// This volume with only the fields that the summaries of its stripes have.
    #[must_use]
    pub fn reduced(&self) -> Self {
        let reduce = |it: &Stripe| Stripe::new(it.id, it.history, it.set.clone(), it.min_replicas);
        Self { stripes: self.stripes.iter().map(reduce).collect(), ..self.summary().into() }
    }

    /// Checks that nothing forbids the volume's deletion.
    pub(super) fn check_unused(&self) -> Result<(), Rejected> {
        if self.settings.deletion_protection {
            return Err(Rejected::DeletionProtected(self.name.clone()));
        }
        self.check_detached()?;
        if !self.jobs.backups.is_empty() {
            return Err(crate::BackupRejection::Uploading(self.name.clone()).into());
        }
        Ok(())
    }

    pub(super) fn check_detached(&self) -> Result<(), Rejected> {
        self.attached.map_or(Ok(()), |at| Err(Rejected::Attached(self.reported_node(at))))
    }

    /// Sets or clears the attachment, and ends everything that depended on the previous one.
    pub(super) fn replace_attachment(&mut self, attachment: Option<Attachment>) {
        self.attached = attachment;
        self.engine_move = None;
        self.relays.clear();
        self.readers.clear();
        self.nvme_paths.clear();
        self.shared_attachments.clear();
        self.restricted_users.clear();
    }

    pub(super) fn check_epoch(&self, expected: Epoch) -> Result<(), Rejected> {
        match self.epoch == expected {
            true => Ok(()),
            false => Err(Rejected::EpochMoved { held: self.epoch, expected }),
        }
    }
}
