//! Routes each event to its handler, and each handler's result to the next handler. This module
//! decides only the order of those calls.
//!
//! An `Err` means that the engine must stop. The event is then not processed any further.

use super::{
    Attach, EngineCommand, EngineCore, EngineEvent, LinkState, MemberId, MemberSet, StateName,
    StopReason, Time, VoteChange,
};
use super::{
    MembershipUpdate, catchup::CatchUpOutcome, fencing::FailureVerdict, recovery::PromiseOutcome,
    space::ReserveRequest,
};
use holdfast_types::Lsn;
use holdfast_wire::catchup::CatchUpError;
use holdfast_wire::{Credits, Promise, Refusal, StreamSession};
use std::time::{Duration, Instant};

impl EngineCore {
    pub(super) fn dispatch(&mut self, event: EngineEvent) -> Result<(), StopReason> {
        match event {
            EngineEvent::Attach(attach) => self.attach(&attach),
            EngineEvent::Promised { member, result } => self.promised(member, result)?,
            EngineEvent::Truncated { member, result } => self.truncated(member, result)?,
            EngineEvent::Ack { member, ack } => {
                if self.committer().ack(member, ack)? == VoteChange::Changed {
                    if ack.durable_lsn > self.log.acknowledged().min(self.log.commit()) {
                        self.advance_commit();
                    }
                    self.trim();
                }
            }
            EngineEvent::Refused { member, session, refusal } => {
                let verdict = self.fencer().refused(member, session, refusal)?;
                self.apply_verdict(member, verdict);
                self.check_space()?;
            }
            EngineEvent::Request { session, request } => {
                if self.admission().request(session, request) {
                    self.sequence();
                }
            }
            EngineEvent::ReadDone { member, tag, result } if tag.is_poll() => {
                self.poller().poll_answered(member, tag, result)?;
            }
            EngineEvent::ReadDone { member, tag, result } => {
                self.reader().read_done(member, tag, result)?
            }
            EngineEvent::StatusDone { member, tag, result } => {
                self.reader().status_done(member, tag, result)?
            }
            EngineEvent::Reserved { member, tag, granted } => {
                self.members.reserved(member);
                if let Some(reservation) = self.space().reserved(member, tag, granted) {
                    self.ask_for_space(reservation);
                }
            }
            EngineEvent::Credits { member, as_of, credits } => {
                self.set_credits(member, as_of, credits)
            }
            EngineEvent::Lease { member, until_ms } => self.set_lease(member, until_ms),
            EngineEvent::CaughtUp { member, session, result } => {
                self.caught_up(member, session, result)?
            }
            EngineEvent::SetDecided { generation, members, accepted } => {
                if self.set.set_decided(generation, members, accepted, self.time.now)? {
                    self.remove_dropped_members();
                    self.quorum_changed()?;
                }
            }
            EngineEvent::MembershipUpdate(update) => self.apply_membership_update(update),
            EngineEvent::Damaged { block } => {
                self.requests.repairs.add(block, self.log.size().committed())
            }
            EngineEvent::Resize { blocks } => {
                self.log.resize(blocks, self.state.serves(), &mut self.out)
            }
            EngineEvent::Snapshot { tag, epoch, action } => {
                self.snapshot_sequencer().call(tag, epoch, action)
            }
            EngineEvent::SessionClosed { session } => self.responder().session_closed(session),
            EngineEvent::MemberUp { member } => {
                self.set.stopping.returned(member);
                self.fencer().member_up(member);
            }
            EngineEvent::MemberStopping { member } => {
                self.set.stopping.announce(member, &self.time)
            }
            EngineEvent::PathFails { member } => self.members.path_fails(member, &self.time),
            EngineEvent::MemberDown { member } => {
                let verdict = self.fencer().member_down(member);
                self.apply_verdict(member, verdict);
            }
            EngineEvent::MemberLost { member, refusal } => {
                let verdict = self.fencer().member_lost(member, refusal)?;
                self.apply_verdict(member, verdict);
            }
            EngineEvent::Tick { now, boot_ms } => self.tick(now, boot_ms),
            EngineEvent::Detach { deadline } => self.detach(deadline)?,
            EngineEvent::Qos(config) => self.requests.throttle.configure(config),
            EngineEvent::LiftThrottle { until } => self.requests.throttle.lift(until),
            EngineEvent::DiskShare { member, share } => {
                if let Some(report) = share.drive {
                    self.members.take_drive_report(member, report, &self.time);
                }
                self.requests.throttle.set_disk_share(member, share)
            }
        }
        Ok(())
    }

