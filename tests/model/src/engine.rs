//! The actions of an engine: recovering the log, writing and committing.

use crate::log::{Log, Record};
use crate::model::Protocol;
use crate::mutant::Mutant;
use crate::property::Invariant;
use crate::state::{Change, Engine, Health, Link, Phase, Replica, State, View, majority};

impl Protocol {
    /// Models `GrantEpoch`, a compare-and-swap that gives each engine a unique epoch.
    pub(crate) fn grant(&self, state: &State, node: u8) -> Option<State> {
        let mut next = state.clone();
        if let Some(old) = next.engine_of(node) {
            next.end(old);
        }
        let again = self.bounds.breaks(Mutant::EpochGrantedTwice) && state.granted == 1;
        next.epoch += u8::from(!again);
        let at = next.granted as usize;
        next.granted += 1;
        next.engines[at] = Engine {
            phase: Phase::Fencing,
            node,
            epoch: next.epoch,
            generation: next.generation,
            ..Engine::default()
        };
        for replica in &mut next.replicas {
            replica.views[at].current = replica.member;
        }
        Some(next)
    }

    /// Delivers a replica's promise to the engine. With enough promises, the engine adopts the best
    /// log among them.
    pub(crate) fn promise(&self, state: &State, at: usize, r: usize) -> Option<State> {
        let (engine, replica) = (&state.engines[at], &state.replicas[r]);
        let on_disk = replica.promised_on_disk >= engine.epoch
            || self.bounds.breaks(Mutant::PromiseNotPersisted);
        if replica.views[at].link != Link::Fenced || replica.promised != engine.epoch || !on_disk {
            return None;
        }
        let mut next = state.clone();
        let (engine, replica) = (&mut next.engines[at], &mut next.replicas[r]);
        let suspect = matches!(replica.health, Health::Suspect | Health::Floored)
            && !self.bounds.breaks(Mutant::SuspectLogCounted);
        replica.views[at].link = if suspect { Link::Suspect } else { Link::Promised };
        let view = &replica.views[at];
        if view.current || view.next {
            let serves = engine.commit > engine.base && engine.wait == 0;
            if !serves && !self.bounds.breaks(Mutant::DebtIgnored) {
                engine.wait = engine.wait.max(replica.owed_to(engine.node));
            }
            if engine.phase == Phase::Fencing
                && !suspect
                && self.is_better(&replica.log, &engine.log)
            {
                engine.log = replica.log;
            }
        }
        match engine.phase {
            Phase::Fencing => self.choose_best_log(&mut next, at),
            // A late replica is truncated in the same step. Until the truncation, its promise would
            // be indistinguishable from one that is still in flight.
            _ => next = self.truncate(&next, at, r).unwrap_or(next),
        }
        next.note_fenced();
        Some(next)
    }

    fn is_better(&self, log: &Log, than: &Log) -> bool {
        match self.bounds.breaks(Mutant::BestLogByLength) {
            true => log.len() > than.len(),
            false => (log.last_epoch(), log.len()) > (than.last_epoch(), than.len()),
        }
    }

    fn choose_best_log(&self, state: &mut State, at: usize) {
        if state.engines[at].phase != Phase::Fencing {
            return;
        }
        let promised = |replica: &Replica| replica.views[at].link >= Link::Suspect;
        let logs = |replica: &Replica| {
            replica.views[at].link >= Link::Promised && self.counts_log(state, at, replica)
        };
        if self.intersects_every_quorum(state, at, promised)
            && self.intersects_every_quorum(state, at, logs)
            && self.reaches_record(state, &state.engines[at].log)
        {
            let engine = &mut state.engines[at];
            engine.phase = Phase::Recovering;
            engine.base = engine.log.len();
        }
    }

