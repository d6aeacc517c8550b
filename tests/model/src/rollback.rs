//! Replicas that are restored from an image, and the records that protect against them (ADR 0102).

use crate::log::Log;
use crate::model::Protocol;
use crate::mutant::Mutant;
use crate::state::{Health, Link, Replica, State};

impl Protocol {
    /// Records the latest engine's commit LSN, which also ends the doubts.
    pub(crate) fn record(&self, state: &State, at: usize) -> Option<State> {
        let engine = &state.engines[at];
        if engine.epoch < state.epoch || engine.commit <= engine.base {
            return None;
        }
        let mut next = State { recorded: engine.commit, ..state.clone() };
        next.replicas.iter_mut().for_each(|replica| replica.doubted = false);
        Some(next)
    }

    /// Restores a replica, whose node also restores its promise from the catalogue. The stated window
    /// is left out: an unnoticed rollback of records that were not recorded yet.
    pub(crate) fn roll_back(
        &self,
        state: &State,
        r: usize,
        last: u8,
        is_noticed: bool,
    ) -> Option<State> {
        let is_in_window = !is_noticed && state.replicas[r].log.len() > state.recorded;
        if is_in_window || state.replicas.iter().any(|replica| replica.health != Health::Whole) {
            return None;
        }
        let mut next = state.clone();
        let replica = &mut next.replicas[r];
        replica.log.truncate(last);
        (replica.durable, replica.applied) = (last, replica.applied.min(last));
        (replica.health, replica.doubted) = (Health::Reset, is_noticed && replica.member);
        for view in &mut replica.views {
            (view.link, view.matched) = (Link::None, 0);
        }
        self.restart(&mut next, r);
        Some(next)
    }

    /// Whether recovery counts the log of `replica`, as far as rollbacks are concerned.
    pub(crate) fn counts_log(&self, state: &State, at: usize, replica: &Replica) -> bool {
        let has_answered =
            |it: &Replica| !it.views[at].current || it.views[at].link >= Link::Suspect;
        !replica.doubted
            || state.replicas.iter().all(has_answered)
            || self.bounds.breaks(Mutant::RolledBackLogCounted)
    }

    /// Whether `log` can contain the recorded commit.
    pub(crate) fn reaches_record(&self, state: &State, log: &Log) -> bool {
        let epoch = state.committed.at(state.recorded).epoch();
        log.last_epoch() >= epoch && log.len() >= state.recorded
            || self.bounds.breaks(Mutant::RecordedCommitIgnored)
    }
}
