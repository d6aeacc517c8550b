//! Nodes delete the replicas that their volumes no longer list. The production
//! [`Catalogue::may_delete`] decides, and I13 checks each decision against the model.

use super::{
    World,
    checker::end_of,
    machine::{MachineState, Process},
};
use crate::invariants::i13_last_copy_is_kept;
use holdfast_meta::{Catalogue, Command, DroppedReplica, ReplicaState, RetainReason};
use holdfast_replica::VolumeReport;
use holdfast_types::{NodeId, StripeId};

impl World {
    /// Deletes the retired replicas on a node, and reports those that are gone.
    pub(super) fn delete_retired(&mut self, node: usize, process: &mut Process, me: NodeId) {
        // The decision needs a linearizable read of the catalogue.
        if !self.reaches_metadata(node) || self.metadata.is_away() || !self.is_of_this_group(node) {
            return;
        }
        for retired in candidates(&process.view, process, me) {
            let DroppedReplica { stripe, copy } = retired;
            let disk_store = process
                .core
                .disk_stores()
                .find(|(_, disk_store)| disk_store.disk_id() == copy.disk);
            let Some((_, disk_store)) =
                disk_store.filter(|(_, disk_store)| disk_store.failure().is_none())
            else {
                continue;
            };
            if let Some(held) =
                disk_store.volume_report(stripe).filter(|it| it.replica == copy.replica)
            {
                let now = self.metadata.catalogue();
                if now.retired(copy.disk, (stripe, copy.replica), held.suspect).is_none() {
                    continue;
                }
                let answers = |peer: usize| {
                    self.machines[peer].state == MachineState::Up
                        && self.net.conditions().connects(node, peer)
                };
                let others = self.replicas_on((node, process), stripe, answers);
                let others: Vec<_> = others.iter().map(state).collect();
                match now.may_delete(stripe, &state(&held), &others) {
                    Ok(()) => {
                        self.delete(node, process, retired, &held);
                        continue;
                    }
                    Err(RetainReason::Listed) => {}
                    Err(_) => continue,
                }
            }
            self.propose_once(
                node,
                process,
                Command::ReplicaGone { stripe, replica: copy.replica },
            );
        }
    }

    fn delete(
        &mut self,
        node: usize,
        process: &mut Process,
        retired: DroppedReplica,
        held: &VolumeReport,
    ) {
        let DroppedReplica { stripe, copy } = retired;
        if let Some(index) = self.volume_of(stripe).filter(|_| state(held).intact) {
            let all = self.replicas_on((node, process), stripe, |_| true);
            let others = all.iter().filter(|it| it.replica != copy.replica && state(it).intact);
            let others: Vec<_> = others.map(|it| end_of(it, it.last_lsn)).collect();
            let (reference_log, end) =
                (&self.volumes[index].reference_log, end_of(held, held.last_lsn));
            let kept = i13_last_copy_is_kept::check_deleted(
                (stripe, copy.replica),
                reference_log,
                end,
                &others,
            );
            self.pending_violation = self.pending_violation.take().or(kept.err());
        }
        self.backups.note_deleted(copy.replica);
        let now_ms = self.time_at(node).boot_ms;
        // The shard refuses while a local engine uses the replica. The next round retries.
        let _ = match held.suspect {
            true => {
                process.core.of_disk(copy.disk).abandon_replica(copy.disk, stripe, copy.replica)
            }
            false => process.core.of_disk(copy.disk).delete_replica(copy.disk, stripe, now_ms),
        };
    }

    /// The replicas of a volume on the working disks of `node` and of the running peers that
    /// `include` selects.
    fn replicas_on(
        &self,
        (node, process): (usize, &Process),
        stripe: StripeId,
        include: impl Fn(usize) -> bool,
    ) -> Vec<VolumeReport> {
        let peers = (0..self.machines.len()).filter(|peer| *peer != node && include(*peer));
        let processes = peers.filter_map(|peer| self.machines[peer].process.as_deref());
        let disk_stores = processes.chain([process]).flat_map(|process| process.core.disk_stores());
        let working = disk_stores.filter(|(_, disk_store)| disk_store.failure().is_none());
        working.filter_map(|(_, disk_store)| disk_store.volume_report(stripe)).collect()
    }
}

fn candidates(view: &Catalogue, process: &Process, me: NodeId) -> Vec<DroppedReplica> {
    let mut found: Vec<DroppedReplica> = view.dropped().copied().collect();
    for (_, disk_store) in process.core.disk_stores() {
        found.extend(disk_store.volumes().into_iter().filter_map(|held| {
            view.reappeared_replica(disk_store.disk_id(), (held.stripe, held.replica), held.suspect)
        }));
    }
    found.retain(|retired| retired.copy.node == me);
    found
}

fn state(held: &VolumeReport) -> ReplicaState {
    ReplicaState {
        replica: held.replica,
        history: held.history,
        last: held.last_lsn,
        last_epoch: super::checker::end_of(held, held.last_lsn).epoch,
        commit: held.commit_lsn,
        intact: !held.suspect && !held.map_lost && held.fetched_lsn <= held.last_lsn,
    }
}