    /// Returns an engine to the fencing phase, which is allowed until it writes its first record.
    pub(crate) fn restart_log_selection(&self, state: &State, at: usize) -> Option<State> {
        if !self.bounds.chooses_again || state.engines[at].phase != Phase::Recovering {
            return None;
        }
        let mut next = state.clone();
        let engine = &mut next.engines[at];
        (engine.phase, engine.log, engine.base) = (Phase::Fencing, Log::default(), 0);
        for replica in &mut next.replicas {
            let view = &mut replica.views[at];
            (view.link, view.matched) = (view.link.min(Link::Fenced), 0);
        }
        Some(next)
    }

    /// Appends the epoch's first record, once a commit quorum holds all earlier records.
    pub(crate) fn start(&self, state: &State, at: usize) -> Option<State> {
        let engine = &state.engines[at];
        let streams = |replica: &Replica| is_complete(replica, at, engine.base);
        if engine.phase != Phase::Recovering || !self.is_commit_quorum(state, at, streams) {
            return None;
        }
        let mut next = state.clone();
        let engine = &mut next.engines[at];
        engine.log.push(Record::start(engine.epoch));
        engine.phase = Phase::Started;
        Some(next)
    }

    /// Whether the engine serves requests: its epoch's first record is committed, and the leases of
    /// earlier engines have expired.
    pub(crate) fn serves(&self, engine: &Engine) -> bool {
        let committed =
            engine.commit > engine.base || self.bounds.breaks(Mutant::ServesBeforeEpochStart);
        engine.phase == Phase::Started && committed && engine.wait == 0
    }

    pub(crate) fn write(&self, state: &State, at: usize) -> Option<State> {
        let can_write = self.serves(&state.engines[at]) && self.has_minimum(state, at, |_| true);
        if state.writes >= self.bounds.writes || !can_write {
            return None;
        }
        let mut next = state.clone();
        next.writes += 1;
        let engine = &mut next.engines[at];
        engine.log.push(Record::write(engine.epoch, next.writes));
        Some(next)
    }

    /// Advances the commit LSN by the smallest possible step. A quorum may already hold more, which
    /// models acknowledgements that are still in flight.
    pub(crate) fn commit(&self, state: &State, at: usize) -> Option<State> {
        let engine = &state.engines[at];
        let counts_old = self.bounds.breaks(Mutant::OldRecordsCommitByCount);
        let first = if counts_old { 1 } else { engine.base + 1 };
        let lsn = first.max(engine.commit + 1);
        let started =
            engine.phase == Phase::Started || counts_old && engine.phase == Phase::Recovering;
        if !started || lsn > engine.log.len() {
            return None;
        }
        let holds = |replica: &Replica| {
            replica.views[at].link == Link::Streaming && replica.views[at].matched >= lsn
        };
        let enough = match self.bounds.breaks(Mutant::AckBeforeQuorum) {
            true => state.replicas.iter().any(holds),
            false => self.is_commit_quorum(state, at, holds),
        };
        if !enough {
            return None;
        }
        let mut next = state.clone();
        for lsn in engine.commit + 1..=lsn {
            next.broken = next.broken.or(next.check_commit(at, lsn));
            let record = engine.log.at(lsn);
            if next.committed.len() < lsn {
                next.committed.push(record);
                next.committed_by[lsn as usize - 1] = engine.epoch;
            }
            if record.number() > 0 && record.epoch() == engine.epoch {
                next.seen = next.seen.max(lsn);
            }
        }
        next.engines[at].commit = lsn;
        Some(next)
    }

    /// Acknowledges a committed write. A correct reply changes nothing, so it can happen in every
    /// state that allows it, and this returns a state only if the reply breaks the invariant.
    pub(crate) fn reply(&self, state: &State, at: usize, lsn: u8) -> Option<State> {
        let engine = &state.engines[at];
        let replies = self.has_minimum(state, at, |replica| is_complete(replica, at, lsn))
            || self.bounds.breaks(Mutant::AckBelowMinimum);
        // A later engine may have removed members whose acknowledgements this one still counts.
        let counts = |replica: &&Replica| replica.member || engine.epoch < state.epoch;
        let holds = |replica: &&Replica| {
            replica.durable >= lsn && replica.log.at(lsn) == engine.log.at(lsn)
        };
        let copies = state.replicas.iter().filter(counts).filter(holds).count();
        (replies && copies < usize::from(self.bounds.minimum))
            .then(|| State { broken: Some(Invariant::I4), ..state.clone() })
    }

