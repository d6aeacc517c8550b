//! A volume goes on from a replica of this node, as data that only others had was declared lost: the
//! replica takes the new history, in a step of its own on its disk, before any engine can have it.

use super::Reconciler;
use crate::cluster::PROPOSE_MAX;
use holdfast_meta::{ReplicaMember, Volume};
use holdfast_replica::VolumeReport;

impl Reconciler {
    /// Whether the metadata group answered, or was not needed.
    pub(super) async fn begin_history(
        &mut self,
        volume: &Volume,
        copy: &ReplicaMember,
        held: &VolumeReport,
    ) -> bool {
        let (id, replica, disk) = (volume.id, copy.replica, copy.disk);
        // One that does not know what it has promised is told that first.
        if !held.floored || self.healing.contains_key(&replica) {
            return true;
        }
        // As of now: after a start this node may have heard of an earlier history last, and a replica
        // never goes back to one.
        if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return false;
        }
        let now = self.cluster.volume(id).filter(|now| needs_new_history(now, held));
        let Some(now) = now else { return true };
        let shard = self.cluster.shard.clone();
        self.heal(replica, async move {
            let (name, history) = (now.name, now.history);
            match shard.begin_history(disk, (id, replica), now.epoch, history).await {
                Ok(()) => {
                    tracing::warn!(volume = %id, %name, %replica, %history, "the volume continues from this replica with a new history");
                }
                Err(error) => {
                    tracing::warn!(volume = %id, %name, %replica, %error, "the replica cannot begin a new history yet");
                }
            }
        });
        true
    }
}

/// Whether the catalogue has the volume go on from this replica, which has not heard of it. Until it has,
/// no engine can have changed the set: it is the only member.
pub(super) fn needs_new_history(volume: &Volume, held: &VolumeReport) -> bool {
    let only = matches!(volume.set.members.as_slice(), [only] if only.replica == held.replica);
    only && held.history != volume.history
}
