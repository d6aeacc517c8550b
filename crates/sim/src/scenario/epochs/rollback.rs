//! Replicas that are restored from an image amid the random steps (ADR 0102). Each rollback stays
//! outside the window that `docs/correctness.md` states, so nothing committed may be lost.

use super::{VOLUME, World};
use crate::{disk::SimDisk, invariants::Violation};
use holdfast_engine::core::MemberId;
use holdfast_meta::{Command, ProgressChange};
use std::ops::Range;

const ROLLBACKS: u32 = 3;
/// The steps before an image, between it and the rollback, and after that.
const STEPS: Range<u64> = 20..250;
/// The share of steps after which the newest engine's progress is recorded.
const RECORD_PERCENT: u32 = 2;

impl World {
    pub(super) fn roll_back_replicas(&mut self, members: usize) -> Result<(), Violation> {
        self.bootstrap(members)?;
        for _ in 0..ROLLBACKS {
            self.quiesce()?;
            self.take_steps()?;
            let member = self.rng.within(0..members as u64) as usize;
            let image = self.replicas[member].disk.power_cut(self.rng.bits());
            self.take_steps()?;
            self.answer_proposal(self.engines.len() - 1)?;
            if self.has_other_holder(member) {
                self.restore(member, image)?;
            }
            self.take_steps()?;
        }
        self.quiesce()
    }

    fn take_steps(&mut self) -> Result<(), Violation> {
        for _ in 0..self.rng.within(STEPS) {
            self.step()?;
            if self.rng.percent(RECORD_PERCENT) {
                self.record_progress(self.engines.len() - 1);
            }
        }
        Ok(())
    }

    pub(super) fn record_progress(&mut self, number: usize) {
        let replica = |id: MemberId| Some(self.replicas[usize::from(id.0)].id);
        let engine = &self.engines[number];
        let (node, reports) = (engine.node, engine.core.progress(replica).into_iter().collect());
        self.accepted(&Command::Progress(ProgressChange::Record { node, log_index: 0, reports }));
    }

    /// Whether a voter other than `member` holds every committed record.
    fn has_other_holder(&self, member: usize) -> bool {
        let volume = self.metadata.catalogue().stripe(VOLUME);
        let votes = |id| volume.is_some_and(|it| it.set.members.iter().any(|it| it.replica == id));
        self.replicas.iter().enumerate().any(|(at, replica)| {
            let holds = self.reference_log.holds(replica.durable(), self.reference_log.committed());
            at != member && votes(replica.id) && holds
        })
    }

    /// Restores a replica, while all engines crash. Either its whole node goes back, and finds that
    /// out, or only its disk, after the engines have had the time to record their progress.
    fn restore(&mut self, member: usize, image: SimDisk) -> Result<(), Violation> {
        let is_whole_node = self.rng.percent(50);
        for number in 0..self.engines.len() {
            self.disconnect(number, member)?;
            if !is_whole_node {
                self.record_progress(number);
            }
            self.crash_engine(number)?;
        }
        self.restore_disk(member, image)?;
        if is_whole_node {
            let replicas = vec![(VOLUME, self.replicas[member].id)];
            self.accepted(&Command::Progress(ProgressChange::RolledBack(replicas)));
        }
        self.start_next_epoch()
    }

    pub(super) fn crash_engine(&mut self, number: usize) -> Result<(), Violation> {
        (self.engines[number].over, self.engines[number].proposed) = (true, None);
        (0..self.replicas.len()).try_for_each(|member| self.disconnect(number, member))
    }

    pub(super) fn restore_disk(&mut self, member: usize, image: SimDisk) -> Result<(), Violation> {
        self.trace.note(&[26, member as u64], || format!("replica {member} is rolled back"));
        (self.replicas[member].disk, self.promised[member]) = (image, Default::default());
        self.lose_power(member)
    }
}
