//! The cluster, its nodes and their disks.

use super::limits::{DISKS_MAX, NODES_MAX, REMOVED_MAX, check_capacity, check_disk, check_node};
use super::{Catalogue, LifecyclePhase, Node, ReplicaMember, Volume};
use crate::{CommandOutcome, CommandResult, DiskSpec, Drive, NodeSpec, Rejected, Stripe};
use holdfast_types::{ClusterId, DriveId, NodeId};

/// The maximum number of volumes that a rejection lists.
const NAMED_MAX: usize = 5;

/// The name that a node gets after a new node at its address has taken over its name.
pub(super) fn lost_name(node: NodeId) -> String {
    format!("lost-{node}")
}

impl Catalogue {
    pub(super) fn init_cluster(&mut self, cluster: ClusterId) -> CommandResult {
        match self.cluster() {
            Some(held) if held != cluster => Err(Rejected::Cluster(held)),
            Some(_) => Ok(CommandOutcome::Cluster(cluster)),
            None => {
                // A new cluster commits its level before its id.
                let is_new = self.feature_level() >= crate::FeatureLevel::V7;
                let record = self.cluster_mut();
                (record.id, record.defaults_to_two_copies) = (Some(cluster), is_new);
                Ok(CommandOutcome::Cluster(cluster))
            }
        }
    }

    pub(super) fn put_node(&mut self, node: &NodeSpec, is_compute: bool) -> CommandResult {
        if !self.trust_store().admits(node.id) {
            return Err(Rejected::NoKey);
        }
        check_node(node)?;
        if self.was_removed(node.id) {
            return Err(Rejected::Removed(node.id));
        }
        if self.node(node.id).is_none_or(Node::is_restricted) {
            let is_replaced =
                |it: &&Node| it.is_restricted() && (it.id == node.id || it.name == node.name);
            for old in Vec::from_iter(self.all_nodes().filter(is_replaced).cloned()) {
                self.unrestrict(&old, node.id);
            }
        }
        let namesake = self.nodes.values().find(|n| n.name == node.name && n.id != node.id);
        let replaced = match namesake {
            None => None,
            // The same name and address mean the same machine, with a new id after its data was
            // wiped. The new identity takes over the name.
            Some(old) if old.peer == node.peer && !old.peer.is_empty() => Some(old.clone()),
            Some(old) => {
                return Err(Rejected::NodeNameTaken { name: node.name.clone(), holder: old.id });
            }
        };
        if self.node(node.id).is_none_or(|held| held.is_compute != is_compute) {
            let alike = self.all_nodes().filter(|it| it.is_compute == is_compute).count();
            check_capacity(alike, NODES_MAX, if is_compute { "compute nodes" } else { "nodes" })?;
        }
        if let Some(mut old) = replaced {
            // The new name contains the full id, so it is unique. A name is only a label, not an
            // identity.
            old.name = lost_name(old.id);
            self.nodes.put(old.id, old);
        }
        let held = self.node(node.id).cloned().unwrap_or_default();
        self.nodes.put(node.id, Node { is_compute, ..held.with_spec(node.clone()) });
        Ok(CommandOutcome::Node(node.clone()))
    }

    pub(super) fn remove_node(&mut self, node: NodeId, force: bool) -> CommandResult {
        let Some(held) = self.node(node).cloned() else { return Ok(CommandOutcome::Gone) };
        if held.is_restricted() {
            return self.remove_restricted(&held, force);
        }
        let holds = |volume: &&Volume| {
            volume.attached.is_some_and(|at| at.node == node)
                || volume.shared_attachments.contains_key(&node)
        };
        if let Some(volume) = self.volumes_on(node).find(holds) {
            return Err(Rejected::HoldsAttachment(volume.name.clone()));
        }
        let on_node = |member: &ReplicaMember| member.node == node;
        self.check_unused(on_node, force)?;
        self.abandon_replicas(on_node);
        let drives = self.drives().filter(|drive| drive.node == node).map(|drive| drive.id);
        Vec::from_iter(drives).into_iter().for_each(|drive| self.forget_drive(drive));
        self.nodes.remove(node);
        self.node_progress.remove(node);
        for mut volume in self.volumes_on(node).cloned().collect::<Vec<_>>() {
            volume.leave(node);
            self.volumes.put(volume);
        }
        let cluster = self.cluster_mut();
        if cluster.removed.len() == REMOVED_MAX {
            let oldest = cluster.removed.pop_front();
            cluster.forgotten.retain(|it| Some(*it) != oldest);
        }
        cluster.removed.push_back(node);
        Ok(CommandOutcome::Gone)
    }

