//! The actions of a replica: promising, truncating, appending, flushing and restarting.

use crate::model::Protocol;
use crate::mutant::Mutant;
use crate::state::{Health, Link, Phase, PromisedTo, Replica, State};

impl Protocol {
    /// The replica promises to reject engines of lower epochs.
    pub(crate) fn fence(&self, state: &State, at: usize, r: usize) -> Option<State> {
        let (engine, replica) = (&state.engines[at], &state.replicas[r]);
        let (epoch, node) = (engine.epoch, engine.node);
        let other = matches!(replica.to, PromisedTo::Node(to) if to != node)
            && !self.bounds.breaks(Mutant::EpochGrantedTwice);
        // An engine that has noticed the restart fences the replica again.
        let again = replica.health == Health::Floored && replica.refenced_epoch < epoch;
        let asked = replica.views[at].link != Link::None && !again;
        let silent =
            replica.health == Health::Suspect && !self.bounds.breaks(Mutant::SuspectNotFloored);
        if replica.promised > epoch || replica.promised == epoch && (asked || other) || silent {
            return None;
        }
        let mut next = state.clone();
        // The promise also stops an older engine in the replica's own process.
        if let Some(home) = replica.home.filter(|home| *home != node)
            && let Some(old) = next.engine_of(home)
            && next.engines[old].epoch < epoch
        {
            next.end(old);
        }
        let replica = &mut next.replicas[r];
        if self.bounds.leases() {
            replica.record_lease_debts(node);
        }
        (replica.promised, replica.to) = (epoch, PromisedTo::Node(node));
        if !self.bounds.flushes {
            replica.promised_on_disk = epoch;
        }
        if replica.is_suspect() {
            replica.refenced_epoch = epoch;
        }
        let view = &mut replica.views[at];
        (view.link, view.matched) = (Link::Fenced, 0);
        next.note_fenced();
        Some(next)
    }

    /// Removes the replica's divergent tail, which makes its log a prefix of the engine's.
    pub(crate) fn truncate(&self, state: &State, at: usize, r: usize) -> Option<State> {
        let (engine, replica) = (&state.engines[at], &state.replicas[r]);
        let compared = replica.views[at].link == Link::Promised
            && engine.phase >= Phase::Recovering
            && replica.promised == engine.epoch;
        let common = match self.bounds.breaks(Mutant::EpochHistoryIgnored) {
            true => replica.log.len().min(engine.log.len()),
            false => replica.log.common(&engine.log),
        };
        if !compared || common < replica.applied {
            return None;
        }
        let mut next = state.clone();
        let replica = &mut next.replicas[r];
        replica.log.truncate(common);
        replica.durable = replica.durable.min(common);
        let view = &mut replica.views[at];
        (view.link, view.matched) = (Link::Streaming, common);
        Some(next)
    }

    /// Delivers the next record. The replica accepts it only if its log contains the predecessor.
    pub(crate) fn append(&self, state: &State, at: usize, r: usize) -> Option<State> {
        let (engine, replica) = (&state.engines[at], &state.replicas[r]);
        let prev = match self.bounds.flushes {
            true => replica.log.len(),
            false => replica.views[at].matched,
        };
        let accepts_epoch = replica.promised == engine.epoch
            || self.bounds.breaks(Mutant::OldEpochAccepted) && replica.promised > engine.epoch;
        let record = engine.log.at(prev + 1);
        let known = replica.log.at(prev + 1);
        let fits = replica.log.at(prev).epoch() == engine.log.at(prev).epoch()
            && prev <= replica.log.len()
            && (prev == replica.log.len() || known.epoch() == record.epoch());
        if replica.views[at].link != Link::Streaming
            || replica.is_suspect()
            || prev >= engine.log.len()
            || !accepts_epoch
            || !fits
        {
            return None;
        }
        let mut next = state.clone();
        let replica = &mut next.replicas[r];
        if prev == replica.log.len() {
            replica.log.push(record);
        }
        if !self.bounds.flushes {
            replica.durable = replica.log.len();
        }
        if !self.bounds.flushes || self.bounds.breaks(Mutant::AckBeforeFlush) {
            replica.views[at].matched = prev + 1;
        }
        Some(next)
    }

    /// Makes the replica's buffered state durable, in log order. Acknowledgements arrive
    /// immediately, and [`Protocol::commit`] models their delay.
    pub(crate) fn flush(&self, state: &State, r: usize) -> Option<State> {
        let mut next = state.clone();
        let replica = &mut next.replicas[r];
        replica.durable = replica.log.len();
        // Records that are flushed together with a new promise came from the previous engine, which
        // therefore gets the acknowledgement.
        let mut from = replica.promised_on_disk;
        match self.bounds.breaks(Mutant::PromiseNotPersisted) {
            true => from = replica.promised,
            false => replica.promised_on_disk = replica.promised,
        }
        for (view, engine) in replica.views.iter_mut().zip(&state.engines) {
            if view.link == Link::Streaming && engine.epoch == from {
                view.matched = view.matched.max(replica.durable);
            }
        }
        next.note_fenced();
        Some(next)
    }

