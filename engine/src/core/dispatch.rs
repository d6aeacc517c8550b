//! Routes each event to its handler, and each handler's result to the next handler. This module
//! decides only the order of those calls.
//!
//! An `Err` means that the engine must stop. The event is then not processed any further.

use super::{
    Attach, Command, Count, EngineCore, Event, Link, MemberId, MemberSet, StateName, StopReason,
    Time,
};
use super::{Roster, catchup::Fetched, fencing::Verdict, recovery::Promised, space::Question};
use holdfast_types::Lsn;
use holdfast_wire::catchup::CatchUpError;
use holdfast_wire::{Promise, Refusal, StreamSession};
use std::time::Instant;

impl EngineCore {
    pub(super) fn dispatch(&mut self, event: Event) -> Result<(), StopReason> {
        match event {
            Event::Attach(attach) => self.attach(&attach),
            Event::Promised { member, result } => self.promised(member, result)?,
            Event::Truncated { member, result } => self.truncated(member, result)?,
            Event::Ack { member, ack } => {
                if self.committer().ack(member, ack)? == Count::Changed {
                    self.advance_commit();
                    self.trim();
                }
            }
            Event::Refused { member, session, refusal } => {
                let verdict = self.fencer().refused(member, session, refusal)?;
                self.carry_out(member, verdict);
            }
            Event::Request { session, request } => {
                if self.admission().request(session, request) {
                    self.sequence();
                }
            }
            Event::ReadDone { member, tag, result } if tag.is_poll() => {
                self.poller().poll_answered(member, tag, result)?;
            }
            Event::ReadDone { member, tag, result } => {
                self.reader().read_done(member, tag, result)?
            }
            Event::StatusDone { member, tag, result } => {
                self.reader().status_done(member, tag, result)?
            }
            Event::Reserved { member, tag, granted } => {
                self.members.reserved(member);
                if let Some(question) = self.space().reserved(member, tag, granted) {
                    self.ask_for_space(question);
                }
            }
            Event::Credits { member, as_of, credits } => {
                if self.members.credits(member, as_of, credits, self.log.window()) {
                    self.requests.watch.moved(self.time.now);
                }
            }
            Event::Lease { member, until_ms } => self.members.lease(member, until_ms),
            Event::CaughtUp { member, session, result } => {
                self.caught_up(member, session, result)?
            }
            Event::SetDecided { generation, members, accepted } => {
                if self.set.set_decided(generation, members, accepted, self.time.now)? {
                    self.let_dropped_go();
                    self.quorum_moved()?;
                }
            }
            Event::Roster(roster) => self.follow_roster(roster),
            Event::Damaged { block } => self.requests.mends.add(block, self.log.size().committed()),
            Event::Resize { blocks } => self.log.resize(blocks, self.state.serves(), &mut self.out),
            Event::SessionClosed { session } => self.answers().session_closed(session),
            Event::MemberUp { member } => self.fencer().member_up(member),
            Event::MemberDown { member } => {
                let verdict = self.fencer().member_down(member);
                self.carry_out(member, verdict);
            }
            Event::MemberLost { member, refusal } => {
                let verdict = self.fencer().member_lost(member, refusal)?;
                self.carry_out(member, verdict);
            }
            Event::Tick { now, boot_ms } => self.tick(now, boot_ms)?,
            Event::Detach { deadline } => self.detach(deadline)?,
        }
        Ok(())
    }

    /// See [`Self::flush`].
    pub(super) fn end_turn(&mut self) -> Result<(), StopReason> {
        self.reader().count_polls();
        self.admission().start_waiting();
        if !self.requests.mends.is_empty() {
            self.admission().mend();
        }
        self.admission().unpark();
        self.reader().retry_stalled();
        self.sequence();
        self.sequencer().sequence_size();
        self.send();
        self.catch_ups().drive_catch_up();
        self.recovery().begin_to_serve();
        let count = self.set_changer().change_set();
        self.after_giving_up(count);
        self.poller().ask_polls();
        let drained = self.requests.are_drained() && self.log.all_is_committed();
        if self.state.name() == StateName::Draining && drained {
            self.members.release(self.volume.epoch, &mut self.out);
            return Err(StopReason::Detached);
        }
        Ok(())
    }

    fn attach(&mut self, attach: &Attach) {
        self.state.step(StateName::Fencing);
        self.state.wait_for_lease(attach.boot_ms);
        self.volume.epoch = attach.epoch;
        self.set.attach(attach);
        self.members.attach(&attach.members, attach.now);
        self.time = Time { now: Some(attach.now), boot_ms: attach.boot_ms };
    }

    fn tick(&mut self, now: Instant, boot_ms: u64) -> Result<(), StopReason> {
        self.time = Time { now: Some(now), boot_ms };
        if self.requests.watch.is_due(now) {
            self.patience().expire(now);
        }
        self.refence(self.members.due_again(self.time.now));
        self.members.watch_pace(now, self.set.shrink_after());
        if self.state.is_overdue(now) {
            return Err(StopReason::Detached);
        }
        Ok(())
    }

    fn sequence(&mut self) {
        while let Some(question) = self.sequencer().sequence() {
            self.ask_for_space(question);
        }
    }

