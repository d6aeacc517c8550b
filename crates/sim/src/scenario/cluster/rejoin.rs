//! What a node does with a replica whose log was damaged: it tells it how high its lost
//! promises can have been, and has it start over once the catalogue has it out of the set.

use super::{World, machine::Process};
use crate::metadata::CommandResult;
use holdfast_meta::{Command, CommandOutcome, LifecyclePhase, Rejected, Volume};
use holdfast_types::{DiskId, Epoch, Generation, NodeId, ReplicaId, VolumeId};

/// Of no set. A change of it is refused, and the refusal says which epoch is in force: a
/// read of the catalogue that cannot be old.
const NO_GENERATION: Generation = Generation::new(u64::MAX);

impl World {
    /// Takes the next step for the replica here, if it is suspect.
    pub(super) fn rejoin(
        &mut self,
        node: usize,
        process: &mut Process,
        volume: &Volume,
        me: NodeId,
    ) {
        let Some((_, report)) = process.replicas(volume.id).find(|(_, report)| report.suspect)
        else {
            return;
        };
        if !volume.set.all().any(|member| (member.node, member.replica) == (me, report.replica)) {
            return;
        }
        let asks = |command: &Command| matches!(command, Command::ChangeSet { volume: of, .. } if *of == volume.id);
        if process
            .pending
            .values()
            .any(|pending| pending.attached_volume.is_none() && asks(&pending.command))
        {
            return;
        }
        let is_out = volume.set.learners.iter().any(|learner| learner.replica == report.replica);
        if report.map_lost {
            // Never trusted again: another one is built, where somebody builds any.
            let (id, replica) = (volume.id, report.replica);
            let generation = volume.set.generation;
            let command = Command::DropReplica { volume: id, generation, replica };
            let asked = process.pending.values().any(|pending| pending.command == command);
            if is_out && !asked && self.shape.replace_after_ms.is_some() {
                self.ask(node, process, command, None);
            }
            return;
        }
        let (epoch, generation) = match report.floored {
            false => (Epoch::ZERO, NO_GENERATION),
            true if is_out && report.heard >= volume.epoch => {
                // Read anew, after the engine has asked: the view here may be older, and a change
                // of an older generation would be taken for the repetition of another's.
                let Some(now) = self.volume_now(node, volume.id) else { return };
                let is_out = now.set.learners.iter().any(|out| out.replica == report.replica);
                if !is_out || report.heard < now.epoch {
                    return;
                }
                let members = now.set.members.iter().map(|member| member.replica).collect();
                let (epoch, generation) = (now.epoch, now.set.generation);
                let command = Command::ChangeSet { volume: volume.id, epoch, generation, members };
                return self.ask(node, process, command, None);
            }
            true => return,
        };
        let members = volume.set.members.iter().map(|member| member.replica).collect();
        let command = Command::ChangeSet { volume: volume.id, epoch, generation, members };
        self.ask(node, process, command, None);
    }

    /// A volume as a read that cannot be old has it; `None` while the group does not answer.
    pub(super) fn volume_now(&self, node: usize, id: VolumeId) -> Option<Volume> {
        let answers = self.reaches_metadata(node) && !self.metadata.is_away();
        let now = answers.then(|| self.metadata.catalogue().volume(id).cloned()).flatten();
        now.filter(|now| now.phase == LifecyclePhase::Active)
    }

    /// The metadata group's answer to such a question.
    pub(super) fn rejoin_answered(
        &mut self,
        node: usize,
        process: &mut Process,
        (id, epoch, generation): (VolumeId, Epoch, Generation),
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
            Ok(CommandOutcome::Volume(volume))
                if volume.epoch == epoch
                    && volume.set.learners.iter().any(|learner| learner.replica == replica) =>
            {
                self.counters.rejoins += 1;
                self.trace.note(&[64, node as u64, epoch.get()], || {
                    format!("{node}: replica of {id} starts over above {}", report.applied_lsn)
                });
                // If the disk has failed, the next process begins anew.
                let _ = process.core.reset_replica(disk, id, replica, epoch);
            }
            _ => {}
        }
    }

    fn set_floor(
        &mut self,
        node: usize,
        process: &mut Process,
        disk: DiskId,
        (id, replica): (VolumeId, ReplicaId),
        epoch: Epoch,
    ) {
        self.trace.note(&[65, node as u64, epoch.get()], || {
            format!("{node}: replica {replica} of {id} is told of epoch {epoch}")
        });
        // As above.
        let _ = process.core.set_floor(disk, id, replica, epoch);
    }
}
