//! Message delivery between the engines, the replicas and the metadata group of a random world.

use super::model::{LEASE_MS, Pull};
use super::world::World;
use crate::core::{EngineCommand, EngineEvent, MemberId};
use holdfast_replica::ReadError;
use holdfast_types::Epoch;
use holdfast_wire::{Refusal, catchup::CatchUpError};
use rand::RngExt;

impl World {
    /// Delivers an engine's next message to a replica.
    pub(super) fn deliver(&mut self, at: usize, member: usize) -> bool {
        let Some(command) = self.sides[at].to[member].pop_front() else { return false };
        let (replica, now_ms) = (&mut self.replicas[member], self.step);
        let id = MemberId(member as u8);
        let event = match command {
            EngineCommand::Fence { fence, .. } => {
                EngineEvent::Promised { member: id, result: replica.fence(&fence, now_ms) }
            }
            EngineCommand::Truncate { truncate, .. } => {
                let in_force = self.sides[at].epoch == self.epoch;
                EngineEvent::Truncated { member: id, result: replica.truncate(&truncate, in_force) }
            }
            EngineCommand::Append { append, .. } => match replica.append(&append) {
                Ok(ack) => EngineEvent::Ack { member: id, ack },
                Err(refusal) => {
                    EngineEvent::Refused { member: id, session: append.session, refusal }
                }
            },
            EngineCommand::CatchUp { catch_up, .. } if catch_up.epoch != replica.promised => {
                let refusal = Refusal::Fenced { promised: replica.promised };
                let result = Err(CatchUpError::Refused(refusal));
                EngineEvent::CaughtUp { member: id, session: catch_up.session, result }
            }
            EngineCommand::CatchUp { catch_up, .. } => {
                let sources = catch_up.sources.iter().map(|m| usize::from(m.0)).collect();
                let (session, epoch) = (catch_up.session, catch_up.epoch);
                let settle = catch_up.settle;
                replica.pull = Some(Pull { session, epoch, settle, sources });
                self.seen.catch_ups += 1;
                return true;
            }
            EngineCommand::Commit { lsn, .. }
                if Epoch::new(self.sides[at].epoch) == replica.promised =>
            {
                replica.commit(lsn);
                return true;
            }
            EngineCommand::Release { epoch, .. } => {
                replica.release(epoch);
                return true;
            }
            EngineCommand::Read { tag, epoch, at: lsn, range, .. } => {
                let mut result = replica.read(epoch, lsn, range);
                if self.replicas.len() > 1 && self.rng.random_bool(0.02) && member != 1 {
                    result = Err(ReadError::Corrupt { block: 0 });
                }
                EngineEvent::ReadDone { member: id, tag, result }
            }
            EngineCommand::Reserve { tag, .. } => {
                EngineEvent::Reserved { member: id, tag, granted: true }
            }
            _ => return true,
        };
        self.sides[at].from[member].push_back(event);
        true
    }

    pub(super) fn hear(&mut self, at: usize, member: usize) -> bool {
        let Some(event) = self.sides[at].from[member].pop_front() else { return false };
        self.tell(at, event);
        true
    }

    /// Advances a replica's catch-up by one request, or reports its end to the engine.
    pub(super) fn pull(&mut self, member: usize) {
        let Some(pull) = self.replicas[member].pull.take() else { return };
        let sources: Vec<usize> =
            pull.sources.iter().copied().filter(|source| *source != member).collect();
        let source = sources[self.below(sources.len())];
        let more = self.chance(0.95) && {
            let [target, from] = self
                .replicas
                .get_disjoint_mut([member, source])
                .expect("the source and the target are distinct");
            target.fetch_from(from, &pull)
        };
        if more {
            self.replicas[member].pull = Some(pull);
            return;
        }
        let result = match self.chance(0.1) {
            true => Err(CatchUpError::NoSource("none answers".into())),
            false => Ok(self.replicas[member].last().1),
        };
        let epoch = pull.epoch.get();
        let side = self.sides.iter_mut().find(|side| side.epoch == epoch);
        if let Some(side) = side.filter(|side| side.up[member]) {
            let (member, session) = (MemberId(member as u8), pull.session);
            side.from[usize::from(member.0)].push_back(EngineEvent::CaughtUp {
                member,
                session,
                result,
            });
        }
    }

    /// Breaks an engine's connection to a member, and drops the messages in flight.
    pub(super) fn cut(&mut self, at: usize, member: usize) {
        let side = &mut self.sides[at];
        side.up[member] = false;
        side.to[member].clear();
        side.from[member].clear();
        side.grants[member].clear();
        self.tell(at, EngineEvent::MemberDown { member: MemberId(member as u8) });
    }

    pub(super) fn reach(&mut self, at: usize, member: usize) {
        if self.sides[at].up[member] {
            return;
        }
        self.sides[at].up[member] = true;
        self.tell(at, EngineEvent::MemberUp { member: MemberId(member as u8) });
    }

    pub(super) fn restart(&mut self, member: usize) {
        self.replicas[member].restart(self.step);
        for at in 0..self.sides.len() {
            if self.sides[at].up[member] {
                self.cut(at, member);
            }
        }
    }

    /// Renews a lease. The grant is delivered later, but the lease counts from now.
    pub(super) fn renew(&mut self, at: usize, member: usize) {
        let epoch = Epoch::new(self.sides[at].epoch);
        if self.replicas[member].grant(epoch, self.step) {
            let until_ms = self.step + LEASE_MS;
            self.sides[at].grants[member].push_back(until_ms);
        }
    }

    pub(super) fn granted(&mut self, at: usize, member: usize) {
        if let Some(until_ms) = self.sides[at].grants[member].pop_front() {
            self.tell(at, EngineEvent::Lease { member: MemberId(member as u8), until_ms });
        }
    }

    /// Lets the metadata group decide an engine's proposal.
    pub(super) fn decide(&mut self, at: usize) {
        let Some((generation, members)) = self.sides[at].proposal.take() else { return };
        if self.sides[at].epoch != self.epoch {
            let promised = Epoch::new(self.epoch);
            let refusal = Refusal::Fenced { promised };
            self.tell(at, EngineEvent::MemberLost { member: MemberId(0), refusal });
            return;
        }
        assert_eq!(generation, self.generation, "only the current engine changes the set");
        let accepted = self.rng.random_bool(0.9);
        if accepted {
            let gone = self.set.without(members).len() + members.without(self.set).len();
            assert!(gone == 1 && !members.is_empty(), "the set changes by one member at a time");
            self.generation = generation.next();
            self.set = members;
            self.seen.changes += 1;
        }
        let (generation, members) = (self.generation, self.set);
        self.tell(at, EngineEvent::SetDecided { generation, members, accepted });
    }
}