    /// Applies records up to the engine's commit LSN, but only as far as the two logs are known to
    /// match.
    pub(crate) fn apply(&self, state: &State, at: usize, r: usize) -> Option<State> {
        let (engine, replica) = (&state.engines[at], &state.replicas[r]);
        let view = &replica.views[at];
        let early = self.bounds.breaks(Mutant::ApplyBeforeMatch) && view.link < Link::Streaming;
        let to = match self.bounds.mutant {
            Some(Mutant::ApplyBeforeCommit) => replica.durable,
            _ if early => engine.commit.min(replica.durable),
            _ => engine.commit.min(view.matched).min(replica.durable),
        };
        let follows = replica.promised == engine.epoch && (early || view.link == Link::Streaming);
        if !follows || replica.is_suspect() || to <= replica.applied {
            return None;
        }
        let mut next = state.clone();
        next.replicas[r].applied = to;
        Some(next)
    }

    pub(crate) fn crash(&self, state: &State, r: usize) -> Option<State> {
        let mut next = state.clone();
        let replica = &mut next.replicas[r];
        replica.log.truncate(replica.durable);
        replica.promised = replica.promised_on_disk;
        self.restart(&mut next, r);
        let next = self.canonicalize(next);
        // A crash that changes nothing is not counted as a step.
        let lost = next != *state;
        lost.then_some(State { crashes: next.crashes + 1, ..next })
    }

    /// Restarts a replica with only a prefix of its log, which still includes all applied records.
    pub(crate) fn damage(&self, state: &State, r: usize, last: u8, forgets: bool) -> Option<State> {
        if last < state.replicas[r].applied || state.replicas[r].health != Health::Whole {
            return None;
        }
        let mut next = state.clone();
        next.damages += 1;
        let replica = &mut next.replicas[r];
        replica.log.truncate(last);
        replica.durable = last;
        replica.promised = if forgets { 0 } else { replica.promised_on_disk };
        replica.promised_on_disk = replica.promised;
        replica.health = Health::Suspect;
        self.restart(&mut next, r);
        Some(next)
    }

    /// Restarts the replica's process, which ends a colocated engine and loses all lease state.
    pub(crate) fn restart(&self, state: &mut State, r: usize) {
        let home = state.replicas[r].home;
        if let Some(engine) = home.and_then(|node| state.engine_of(node)) {
            state.end(engine);
        }
        if self.bounds.leases() {
            let replica = &mut state.replicas[r];
            self.forget_leases(replica);
        }
    }

    /// A suspect replica raises its promise to the catalogue's epoch, an upper bound on any promise
    /// that it has lost.
    pub(crate) fn floor(&self, state: &State, r: usize) -> Option<State> {
        if state.replicas[r].health != Health::Suspect {
            return None;
        }
        let mut next = state.clone();
        let epoch = next.epoch;
        let replica = &mut next.replicas[r];
        replica.health = Health::Floored;
        replica.promise_at_least(epoch);
        next.note_fenced();
        Some(next)
    }

    /// Resets a suspect replica that the catalogue lists as a learner. The current engine must have
    /// fenced it again, and a new generation invalidates earlier proposals.
    pub(crate) fn reset(&self, state: &State, r: usize, drops: bool) -> Option<State> {
        let replica = &state.replicas[r];
        let counts = replica.member && !self.bounds.breaks(Mutant::ResetAsMember);
        let is_refenced =
            replica.refenced_epoch >= state.epoch || self.bounds.breaks(Mutant::ResetUnheard);
        if replica.health != Health::Floored || counts || !is_refenced {
            return None;
        }
        let mut next = state.clone();
        next.generation += u8::from(!self.bounds.breaks(Mutant::ResetUnsealed));
        let replica = &mut next.replicas[r];
        (replica.health, replica.refenced_epoch) = (Health::Reset, 0);
        if drops {
            replica.log.truncate(replica.applied);
            replica.durable = replica.applied;
        }
        // An engine that saw the suspect log fences the replica again. One that never noticed the
        // damage does not.
        for view in &mut replica.views {
            if view.link == Link::Suspect {
                view.link = Link::None;
            }
        }
        Some(next)
    }
}

impl Replica {
    /// Whether the log may have lost acknowledged records.
    pub(crate) fn is_suspect(&self) -> bool {
        matches!(self.health, Health::Suspect | Health::Floored)
    }

    fn promise_at_least(&mut self, epoch: u8) {
        if self.promised < epoch {
            (self.promised, self.to) = (epoch, PromisedTo::Unknown);
        }
        self.promised_on_disk = self.promised;
        if self.to == PromisedTo::Unknown {
            self.queue_fencing_notices();
        }
    }
}
