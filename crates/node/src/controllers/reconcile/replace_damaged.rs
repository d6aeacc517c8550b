//! A replica of this node whose map was damaged is never trusted again: it leaves its volume, and another one is built
//! from the others, here or elsewhere.

use super::Reconciler;
use holdfast_meta::{Command, ReplicaMember, Volume};

impl Reconciler {
    /// Whether the metadata group answered, or was not needed.
    pub(super) async fn replace_damaged_replica(
        &mut self,
        volume: &Volume,
        copy: &ReplicaMember,
    ) -> bool {
        let (id, replica, name) = (volume.id, copy.replica, &volume.name);
        if self.suspect.insert(replica) {
            let alone = volume.set.all().count() == 1;
            let next = match alone {
                true => "it is the only replica, so restore the volume from a backup",
                false => "a replacement is built from the other replicas",
            };
            tracing::error!(volume = %id, %name, %replica, disk = %copy.disk, "a page of the replica's map is damaged; {next}");
            self.cluster.events.record(format!(
                "volume {name}: a page of the map of this node's replica is damaged; {next}"
            ));
        }
        // Its engine has it leave the set first, as soon as that can do without it.
        if !volume.set.learners.iter().any(|learner| learner.replica == replica) {
            let unused = self.cluster.catalogue().engine_node(volume).is_none();
            let mut others = volume.set.members.iter().filter(|other| other.replica != replica);
            return match others.next() {
                Some(other) if unused => {
                    let (epoch, node) = (volume.epoch, Some(other.node));
                    self.propose(Command::MaintenanceAttach { volume: id, epoch, node }).await
                }
                _ => true,
            };
        }
        let generation = volume.set.generation;
        self.propose(Command::DropReplica { volume: id, generation, replica }).await
    }
}
