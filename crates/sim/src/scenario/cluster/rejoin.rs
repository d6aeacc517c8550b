//! Recovery of a replica with a damaged log. Its node gives it an upper bound for its lost
//! promises, and resets it once the catalogue no longer lists it as a voter.

use super::{World, machine::Process, proposals::RequestPurpose};
use crate::metadata::CommandResult;
use holdfast_meta::{Command, CommandOutcome, Rejected, StripeRef};
use holdfast_reconcile::may_reset;
use holdfast_types::{DiskId, Epoch, Generation, ReplicaId, StripeId};

/// A generation that no set has. A change that expects it is rejected with the current epoch, which
/// serves as a linearizable read.
const NO_GENERATION: Generation = Generation::new(u64::MAX);

impl World {
    /// Reads the current epoch for a replica that may have lost its promises.
    pub(super) fn read_epoch(&mut self, node: usize, process: &mut Process, stripe: StripeRef<'_>) {
        let members = stripe.set.members.iter().map(|member| member.replica).collect();
        let (epoch, generation) = (Epoch::ZERO, NO_GENERATION);
        let command = Command::ChangeSet { stripe: stripe.id, epoch, generation, members };
        self.change_own_set(node, process, stripe.id, command);
    }

    /// Proposes a replica set change for a damaged replica, one at a time for each volume.
    pub(super) fn change_own_set(
        &mut self,
        node: usize,
        process: &mut Process,
        id: StripeId,
        command: Command,
    ) {
        let own = process.pending.values().filter(|pending| pending.attached_volume.is_none());
        if !own.filter_map(RequestPurpose::epoch).any(|(stripe, _)| stripe == id) {
            self.ask(node, process, command, None);
        }
    }

    /// Handles the reply to a request made for a damaged replica.
    pub(super) fn rejoin_answered(
        &mut self,
        node: usize,
        process: &mut Process,
        (id, generation): (StripeId, Generation),
        answer: CommandResult,
    ) {
        let Some((disk, report)) = process.replicas(id).find(|(_, report)| report.suspect) else {
            return;
        };
        let replica = report.replica;
        match answer {
            Err(Rejected::EpochMoved { held, .. }) if generation == NO_GENERATION => {
                self.set_floor(node, process, disk, (id, replica), held);
            }
            Err(Rejected::GenerationMoved { .. }) if generation == NO_GENERATION => {
                self.set_floor(node, process, disk, (id, replica), Epoch::ZERO);
            }
            Ok(CommandOutcome::Volume(volume)) if may_reset(volume.epoch, &volume.set, &report) => {
                let epoch = volume.epoch;
                self.counters.rejoins += 1;
                self.trace.note(&[64, node as u64, epoch.get()], || {
                    format!("{node}: replica of {id} starts over above {}", report.applied_lsn)
                });
                // If the disk has failed, the next process retries.
                let _ = process.core.of_disk(disk).reset_replica(disk, id, replica, epoch);
            }
            _ => {}
        }
    }

    fn set_floor(
        &mut self,
        node: usize,
        process: &mut Process,
        disk: DiskId,
        (id, replica): (StripeId, ReplicaId),
        epoch: Epoch,
    ) {
        self.trace.note(&[65, node as u64, epoch.get()], || {
            format!("{node}: replica {replica} of {id} is told of epoch {epoch}")
        });
        // If the disk has failed, the next process retries.
        let _ = process.core.of_disk(disk).set_floor(disk, id, replica, epoch);
    }
}