    /// Whether the minimum number of members of each of the engine's sets passes `test`.
    pub(crate) fn has_minimum(
        &self,
        state: &State,
        at: usize,
        test: impl Fn(&Replica) -> bool,
    ) -> bool {
        let enough = |set: fn(&View) -> bool| {
            let members = state.replicas.iter().filter(|r| set(&r.views[at]) && test(r));
            members.count() >= usize::from(self.bounds.minimum)
        };
        let changes = state.engines[at].change != Change::None;
        enough(|view| view.current) && (!changes || enough(|view| view.next))
    }

    /// Whether a commit quorum of the engine passes `test`.
    pub(crate) fn is_commit_quorum(
        &self,
        state: &State,
        at: usize,
        test: impl Fn(&Replica) -> bool,
    ) -> bool {
        let changes = state.engines[at].change != Change::None;
        let replicas = || state.replicas.iter();
        let current = || majority(replicas(), |r| r.views[at].current, &test);
        let next = || majority(replicas(), |r| r.views[at].next, &test);
        match self.bounds.mutant {
            Some(Mutant::NewSetOnly) if changes => next(),
            Some(Mutant::OldSetOnly) => current(),
            _ => current() && (!changes || next()),
        }
    }

    /// Whether the replicas that pass `test` intersect every commit quorum.
    fn intersects_every_quorum(
        &self,
        state: &State,
        at: usize,
        test: impl Fn(&Replica) -> bool,
    ) -> bool {
        let changes = state.engines[at].change != Change::None;
        let fewer = u8::from(self.bounds.breaks(Mutant::TooFewPromises));
        let meets = |set: &dyn Fn(&Replica) -> bool| {
            let members = || state.replicas.iter().filter(|replica| set(replica));
            let (size, have) =
                (members().count() as u8, members().filter(|r| test(r)).count() as u8);
            let majority = size / 2 + 1;
            have + fewer > size - majority && have > 0
        };
        meets(&|r| r.views[at].current) && (!changes || meets(&|r| r.views[at].next))
    }
}

/// Whether the replica holds the engine's log up to `lsn`, and takes appends.
pub(crate) fn is_complete(replica: &Replica, at: usize, lsn: u8) -> bool {
    let view = &replica.views[at];
    view.link == Link::Streaming && view.matched >= lsn
}

impl State {
    /// Returns the invariant that the engine would violate by committing the record at `lsn`, if
    /// any.
    fn check_commit(&self, at: usize, lsn: u8) -> Option<Invariant> {
        let engine = &self.engines[at];
        let record = engine.log.at(lsn);
        let known = self.committed.at(lsn);
        let newest_commit_epoch = self.committed_by.iter().copied().max().unwrap_or(0);
        if engine.fenced_at.is_some_and(|end| lsn > end)
            || newest_commit_epoch > engine.epoch && known != record
        {
            return Some(Invariant::I1);
        }
        if known != Record::default() && known != record {
            return Some(Invariant::I3);
        }
        // A replica whose log has since been damaged is assumed to have held the record.
        let holds = |replica: &Replica| {
            replica.durable >= lsn && replica.log.at(lsn) == record
                || replica.health != Health::Whole
        };
        let on = |set: &dyn Fn(&Replica) -> bool| majority(&self.replicas, set, holds);
        let joint = engine.change != Change::None;
        let acked = on(&|r| r.member)
            && on(&|r| r.views[at].current)
            && (!joint || on(&|r| r.views[at].next));
        (!acked).then_some(Invariant::I4)
    }
}
