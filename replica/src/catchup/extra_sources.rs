//! Extra sources, each of which sends a part of the slots of a long pass.
//!
//! Each extra source has applied at least as much as the primary source had when the pass began, so
//! together their slots contain every change up to that LSN. If the primary source fails, an extra
//! source replaces it and the pass continues.

use super::{
    CONNECT_MS, CatchUpState, Puller, PullerAction, REQUEST_TIMEOUT_MS, SourceConnId,
    slot_transfer::{PendingSlots, fault_of},
};
use holdfast_types::{
    Lsn,
    mutant::{self, Mutant},
};
use holdfast_wire::catchup::{CatchUpRequest, CatchUpResponse};

/// Maximum number of concurrent sources in one pass. Each has a reply of up to 4 MiB in flight.
const SOURCES_AT_ONCE: usize = 3;

/// A source that is used in addition to the primary one.
#[derive(Debug)]
pub(super) struct ExtraSource {
    conn: SourceConnId,
    /// The index in the job's list of sources.
    source: usize,
    stage: ExtraSourceStage,
    deadline_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExtraSourceStage {
    Connecting,
    /// The source is applying its log up to the primary source's applied LSN.
    Opening,
    /// The source is open and has no outstanding request.
    Ready,
    Asked,
}

impl Puller {
    /// Connects to extra sources if enough of the pass is left to benefit from them.
    pub(super) fn add_extra_sources(&mut self, now_ms: u64) {
        if self.extra_sources_decided || !self.scan.is_long() {
            return;
        }
        self.extra_sources_decided = true;
        let others = (0..self.job.catch_up.sources.len())
            .filter(|at| *at != self.source && !self.barred.contains(at))
            .take(SOURCES_AT_ONCE - 1);
        for source in others.collect::<Vec<_>>() {
            let conn = self.new_conn_id();
            let deadline_ms = Some(now_ms + CONNECT_MS);
            self.others.push(ExtraSource {
                conn,
                source,
                stage: ExtraSourceStage::Connecting,
                deadline_ms,
            });
            self.out.push(PullerAction::Connect(conn, self.job.catch_up.sources[source]));
        }
    }

    fn other(&mut self, conn: SourceConnId) -> Option<&mut ExtraSource> {
        self.others.iter_mut().find(|other| other.conn == conn)
    }

    /// Sends a request to an extra source and starts its timeout.
    fn ask_extra(
        &mut self,
        conn: SourceConnId,
        stage: ExtraSourceStage,
        question: CatchUpRequest,
        now_ms: u64,
    ) {
        if let Some(other) = self.other(conn) {
            (other.stage, other.deadline_ms) = (stage, Some(now_ms + REQUEST_TIMEOUT_MS));
            self.lateness.restart();
            self.out.push(PullerAction::Ask(conn, question));
        }
    }

    pub(super) fn extra_up(&mut self, conn: SourceConnId, now_ms: u64) {
        let Some(opened) = &self.opened else { return };
        // With `above` at zero, the source applies up to `settle` even if its log reaches back to
        // this replica's last record.
        let (above, mut settle) = (Lsn::ZERO, opened.applied);
        if mutant::active(Mutant::OtherSourceBehind) {
            settle = Lsn::ZERO;
        }
        self.ask_extra(
            conn,
            ExtraSourceStage::Opening,
            CatchUpRequest::Open { above, settle },
            now_ms,
        );
    }

    pub(super) fn extra_replied(
        &mut self,
        conn: SourceConnId,
        answer: CatchUpResponse,
        now_ms: u64,
    ) {
        let applied = self.opened.as_ref().map(|opened| opened.applied);
        let Some(other) = self.other(conn) else { return };
        other.deadline_ms = None;
        let (stage, source) =
            (std::mem::replace(&mut other.stage, ExtraSourceStage::Ready), other.source);
        match (stage, answer) {
            (ExtraSourceStage::Opening, CatchUpResponse::Opened(opened))
                if Some(opened.applied) >= applied || mutant::active(Mutant::OtherSourceBehind) => {
            }
            (ExtraSourceStage::Asked, CatchUpResponse::Slots { slots, next, applied })
                if self
                    .scan
                    .next(conn)
                    .is_some_and(|from| fault_of(&slots, next, from).is_none()) =>
            {
                self.take_slots(PendingSlots { by: conn, source, slots, applied }, next, now_ms);
            }
            _ => {
                self.out.push(PullerAction::Hangup(conn));
                self.remove_extra(conn, now_ms);
            }
        }
        self.request_from_idle_sources(now_ms);
    }

    /// Removes an extra source and leaves the rest of its range to the remaining sources.
    pub(super) fn remove_extra(&mut self, conn: SourceConnId, now_ms: u64) {
        self.others.retain(|other| other.conn != conn);
        self.scan.lost(conn);
        self.request_from_idle_sources(now_ms);
    }

    pub(super) fn tick_extras(&mut self, now_ms: u64) {
        let due = |other: &&ExtraSource| other.deadline_ms.is_some_and(|due_ms| due_ms <= now_ms);
        for conn in self.others.iter().filter(due).map(|other| other.conn).collect::<Vec<_>>() {
            self.out.push(PullerAction::Hangup(conn));
            self.remove_extra(conn, now_ms);
        }
    }

    pub(super) fn has_idle_extra(&self) -> bool {
        self.others.iter().any(|other| other.stage == ExtraSourceStage::Ready)
    }

    /// Disconnects from the extra sources that owe slots.
    pub(super) fn drop_late_extras(&mut self, now_ms: u64) {
        let late = self.others.iter().filter(|other| other.stage == ExtraSourceStage::Asked);
        for (conn, source) in late.map(|other| (other.conn, other.source)).collect::<Vec<_>>() {
            self.note_late(source);
            self.out.push(PullerAction::Hangup(conn));
            self.remove_extra(conn, now_ms);
        }
    }

    /// Requests slots from every idle source.
    pub(super) fn request_from_idle_sources(&mut self, now_ms: u64) {
        if self.state != CatchUpState::Filling {
            return;
        }
        if self.connected
            && !self.asked
            && !self.holds(self.conn)
            && let Some(question) = self.next_slots_request(self.conn)
        {
            self.ask(question, now_ms);
        }
        let ready = self.others.iter().filter(|other| other.stage == ExtraSourceStage::Ready);
        for conn in ready.map(|other| other.conn).collect::<Vec<_>>() {
            if !self.holds(conn)
                && let Some(question) = self.next_slots_request(conn)
            {
                self.ask_extra(conn, ExtraSourceStage::Asked, question, now_ms);
            }
        }
    }

    /// Replaces the failed primary source with an open extra source. Returns `false` if there is
    /// none.
    pub(super) fn promote(&mut self, now_ms: u64) -> bool {
        let is_open = |other: &ExtraSource| {
            matches!(other.stage, ExtraSourceStage::Ready | ExtraSourceStage::Asked)
        };
        let Some(at) = self.others.iter().position(is_open) else { return false };
        let ExtraSource { conn, source, stage, deadline_ms } = self.others.swap_remove(at);
        self.scan.lost(self.conn);
        (self.conn, self.source, self.connected) = (conn, source, true);
        (self.asked, self.deadline_ms) = (stage == ExtraSourceStage::Asked, deadline_ms);
        self.request_from_idle_sources(now_ms);
        true
    }

    /// Disconnects from all extra sources.
    pub(super) fn drop_extra_sources(&mut self) {
        self.out.extend(self.others.drain(..).map(|other| PullerAction::Hangup(other.conn)));
    }
}
