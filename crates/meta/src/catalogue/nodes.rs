//! The cluster, its nodes and their disks.

use super::limits::{DISKS_MAX, NODES_MAX, REMOVED_MAX, check_capacity, check_disk, check_node};
use super::{Catalogue, LifecyclePhase, ReplicaMember, Volume};
use crate::{CommandOutcome, Disk, Node, Rejected};
use holdfast_types::{ClusterId, DiskId, NodeId};

/// How many volumes a rejection names.
const NAMED_MAX: usize = 5;

/// What a node is called after another one at its address has taken its name.
pub(super) fn lost_name(node: NodeId) -> String {
    format!("lost-{node}")
}

impl Catalogue {
    pub(super) fn init_cluster(&mut self, cluster: ClusterId) -> Result<CommandOutcome, Rejected> {
        match self.cluster {
            Some(held) if held != cluster => Err(Rejected::Cluster(held)),
            _ => {
                self.cluster = Some(cluster);
                Ok(CommandOutcome::Cluster(cluster))
            }
        }
    }

    pub(super) fn put_node(&mut self, node: &Node) -> Result<CommandOutcome, Rejected> {
        check_node(node)?;
        if self.was_removed(node.id) {
            return Err(Rejected::Removed(node.id));
        }
        let namesake = self.nodes.values().find(|n| n.name == node.name && n.id != node.id);
        let replaced = match namesake {
            None => None,
            // It advertises the very address of its namesake: the same machine under a new
            // identity, because its data was wiped. The old identity makes room for it.
            Some(old) if old.peer == node.peer && !old.peer.is_empty() => Some(old.id),
            Some(old) => {
                return Err(Rejected::NodeNameTaken { name: node.name.clone(), holder: old.id });
            }
        };
        if !self.nodes.contains_key(&node.id) {
            check_capacity(self.nodes.len(), NODES_MAX, "nodes")?;
        }
        if let Some(old) = replaced.and_then(|id| self.nodes.get_mut(&id)) {
            // Whole ids never collide. A node's name is a label, not its identity.
            old.name = lost_name(old.id);
        }
        self.nodes.insert(node.id, node.clone());
        Ok(CommandOutcome::Node(node.clone()))
    }

    pub(super) fn remove_node(
        &mut self,
        node: NodeId,
        force: bool,
    ) -> Result<CommandOutcome, Rejected> {
        if !self.nodes.contains_key(&node) {
            return Ok(CommandOutcome::Gone);
        }
        let holds = |volume: &&Volume| {
            volume.attached.is_some_and(|at| at.node == node)
                || self.is_shared(volume.id) && self.users(volume).contains_key(&node)
        };
        if let Some(volume) = self.volumes().find(holds) {
            return Err(Rejected::HoldsAttachment(volume.name.clone()));
        }
        let on_node = |member: &ReplicaMember| member.node == node;
        self.check_unused(on_node, force)?;
        self.abandon_replicas(on_node);
        let disks: Vec<DiskId> =
            self.disks().filter(|disk| disk.node == node).map(|disk| disk.id).collect();
        disks.into_iter().for_each(|disk| self.forget_disk(disk));
        self.nodes.remove(&node);
        self.placement.forget_node(node);
        self.repair_state.forget_node(node);
        self.routes.forget_node(node);
        if self.removed.len() == REMOVED_MAX {
            self.removed.pop_front();
        }
        self.removed.push_back(node);
        Ok(CommandOutcome::Gone)
    }

    pub(super) fn put_disk(&mut self, disk: &Disk) -> Result<CommandOutcome, Rejected> {
        check_disk(disk)?;
        if !self.nodes.contains_key(&disk.node) {
            return Err(Rejected::NoNode(disk.node));
        }
        match self.disks.get(&disk.id) {
            Some(held) if held.node != disk.node => {
                return Err(Rejected::DiskElsewhere { disk: disk.id, node: held.node });
            }
            Some(_) => {}
            None => check_capacity(self.disks.len(), DISKS_MAX, "disks")?,
        }
        if self.disks.insert(disk.id, disk.clone()).is_none() {
            self.resolve_replica_locations();
        }
        Ok(CommandOutcome::Disk(disk.clone()))
    }

    pub(super) fn remove_disk(&mut self, disk: DiskId) -> Result<CommandOutcome, Rejected> {
        let on_disk = |member: &ReplicaMember| member.disk == disk;
        self.check_unused(on_disk, true)?;
        self.abandon_replicas(on_disk);
        self.forget_disk(disk);
        Ok(CommandOutcome::Gone)
    }

    fn forget_disk(&mut self, disk: DiskId) {
        self.disks.remove(&disk);
        self.placement.forget_disk(disk);
        self.drains.forget_disk(disk);
    }

    /// Whether what `on` selects holds no member of a set (unless `spare`: nor anything else).
    fn check_unused(
        &self,
        on: impl Fn(&ReplicaMember) -> bool,
        spare: bool,
    ) -> Result<(), Rejected> {
        let held = self.volumes().filter(|volume| {
            let counts =
                volume.phase == LifecyclePhase::Active && volume.set.members.iter().any(&on);
            counts || (!spare && volume.set.all().any(&on))
        });
        let names: Vec<_> = held.map(|volume| volume.name.as_str()).take(NAMED_MAX + 1).collect();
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
        self.repair_state.abandon_dropped(&on);
        for copy in self.volumes.values().flat_map(|volume| volume.set.all()) {
            if on(copy) {
                self.placement.forget_replica(copy.replica);
            }
        }
        self.volumes.retain(|_, volume| {
            volume.set.learners.retain(|member| !on(member));
            if volume.phase == LifecyclePhase::Deleting {
                volume.set.members.retain(|member| !on(member));
            }
            volume.phase == LifecyclePhase::Active || volume.set.all().next().is_some()
        });
    }
}