    /// See [`Self::flush`].
    pub(super) fn end_turn(&mut self) -> Result<(), StopReason> {
        self.reader().count_polls();
        self.admission().start_waiting();
        if !self.requests.repairs.is_empty() {
            self.admission().start_repairs();
        }
        self.admission().unpark();
        if !self.requests.queues.stalled.is_empty() {
            self.reader().retry_stalled();
        }
        self.sequence();
        self.sequencer().sequence_size();
        if self.snapshot_sequencer().advance() {
            self.admission().start_waiting();
            self.sequence();
        }
        self.send();
        if self.state.name() != StateName::Serving || !self.set.is_steady(&self.members) {
            self.set.stopping.expire(&self.time);
            self.choose_after_waiting()?;
            let late = self.catch_up_driver().bypass_late_holders();
            late.iter().for_each(|holder| self.leave(holder, LinkState::Down));
            self.catch_up_driver().drive_catch_up();
            self.recovery().begin_to_serve();
            let votes = self.set_changer().change_set();
            self.after_abandoned_change(votes);
        }
        if self.requests.hedges.is_due(&self.time) {
            self.reader().hedge_late_fetches();
        }
        self.poller().send_polls();
        let drained = self.requests.are_drained() && self.log.all_is_committed();
        if self.state.name() == StateName::Draining && drained {
            self.tap_drained();
            self.members.release(self.volume.epoch, &mut self.out);
            return Err(StopReason::Detached);
        }
        Ok(())
    }

    fn attach(&mut self, attach: &Attach) {
        self.state.step(StateName::Fencing);
        self.state.wait_for_lease(attach.boot_ms);
        self.volume.epoch = attach.epoch;
        self.volume.bounds.clone_from(&attach.bounds);
        self.set.attach(attach);
        self.members.attach(&attach.members, attach.now);
        self.time = Time { now: Some(attach.now), boot_ms: attach.boot_ms, awake_ms: 0 };
    }

    /// Handles [`EngineEvent::Credits`].
    pub(crate) fn set_credits(&mut self, member: MemberId, as_of: Lsn, credits: Credits) {
        if self.state.name() != StateName::Stopped
            && self.members.credits(member, as_of, credits, self.log.window())
        {
            self.requests.timeout_timer.note_progress(self.time.now);
        }
    }

    /// Handles [`EngineEvent::Lease`].
    pub(crate) fn set_lease(&mut self, member: MemberId, until_ms: u64) {
        self.members.lease(member, until_ms);
    }

    /// Handles [`EngineEvent::Tick`].
    pub(crate) fn tick(&mut self, now: Instant, boot_ms: u64) {
        if self.state.name() == StateName::Stopped {
            return;
        }
        self.time.now = Some(now);
        let gap_ms = (boot_ms != self.time.boot_ms).then(|| self.time.advance(boot_ms));
        self.requests.measure_load(now, &self.members, &mut self.out);
        if self.requests.timeout_timer.is_due(now) {
            self.io_timeout().expire(now);
        }
        if let Some(gap_ms) = gap_ms {
            self.review_members(now, Duration::from_millis(gap_ms));
        }
        if self.state.is_overdue(now) {
            self.stop(StopReason::Detached);
        }
    }

    /// Runs the members' timers, none of which is finer than a millisecond.
    #[inline(never)]
    fn review_members(&mut self, now: Instant, gap: Duration) {
        self.refence(self.members.due_for_fence(self.time.now));
        if self.log.exceeds_share() {
            self.trim();
        }
        self.members.note_saturation(&self.time);
        self.members.update_slow_flags((now, self.time.boot_ms), gap, self.set.shrink_after());
        if !self.log.all_is_committed() && !self.set.is_changing() {
            self.members.clear_leading_members(self.log.commit(), &self.set, &self.time);
            self.members.flag_blocking_member(self.log.commit(), &self.set, &self.time);
        }
        let writers = self.requests.throttle.writers(self.requests.in_flight());
        let limit = self.members.keep_close(&self.log, &self.set, writers, now);
        self.requests.throttle.limit_writes(limit);
    }

    fn sequence(&mut self) {
        while !self.requests.queues.ready.is_empty()
            && let Some(reservation) = self.sequencer().sequence()
        {
            self.ask_for_space(reservation);
        }
    }

    fn ask_for_space(&mut self, reservation: ReserveRequest) {
        // Send first: a member must see the records that were sequenced against its credits before
        // it reserves more space. Otherwise it could promise the same slots twice.
        self.send();
        reservation.ask(self.log.window().spent(), &mut self.members, &mut self.out);
    }

    fn send(&mut self) {
        self.tap_sequenced();
        if self.sender().send() {
            self.reader().retry_stalled();
        }
    }

    fn advance_commit(&mut self) {
        let Some(from) = self.committer().advance_commit() else {
            return self.responder().answer_writes();
        };
        self.encryption.committed(self.log.window().between(from, self.log.commit()));
        self.tap_committed(from);
        self.requests.timeout_timer.note_progress(self.time.now);
        self.responder().answer_writes();
        self.responder().answer_identifications();
        self.log.announce_sizes(&mut self.out);
    }

    fn recount(&mut self, votes: VoteChange) {
        if votes == VoteChange::Changed {
            self.advance_commit();
        }
    }

    fn trim(&mut self) {
        let slow = self.committer().trim();
        // Appends in flight to a slow member arrive before the new fence or never, so its promise
        // reports which of them it received.
        self.refence(slow);
    }

    fn promised(
        &mut self,
        id: MemberId,
        result: Result<Promise, Refusal>,
    ) -> Result<(), StopReason> {
        match self.recovery().promised(id, result)? {
            PromiseOutcome::Stale => Ok(()),
            PromiseOutcome::Refused(refusal) => self.member_refused(id, refusal),
            PromiseOutcome::Reconcile(members) => self.reconcile_logs(members),
        }
    }

