//! Dispatches commands to their handlers, and provides helpers that read and update records.

use super::{Catalogue, Cluster, LifecyclePhase, Node, Volume};
use crate::{Command, CommandOutcome, CommandResult, FeatureLevel, Rejected};
use holdfast_types::{Epoch, NodeId, VolumeId};
use std::sync::Arc;

impl Catalogue {
    /// Executes a command. If it is rejected, the catalogue does not change.
    ///
    /// The same commands in the same order give the same catalogue and the same results on every
    /// node. Repeating a command that has already taken effect succeeds, except for
    /// [`Command::CreateVolume`] and [`Command::GrantEpoch`].
    pub fn apply(&mut self, command: &Command) -> Result<CommandOutcome, Rejected> {
        // The handlers work on a clone, so they may reject a command after they have begun.
        let mut next = self.clone();
        let outcome = next.dispatch(command)?;
        next.release_copied(self);

        self.check_growth(command, &next)?;
        // Raise the stored level to the command's, which selects the tagged snapshot format. The
        // older formats would lose the state that a newer command has stored.
        let level = command.minimum_level();
        if level >= FeatureLevel::V3 && level > next.cluster.stored_level {
            next.cluster_mut().stored_level = level;
        }
        *self = next;
        Ok(outcome)
    }

    pub(super) fn dispatch(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::InitCluster { cluster } => self.init_cluster(*cluster),
            Command::PutNode(node) => self.put_node(node, false),
            Command::Compute(change) => self.change_compute(change),
            Command::ForgetNode { node } => self.forget_node(*node),
            Command::RemoveNode { node, force } => self.remove_node(*node, *force),
            Command::PutDisk(disk) => self.put_disk(disk),
            Command::RemoveDisk { drive } => self.remove_disk(*drive),
            Command::CreateVolume(new) => self.create(new),
            Command::DeleteVolume { volume } => self.delete_volume(*volume),
            Command::Provisioning(change) => self.change_provisioning(change),
            Command::Trash(change) => self.change_trash(change),
            Command::ReplicaReady { stripe, replica } => self.replica_ready(*stripe, *replica),
            Command::ReplicaGone { stripe, replica } => self.replica_gone(*stripe, *replica),
            Command::Attach { volume, node, access } => self.attach(*volume, *node, *access),
            Command::Release { volume, node } => self.release(*volume, *node),
            Command::If { volume, expected, command } => self.apply_if(*volume, expected, command),
            Command::Detach { volume } => self.detach(*volume),
            Command::GrantEpoch { volume, node, expected } => {
                self.grant_epoch(*volume, *node, *expected)
            }
            Command::ChangeSet { stripe, epoch, generation, members } => {
                self.change_set(*stripe, *epoch, *generation, members)
            }
            Command::Progress(change) => self.change_progress(change),
            Command::Resize { volume, size_bytes } => self.resize(*volume, *size_bytes),
            Command::AddReplica { stripe, generation, member } => {
                self.add_replica(*stripe, *generation, *member, None)
            }
            Command::DropReplica { stripe, generation, replica } => {
                self.drop_replica(*stripe, *generation, *replica)
            }
            Command::MaintenanceAttach { volume, epoch, node } => {
                // Release 0.7 names the stripe that needs the engine.
                self.attach_for_maintenance(volume.first_stripe().volume(), *epoch, *node)
            }
            Command::SetSchedulingState { node, state } => self.set_scheduling_state(*node, *state),
            Command::MoveEngine { volume, to } => self.move_engine(*volume, *to),
            Command::HandOver { volume, epoch, to } => self.hand_over(*volume, *epoch, *to),
            Command::Relay { volume, node, relays } => self.set_relay(*volume, *node, *relays),
            Command::MoveDisk { disk, from } => self.move_disk(disk, *from),
            Command::Reserve { volume, by, change } => {
                self.change_reservations(*volume, by, change, None)
            }
            Command::ReserveIfUnchanged { volume, by, change, expected } => {
                self.change_reservations(*volume, by, change, Some(expected))
            }
            Command::Enforce { volume, epoch, fence } => self.enforce(*volume, *epoch, *fence),
            Command::RecoverVolume { stripe, epoch, generation, replica, history } => {
                self.recover_volume(*stripe, *epoch, *generation, *replica, *history)
            }
            Command::ReportReplicas { disk, replicas } => self.report_replicas(disk, replicas),
            Command::Adopt { report, member, floor } => self.adopt(report, *member, *floor),
            Command::DeclareTags { owner, tags } => self.declare_tags(*owner, tags),
            Command::ChangeTags { owner, add, remove } => self.change_tags(*owner, add, remove),
            Command::MoveReplica { stripe, generation, replica, to } => {
                self.move_replica(*stripe, *generation, *replica, *to)
            }
            Command::SetFillLimits { drive, limits } => self.set_fill_limits(*drive, *limits),
            Command::NoteFullness { disk, fullness } => self.note_fullness(*disk, *fullness),
            Command::Rebalance { volume, wanted } => self.set_rebalance(*volume, *wanted),
            Command::Security(change) => self.change_security(change),
            Command::DrainDisk { drive, draining } => self.drain_disk(*drive, *draining),
            Command::MoveWithinNode { stripe, generation, member } => {
                self.move_within_node(*stripe, *generation, *member)
            }
            // `apply` raises the level to the command's minimum.
            Command::RaiseFeatureLevel { .. } => Ok(CommandOutcome::Done),
            Command::Snapshot(change) => self.change_snapshots(change),
            Command::Backup(change) => self.change_backups(change),
            Command::SetDefaults { two_copies } => {
                self.cluster_mut().defaults_to_two_copies = *two_copies;
                Ok(CommandOutcome::Done)
            }
            Command::ChangeSettings { volume, patch } => self.change_settings(*volume, patch),
            Command::SetReplicas { volume, replicas, min_replicas } => {
                self.set(*volume, |it| it.counts = Some((*replicas, Some(*min_replicas))))
            }
            Command::SetReplicasWithDefaultMinimum { volume, replicas } => {
                self.set(*volume, |it| it.counts = Some((*replicas, None)))
            }
            Command::SetPlacementRules { volume, rules } => {
                self.set(*volume, |it| it.rules = Some(rules.clone()))
            }
            Command::KeepLocal { volume, local } => {
                self.set(*volume, |it| it.keep_local = Some(*local))
            }
            Command::LabelVolume { volume, changes } => {
                self.set(*volume, |it| it.labels = Some(changes.clone()))
            }
            Command::SetQos { volume, qos } => self.set(*volume, |it| it.qos = Some(*qos)),
            Command::SetCrossZoneReads { volume, allowed } => {
                self.set(*volume, |it| it.cross_zone_reads = Some(*allowed))
            }
            Command::SetDeletionProtection { volume, enabled } => {
                self.set(*volume, |it| it.deletion_protection = Some(*enabled))
            }
        }
    }

    /// The volume that a command names. Release 0.7 knows a volume only by its first stripe.
    pub(super) fn addressable(&self, id: VolumeId) -> Option<&Volume> {
        self.volume(id)
            .filter(|it| it.has_first_stripe() || self.feature_level() >= FeatureLevel::V8)
    }

    /// A copy of an active volume, to be changed and passed to [`Self::store`].
    pub(super) fn active(&self, id: VolumeId) -> Result<Volume, Rejected> {
        match self.addressable(id) {
            None => Err(Rejected::NoVolume(id)),
            Some(volume) if volume.phase == LifecyclePhase::Deleting => Err(Rejected::Deleting(id)),
            Some(volume) => Ok(volume.clone()),
        }
    }

    /// A copy of an active volume, if `epoch` is that of its current engine.
    pub(super) fn reported_by(&self, id: VolumeId, epoch: Epoch) -> Result<Volume, Rejected> {
        let volume = self.active(id)?;
        volume.check_epoch(epoch)?;
        Ok(volume)
    }

    /// Copies of the volumes that match. This visits every volume, so only rare commands use it.
    pub(super) fn select(&self, matches: impl Fn(&Volume) -> bool) -> Vec<Volume> {
        self.volumes().filter(|volume| matches(volume)).cloned().collect()
    }

    /// Stores a volume, and returns the outcome that reports it.
    pub(super) fn store(&mut self, volume: Volume) -> CommandOutcome {
        let outcome = CommandOutcome::Volume(volume.summary());
        self.volumes.put(volume);
        outcome
    }

    /// Changes an active volume.
    pub(super) fn update(
        &mut self,
        id: VolumeId,
        change: impl FnOnce(&mut Volume),
    ) -> CommandResult {
        let mut volume = self.active(id)?;
        change(&mut volume);
        Ok(self.store(volume))
    }

    /// Changes each of the [selected](Self::select) volumes.
    pub(super) fn update_each(
        &mut self,
        matches: impl Fn(&Volume) -> bool,
        change: impl Fn(&mut Volume),
    ) {
        for mut volume in self.select(matches) {
            change(&mut volume);
            self.volumes.put(volume);
        }
    }

    /// A peer. Every command that gives a node an engine, a relay or a disk looks it up here.
    pub(super) fn known_node(&self, id: NodeId) -> Result<&Node, Rejected> {
        match self.node(id) {
            Some(node) if node.is_restricted() => Err(Rejected::Text(format!(
                "node {} is restricted, so volumes can only be attached to it",
                node.name
            ))),
            node => node.ok_or(Rejected::NoNode(id)),
        }
    }

    pub(super) fn update_node<T>(
        &mut self,
        id: NodeId,
        change: impl FnOnce(&mut Node) -> T,
    ) -> Result<T, Rejected> {
        let mut node = self.known_node(id)?.clone();
        let result = change(&mut node);
        self.nodes.put(id, node);
        Ok(result)
    }

    pub(crate) fn cluster_mut(&mut self) -> &mut Cluster {
        Arc::make_mut(&mut self.cluster)
    }
}