    pub(super) fn forget_node(&mut self, node: NodeId) -> CommandResult {
        if self.node(node).is_some() {
            // Nobody can query a restricted node, so the proposer cannot know that it is down.
            self.known_node(node)?;
            self.remove_node(node, true)?;
            self.cluster_mut().forgotten.push(node);
        }
        Ok(CommandOutcome::Gone)
    }

    /// The removed nodes, and whether each was [forgotten](crate::Command::ForgetNode).
    pub fn removals(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.cluster.removed.iter().map(|id| (*id, self.cluster.forgotten.contains(id)))
    }

    pub(super) fn put_disk(&mut self, disk: &DiskSpec) -> CommandResult {
        check_disk(disk)?;
        if self.known_node(disk.node)?.is_compute {
            return Err(Rejected::Text("a compute node cannot have disks".to_owned()));
        }
        let known = self.drive(disk.id.drive());
        if let Some(held) = known.filter(|held| held.node != disk.node) {
            return Err(Rejected::DiskElsewhere { drive: held.id, node: held.node });
        }
        let specs = self.parts_of(disk.id).map(|id| DiskSpec { id, ..disk.clone() });
        let drive = specs.fold(known.cloned().unwrap_or_default(), Drive::with_spec);
        let parts_before = self.drives.record_count();
        self.drives.put(drive.id, drive);
        if self.drives.record_count() > parts_before {
            check_capacity(self.drives.record_count() - 1, DISKS_MAX, "disks")?;
            self.resolve_replica_locations();
        }
        Ok(CommandOutcome::Disk(disk.clone()))
    }

    pub(super) fn remove_disk(&mut self, drive: DriveId) -> CommandResult {
        let on_disk = |member: &ReplicaMember| member.disk.drive() == drive;
        self.check_unused(on_disk, true)?;
        self.abandon_replicas(on_disk);
        self.forget_drive(drive);
        Ok(CommandOutcome::Gone)
    }

    fn forget_drive(&mut self, drive: DriveId) {
        self.drives.remove(drive);
        let moves_there = |it: &Stripe| it.replica_moves.values().any(|to| to.drive() == drive);
        let cancel = |it: &mut Stripe| it.replica_moves.retain(|_, to| to.drive() != drive);
        let is_affected = |volume: &Volume| volume.stripes.iter().any(moves_there);
        self.update_each(is_affected, |volume| volume.stripes.iter_mut().for_each(cancel));
    }

    /// Fails if `on` selects a voter of an active volume or, unless `voters_only` is set, any
    /// listed replica.
    fn check_unused(
        &self,
        on: impl Fn(&ReplicaMember) -> bool,
        voters_only: bool,
    ) -> Result<(), Rejected> {
        let held = self.volumes().filter(|volume| {
            let has_voter = volume.phase == LifecyclePhase::Active && volume.voters().any(&on);
            has_voter || (!voters_only && volume.copies().any(&on))
        });
        let names: Vec<_> = held.map(Volume::described_name).take(NAMED_MAX + 1).collect();
        match names.as_slice() {
            [] => Ok(()),
            few if few.len() <= NAMED_MAX => Err(Rejected::HoldsReplicas(few.join(", "))),
            many => {
                let first = many[..NAMED_MAX].join(", ");
                Err(Rejected::HoldsReplicas(format!("{first} and others")))
            }
        }
    }

    /// Drops learners and unconfirmed replicas of deleted volumes that `on` selects.
    fn abandon_replicas(&mut self, on: impl Fn(&ReplicaMember) -> bool) {
        let abandoned: Vec<_> = self.dropped().map(|dropped| dropped.copy).filter(&on).collect();
        abandoned.iter().for_each(|copy| self.dropped.remove(copy.replica));
        for mut volume in self.select(|volume| volume.copies().any(&on)) {
            for stripe in &mut volume.stripes {
                for copy in stripe.set.all().filter(|copy| on(copy)) {
                    stripe.replica_moves.remove(&copy.replica);
                }
                stripe.set.learners.retain(|member| !on(member));
                if volume.phase == LifecyclePhase::Deleting {
                    stripe.set.members.retain(|member| !on(member));
                }
            }
            self.store_or_remove(volume);
        }
    }
}