    /// Chooses the best log if the voters that the choice has waited for are lost or overdue.
    #[cold]
    fn choose_after_waiting(&mut self) -> Result<(), StopReason> {
        let promised = self.recovery().choose_best_log()?;
        if !promised.is_empty() {
            self.reconcile_logs(promised)?;
            self.send();
        }
        Ok(())
    }

    /// Reconciles these members' logs with the engine's, and starts the epoch if they complete a
    /// quorum.
    fn reconcile_logs(&mut self, members: MemberSet) -> Result<(), StopReason> {
        for id in members.iter() {
            let votes = self.recovery().reconcile_log(id)?;
            self.recount(votes);
        }
        self.recovery().start_epoch();
        Ok(())
    }

    fn truncated(&mut self, id: MemberId, result: Result<(), Refusal>) -> Result<(), StopReason> {
        if !self.members.is(id, LinkState::Truncating) {
            return Ok(());
        }
        match result {
            Ok(()) => self.join(id),
            Err(refusal) => {
                self.recovery().check_refused_truncation(id, refusal)?;
                self.member_refused(id, refusal)?;
            }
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
        match self.catch_up_driver().caught_up(id, session, result) {
            CatchUpOutcome::Nothing => self.check_space()?,
            CatchUpOutcome::Prefix => {
                self.join(id);
                let votes = self.catch_up_driver().joined(id);
                self.recount(votes);
                self.recovery().start_epoch();
            }
            CatchUpOutcome::Refused(refusal) => self.member_refused(id, refusal)?,
            CatchUpOutcome::AbandonBestLog(holders) => {
                holders.iter().for_each(|holder| self.leave(holder, LinkState::Down))
            }
        }
        Ok(())
    }

    fn join(&mut self, id: MemberId) {
        let votes = self.recovery().join(id);
        self.recount(votes);
    }

    fn member_refused(&mut self, id: MemberId, refusal: Refusal) -> Result<(), StopReason> {
        let verdict = self.fencer().member_refused(id, refusal)?;
        self.apply_verdict(id, verdict);
        Ok(())
    }

    /// Stops the engine if no quorum has space for its last records. Only a new epoch can drop them.
    fn check_space(&self) -> Result<(), StopReason> {
        let is_blocked = self.state.serves()
            && !self.log.all_is_committed()
            && self.members.are_too_full(&self.set, self.set.shrink_after());
        if is_blocked { Err(StopReason::NoSpace) } else { Ok(()) }
    }

    fn apply_verdict(&mut self, id: MemberId, verdict: FailureVerdict) {
        if let FailureVerdict::Leaves(to) = verdict {
            self.leave(id, to);
        }
    }

    /// Resets these members' streams and fences them again. They must be reachable.
    fn refence(&mut self, members: MemberSet) {
        if members.is_empty() {
            return;
        }
        for id in members.iter() {
            self.leave(id, LinkState::Down);
            self.fencer().member_up(id);
        }
    }

    /// Moves a member to the link state `to`, and reissues or settles its outstanding requests.
    ///
    /// If it was the last holder of the best log during recovery, fencing restarts. This recurses
    /// only once, because no best log is selected while the other members are fenced again.
    fn leave(&mut self, id: MemberId, to: LinkState) {
        if !self.members.leave(id, to, self.time.now) {
            return;
        }
        self.encryption.forget_poll_answers(id);
        self.reader().reissue_fetches_of(id);
        self.space().cancel_reservations_of(id);
        if let Some(others) = self.recovery().restart_log_selection() {
            self.abandon_set_change();
            self.refence(others);
        }
    }

    /// Re-evaluates commit, trimming and recovery after the replica set has changed.
    fn quorum_changed(&mut self) -> Result<(), StopReason> {
        self.advance_commit();
        self.trim();
        let promised = self.recovery().choose_best_log()?;
        self.reconcile_logs(promised)
    }

    fn abandon_set_change(&mut self) {
        let votes = self.set.abandon_change();
        self.after_abandoned_change(votes);
    }

    /// After an abandoned set change, the current set alone may have a quorum that the joint
    /// configuration lacked.
    fn after_abandoned_change(&mut self, votes: VoteChange) {
        if votes == VoteChange::Changed {
            self.advance_commit();
            self.recovery().start_epoch();
        }
    }

    fn apply_membership_update(&mut self, update: MembershipUpdate) {
        let Some(now) = self.time.now else { return };
        update.apply(&mut self.members, &mut self.set, now);
        self.remove_dropped_members();
        // A lower minimum may release the replies that waited for more copies.
        self.advance_commit();
    }

    /// Removes dropped members once no replica set includes them.
    fn remove_dropped_members(&mut self) {
        if self.set.includes_dropped() {
            self.abandon_set_change();
        }
        for id in self.set.take_dropped().iter() {
            self.leave(id, LinkState::Down);
            self.members.remove(id);
            self.out.push(EngineCommand::Dropped { member: id });
        }
    }
}