    fn ask_for_space(&mut self, question: Question) {
        // Send first: a member must see the records that were sequenced against its credits before
        // it reserves more space. Otherwise it could promise the same slots twice.
        self.send();
        question.ask(self.log.window().spent(), &mut self.members, &mut self.out);
    }

    fn send(&mut self) {
        if self.sender().send() {
            self.reader().retry_stalled();
        }
    }

    fn advance_commit(&mut self) {
        let Some(from) = self.committer().advance_commit() else { return };
        self.secrecy.committed(self.log.window().between(from, self.log.commit()));
        self.requests.watch.moved(self.time.now);
        self.answers().answer_committed();
        self.log.announce_sizes(&mut self.out);
    }

    fn recount(&mut self, count: Count) {
        if count == Count::Changed {
            self.advance_commit();
        }
    }

    fn trim(&mut self) {
        let slow = self.committer().trim();
        // Appends in flight to a slow member arrive before the new fence, so its promise reports
        // which of them it received.
        self.refence(slow);
    }

    fn promised(
        &mut self,
        id: MemberId,
        result: Result<Promise, Refusal>,
    ) -> Result<(), StopReason> {
        match self.recovery().promised(id, result)? {
            Promised::Stale => Ok(()),
            Promised::Refused(refusal) => self.member_refused(id, refusal),
            Promised::Level(members) => self.level(members),
        }
    }

    /// Reconciles these members' logs with the engine's, and starts the epoch if they complete a
    /// quorum.
    fn level(&mut self, members: MemberSet) -> Result<(), StopReason> {
        for id in members.iter() {
            let count = self.recovery().level(id)?;
            self.recount(count);
        }
        self.recovery().start_epoch();
        Ok(())
    }

    fn truncated(&mut self, id: MemberId, result: Result<(), Refusal>) -> Result<(), StopReason> {
        if !self.members.is(id, Link::Truncating) {
            return Ok(());
        }
        match result {
            Ok(()) => self.join(id),
            Err(refusal) => self.member_refused(id, refusal)?,
        }
        self.recovery().start_epoch();
        Ok(())
    }

    fn caught_up(
        &mut self,
        id: MemberId,
        session: StreamSession,
        result: Result<Lsn, CatchUpError>,
    ) -> Result<(), StopReason> {
        match self.catch_ups().caught_up(id, session, result) {
            Fetched::Nothing => {}
            Fetched::Prefix => {
                self.join(id);
                let count = self.catch_ups().joined(id);
                self.recount(count);
                self.recovery().start_epoch();
            }
            Fetched::Refused(refusal) => self.member_refused(id, refusal)?,
            Fetched::DoWithout(holders) => {
                holders.iter().for_each(|holder| self.leave(holder, Link::Down))
            }
        }
        Ok(())
    }

    fn join(&mut self, id: MemberId) {
        let count = self.recovery().join(id);
        self.recount(count);
    }

    fn member_refused(&mut self, id: MemberId, refusal: Refusal) -> Result<(), StopReason> {
        let verdict = self.fencer().member_refused(id, refusal)?;
        self.carry_out(id, verdict);
        Ok(())
    }

    fn carry_out(&mut self, id: MemberId, verdict: Verdict) {
        if let Verdict::Leaves(to) = verdict {
            self.leave(id, to);
        }
    }

    /// Resets these members' streams and fences them again. They must be reachable.
    fn refence(&mut self, members: MemberSet) {
        if members.is_empty() {
            return;
        }
        for id in members.iter() {
            self.leave(id, Link::Down);
            self.fencer().member_up(id);
        }
    }

    /// Moves a member to the link state `to`, and reissues or settles its outstanding requests.
    ///
    /// If it was the last holder of the best log during recovery, fencing restarts. This recurses
    /// only once, because no best log is selected while the other members are fenced again.
    fn leave(&mut self, id: MemberId, to: Link) {
        if !self.members.leave(id, to, self.time.now) {
            return;
        }
        self.secrecy.polls_left_by(id);
        self.reader().fetches_left_by(id);
        self.space().reserves_left_by(id);
        if let Some(others) = self.recovery().choose_again() {
            self.give_up_change();
            self.refence(others);
        }
    }

    /// Re-evaluates commit, trimming and recovery after the replica set has changed.
    fn quorum_moved(&mut self) -> Result<(), StopReason> {
        self.advance_commit();
        self.trim();
        let promised = self.recovery().choose_best_log()?;
        self.level(promised)
    }

    fn give_up_change(&mut self) {
        let count = self.set.give_up_change();
        self.after_giving_up(count);
    }

    /// After an abandoned set change, the current set alone may have a quorum that the joint
    /// configuration lacked.
    fn after_giving_up(&mut self, count: Count) {
        if count == Count::Changed {
            self.advance_commit();
            self.recovery().start_epoch();
        }
    }

    fn follow_roster(&mut self, roster: Roster) {
        let Some(now) = self.time.now else { return };
        roster.apply(&mut self.members, &mut self.set, now);
        self.let_dropped_go();
    }

    /// Removes dropped members once no replica set includes them.
    fn let_dropped_go(&mut self) {
        if self.set.names_dropped() {
            self.give_up_change();
        }
        for id in self.set.take_dropped().iter() {
            self.leave(id, Link::Down);
            self.members.remove(id);
            self.out.push(Command::Dropped { member: id });
        }
    }
}
