//! Catch-up, which brings a local replica up to date from a complete replica elsewhere.
//!
//! A [`Puller`] is the sans-IO state machine of one catch-up. It decides which source to connect
//! to, what to request, and what the disk store does with the replies. [`crate::ReplicaServer`]
//! performs these actions.
//!
//! ```text
//! Waiting ─▶ Connecting ─▶ Opening ─┬──────────────────────────▶ Recording ─▶ Finishing ─▶ Ended
//!              ▲   ▲                └▶ Settling ─▶ Filling ─▶ Jumping ─▲ │
//!              │   └── Pausing ◀─ every source has failed                │ the source's log has
//!              └────── Draining ◀─ a source failed during                ▼ moved on: another pass
//!                                  a disk store call                  Opening
//! ```
//!
//! If the source's log reaches back to this replica's last record, the replica appends the source's
//! records like those from an engine (*Recording*). Otherwise the replica applies its whole log
//! (*Settling*) and fetches every slot that has changed since (*Filling*), from several sources if
//! there are many slots. Its log then continues from the applied LSN that the primary source
//! reported when it was opened (*Jumping*).
//!
//! The catch-up ends when the engine's window can take over or the source has no more records, and
//! everything fetched is on stable storage. If the window has moved on by then, the engine orders
//! another catch-up (ADR 0014).
//!
//! A source with snapshots lists its maps. The replica then repeats *Planning*, *Filling* and
//! *Jumping* for each frozen map that it lacks, and last for the head (ADR 0052).
//!
//! Replies from a source are untrusted input. After an invalid reply, the puller treats the source
//! as failed and tries the next one.

mod extra_sources;
mod full;
mod late_sources;
mod progress;
mod record_transfer;
mod slot_scan;
mod slot_transfer;
mod state;
#[cfg(test)]
mod tests;

pub use progress::CatchUpProgress;
pub(crate) use state::CatchUpState;

use extra_sources::ExtraSource;
use holdfast_types::{BlockRange, Epoch, Generation, HistoryId, Lsn, StripeId};
use holdfast_wire::{
    Append, Record, Refusal,
    catchup::{
        CatchUp, CatchUpError, CatchUpRequest, CatchUpResponse, CatchUpSource, SlotCopy,
        SourceState,
    },
    snapshot::SourceMap,
};
use progress::ProgressMeter;
use slot_scan::SlotScan;
use slot_transfer::PendingSlots;
use std::collections::VecDeque;

/// The timeout for connecting to a source. A peer on the same network takes milliseconds, and one
/// that is starting takes a second or two.
pub(crate) const CONNECT_MS: u64 = 5_000;
/// The timeout for a request. A source may have to apply a full log before its first reply, which
/// takes seconds.
pub(crate) const REQUEST_TIMEOUT_MS: u64 = 30_000;
/// The timeout for the local replica to apply its whole log. A full log takes seconds, so a replica
/// that takes this long is blocked.
pub(crate) const SETTLE_MS: u64 = 30_000;
/// The number of times that every source is tried before the puller reports that none is usable.
/// The engine then orders a new catch-up with its current list of sources.
pub(crate) const SOURCE_PASSES_MAX: u32 = 3;
/// The pause after every source has failed. Together, the pauses give a node time to restart.
pub(crate) const PAUSE_MS: u64 = 500;
/// The maximum number of passes over the slots in one catch-up. One is enough unless a source
/// fails.
pub(crate) const PASSES_MAX: u32 = 32;
/// Maximum number of consecutive empty replies from a source that reports more records. The source
/// may have applied them between request and reply, and then sends slots instead, but this should
/// not happen repeatedly.
const EMPTY_ANSWERS_MAX: u32 = 4;

/// The replica to catch up, and the engine's order to do so.
#[derive(Clone, Debug)]
pub(crate) struct CatchUpJob {
    pub(crate) stripe: StripeId,
    pub(crate) history: HistoryId,
    pub(crate) generation: Generation,
    pub(crate) catch_up: CatchUp,
}

/// The id of a connection to a source, unique within one puller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SourceConnId(pub(crate) u32);

/// An action that the server must perform for a puller.
#[derive(Debug)]
pub(crate) enum PullerAction {
    /// Open a connection. Answered by [`Puller::source_up`] or [`Puller::source_down`].
    Connect(SourceConnId, CatchUpSource),
    /// Close a connection, or cancel the attempt to open it.
    Hangup(SourceConnId),
    /// Answered by [`Puller::answer`].
    Ask(SourceConnId, CatchUpRequest),
    /// See [`DiskStoreCall`].
    DiskStore(DiskStoreCall),
    /// The catch-up has ended with this result.
    Done(Result<Lsn, CatchUpError>),
}

/// A call that the server must make to the disk store for a puller.
#[derive(Debug)]
pub(crate) enum DiskStoreCall {
    /// Answered by [`Puller::settled_all`].
    SettleAll,
    /// Answered by [`Puller::pass_begun`].
    BeginPass(SourceState),
    /// Answered by [`Puller::filled`].
    Fill(Vec<SlotCopy>, Lsn),
    /// Answered by [`Puller::fill_done`].
    FillDone(SourceState),
    /// Drops the snapshots that the source has deleted. It has no answer.
    DropDeleted(SourceState),
    /// Answered by [`Puller::reserved`].
    Reserve(BlockRange),
    /// Answered by [`Puller::acked`] or [`Puller::refused`].
    Append(Append),
}

/// The state machine of one catch-up, which brings a local replica up to date from its peers.
#[derive(Debug)]
pub(crate) struct Puller {
    job: CatchUpJob,
    state: CatchUpState,
    /// The number of connection ids issued so far.
    conns_issued: u32,
    /// The connection to the primary source, which is the only connection outside *Filling*.
    conn: SourceConnId,
    /// The index of the primary source in the job's list of sources.
    source: usize,
    /// The number of times that every source has failed since the last progress.
    source_passes: u32,
    passes: u32,
    /// The number of consecutive empty replies from a source that reports more records.
    empty_answers: u32,
    connected: bool,
    /// Whether a request to the primary source is outstanding.
    asked: bool,
    /// The time at which the current wait times out or the pause ends.
    deadline_ms: Option<u64>,
    /// The number of outstanding disk store calls, excluding appends.
    calls: u32,
    /// The last record that the disk store was given.
    last: Lsn,
    /// The last record on stable storage, or `None` before the first connection.
    durable: Option<Lsn>,
    /// The source's state when this pass began.
    opened: Option<SourceState>,
    /// The LSN up to which the replica already had all changes when this pass began.
    above: Lsn,
    /// The map that this pass fetches, if the source has listed any.
    map: Option<SourceMap>,
    /// The assignment of slot ranges to sources.
    scan: SlotScan,
    others: Vec<ExtraSource>,
    /// Whether this pass has already connected to extra sources, or must not use any.
    extra_sources_decided: bool,
    /// Sources that sent unusable slots, and are no longer used as extra sources.
    barred: Vec<usize>,
    /// Sources that are asked for whole slots, because they omitted blocks that are missing or
    /// unreadable here.
    whole_slot_sources: Vec<usize>,
    /// Replies that wait for the disk store, at most one from each source.
    held: VecDeque<PendingSlots>,
    /// The source of the slots that were last passed to the disk store.
    filling_from: usize,
    /// Fetched records that have not been passed to the disk store yet. `prev_epoch` is the epoch
    /// of the record before them, and `commit` is the source's commit LSN.
    records: VecDeque<Record>,
    prev_epoch: Epoch,
    commit: Lsn,
    /// Whether space has been reserved for the first of `records`.
    reserved: bool,
    progress: ProgressMeter,
    lateness: late_sources::Lateness,
    discard_scan: full::DiscardScan,
    /// Why the last source failed.
    cause: String,
    out: Vec<PullerAction>,
}

impl Puller {
    /// `earlier` is the progress of the catch-ups that this one continues.
    pub(crate) fn new(job: CatchUpJob, earlier: CatchUpProgress) -> Self {
        Self {
            job,
            state: CatchUpState::Waiting,
            conns_issued: 0,
            conn: SourceConnId(0),
            source: 0,
            source_passes: 0,
            passes: 0,
            empty_answers: 0,
            connected: false,
            asked: false,
            deadline_ms: None,
            calls: 0,
            last: Lsn::ZERO,
            durable: None,
            opened: None,
            above: Lsn::ZERO,
            map: None,
            scan: SlotScan::default(),
            others: Vec::new(),
            extra_sources_decided: false,
            barred: Vec::new(),
            whole_slot_sources: Vec::new(),
            held: VecDeque::new(),
            filling_from: 0,
            records: VecDeque::new(),
            prev_epoch: Epoch::ZERO,
            commit: Lsn::ZERO,
            reserved: false,
            progress: ProgressMeter::after(earlier),
            lateness: late_sources::Lateness::default(),
            discard_scan: full::DiscardScan::Paused,
            cause: String::new(),
            out: Vec::new(),
        }
    }

    pub(crate) fn job(&self) -> &CatchUpJob {
        &self.job
    }

    pub(crate) fn state(&self) -> CatchUpState {
        self.state
    }

    pub(crate) fn last(&self) -> Lsn {
        self.last
    }

    /// The source in use.
    pub(crate) fn source(&self) -> Option<CatchUpSource> {
        let wants = !matches!(
            self.state,
            CatchUpState::Waiting | CatchUpState::Pausing | CatchUpState::Ended
        );
        self.job.catch_up.sources.get(self.source).copied().filter(|_| wants)
    }

    pub(crate) fn progress(&self) -> CatchUpProgress {
        self.progress.total
    }

    /// Whether any appended record is not yet durable.
    pub(crate) fn has_unacked(&self) -> bool {
        self.durable.is_some_and(|durable| durable < self.last)
    }

    pub(crate) fn take_actions(&mut self) -> Vec<PullerAction> {
        std::mem::take(&mut self.out)
    }

    fn step(&mut self, to: CatchUpState) {
        if to != CatchUpState::Filling {
            self.drop_extra_sources();
        }
        self.state = self.state.step(to);
    }

    /// Starts the catch-up when it leaves the disk's queue.
    pub(crate) fn start(&mut self, now_ms: u64) {
        self.progress.total.began_ms.get_or_insert(now_ms);
        if self.job.catch_up.sources.is_empty() {
            return self.end(Err(CatchUpError::NoSource("no replica is complete".to_owned())));
        }
        self.connect(now_ms);
    }

    /// Handles a new connection. The replica's log ends at `last` and is on stable storage up to
    /// `durable`. The two differ if appends from an earlier catch-up for the same engine are still
    /// in flight.
    pub(crate) fn source_up(&mut self, conn: SourceConnId, last: Lsn, durable: Lsn, now_ms: u64) {
        if conn != self.conn {
            return self.extra_up(conn, now_ms);
        }
        if self.state != CatchUpState::Connecting {
            return;
        }
        self.connected = true;
        self.last = last;
        self.durable = self.durable.max(Some(durable.min(last)));
        self.open(now_ms);
    }

    /// Handles a connection that could not be opened or was lost.
    pub(crate) fn source_down(&mut self, conn: SourceConnId, cause: &str, now_ms: u64) {
        if conn != self.conn {
            return self.remove_extra(conn, now_ms);
        }
        if self.state == CatchUpState::Connecting || std::mem::take(&mut self.connected) {
            self.lose_source(cause, now_ms);
        }
    }

    /// Handles a reply from a source.
    pub(crate) fn answer(&mut self, conn: SourceConnId, answer: CatchUpResponse, now_ms: u64) {
        if conn != self.conn {
            return self.extra_replied(conn, answer, now_ms);
        }
        if !self.connected {
            return;
        }
        if !std::mem::take(&mut self.asked) {
            return self.fail_source("the reply does not match any request", now_ms);
        }
        self.deadline_ms = None;
        match (self.state, answer) {
            (_, CatchUpResponse::Failed(cause)) => self.fail_source(&cause, now_ms),
            (CatchUpState::Opening, CatchUpResponse::Opened(opened)) => {
                self.source_opened(opened, now_ms)
            }
            (CatchUpState::Filling, CatchUpResponse::Slots { slots, next, applied }) => {
                self.slots_received(slots, next, applied, now_ms);
            }
            (CatchUpState::Recording, CatchUpResponse::Records { records, prev_epoch, commit }) => {
                self.take_records(records, prev_epoch, commit, now_ms);
            }
            _ => self.fail_source("the reply is for a different request", now_ms),
        }
    }

    /// Handles expired timeouts and the end of a pause.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.tick_extras(now_ms);
        self.replace_late_sources(now_ms);
        if self.deadline_ms.is_none_or(|deadline_ms| now_ms < deadline_ms) {
            return;
        }
        match self.state {
            CatchUpState::Pausing => self.connect(now_ms),
            // The replica cannot apply its log without the commit LSN, so end the catch-up. The
            // engine sends that LSN with its next attempt.
            CatchUpState::Settling | CatchUpState::Draining => {
                let cause = "the end of the replica's own log is not committed yet".to_owned();
                self.end(Err(CatchUpError::NoSource(cause)));
            }
            CatchUpState::Connecting => self.fail_source("it could not be reached in time", now_ms),
            _ => self.fail_source("it did not answer in time", now_ms),
        }
    }

    fn connect(&mut self, now_ms: u64) {
        self.step(CatchUpState::Connecting);
        self.deadline_ms = Some(now_ms + CONNECT_MS);
        self.conn = self.new_conn_id();
        self.out.push(PullerAction::Connect(self.conn, self.job.catch_up.sources[self.source]));
    }

    fn new_conn_id(&mut self) -> SourceConnId {
        self.conns_issued += 1;
        SourceConnId(self.conns_issued)
    }

    fn ask(&mut self, question: CatchUpRequest, now_ms: u64) {
        self.asked = true;
        self.lateness.restart();
        self.deadline_ms = Some(now_ms + REQUEST_TIMEOUT_MS);
        self.out.push(PullerAction::Ask(self.conn, question));
    }

    fn call(&mut self, call: DiskStoreCall) {
        self.calls += 1;
        self.lateness.restart();
        self.out.push(PullerAction::DiskStore(call));
    }

    fn open(&mut self, now_ms: u64) {
        self.step(CatchUpState::Opening);
        let (above, settle) = (self.last, self.job.catch_up.settle);
        self.ask(CatchUpRequest::Open { above, settle }, now_ms);
    }

    fn source_opened(&mut self, opened: SourceState, now_ms: u64) {
        self.progress.lacks(self.last, opened.commit);
        if opened.applied <= self.last {
            return self.ask_records(now_ms);
        }
        if self.passes == PASSES_MAX {
            let cause = format!("catch-up did not converge after {PASSES_MAX} passes");
            return self.end(Err(CatchUpError::NoSource(cause)));
        }
        self.passes += 1;
        self.empty_answers = 0;
        // If the last local record matches the one that the source has applied at that LSN, it is
        // committed. An empty append tells the replica so. A lagging replica has no other way to
        // learn this, and never applies a record that it does not know to be committed.
        let span = opened.epochs.iter().rev().find(|span| span.first <= self.last);
        if let Some(epoch) = span.map(|span| span.epoch) {
            (self.prev_epoch, self.commit) = (epoch, self.last);
            self.append(Vec::new());
        }
        self.progress.pass_begins(self.last);
        self.opened = Some(opened);
        self.step(CatchUpState::Settling);
        self.deadline_ms = Some(now_ms + SETTLE_MS);
        self.call(DiskStoreCall::SettleAll);
    }

    /// Records that a disk store call has completed, and returns whether its result is still
    /// needed.
    fn returned(&mut self, now_ms: u64) -> bool {
        self.calls -= 1;
        if self.state == CatchUpState::Draining && self.calls == 0 {
            self.next_source(now_ms);
            return false;
        }
        !matches!(self.state, CatchUpState::Draining | CatchUpState::Ended)
    }

    /// Records that the log is on stable storage up to `durable`, which may end the catch-up.
    pub(crate) fn acked(&mut self, durable: Lsn) {
        if self.durable.is_some_and(|before| before < durable) {
            self.durable = Some(durable);
            self.source_passes = 0;
        }
        if self.state == CatchUpState::Finishing {
            self.finish();
        }
    }

    /// Handles the disk store's rejection of an append.
    pub(crate) fn refused(&mut self, refusal: Refusal, now_ms: u64) {
        match refusal {
            // Ignore the rejection of an append from the previous source. The next source is asked
            // for the records after the end of the log at that time.
            Refusal::Mismatch { .. } | Refusal::Full
                if matches!(self.state, CatchUpState::Connecting | CatchUpState::Pausing) => {}
            Refusal::Mismatch { .. } | Refusal::Full => {
                self.fail_source(&refusal.to_string(), now_ms);
            }
            refusal => self.end(Err(refusal.into())),
        }
    }

    /// Disconnects from the source, and ends the catch-up once all appends are durable.
    fn finish(&mut self) {
        if self.state != CatchUpState::Finishing {
            self.step(CatchUpState::Finishing);
            self.hang_up();
            self.deadline_ms = None;
        }
        if !self.has_unacked() {
            self.end(Ok(self.last));
        }
    }

    fn hang_up(&mut self) {
        self.asked = false;
        if std::mem::take(&mut self.connected) {
            self.out.push(PullerAction::Hangup(self.conn));
        }
    }

    fn fail_source(&mut self, cause: &str, now_ms: u64) {
        self.connected |= self.state == CatchUpState::Connecting;
        self.hang_up();
        self.lose_source(cause, now_ms);
    }

    fn lose_source(&mut self, cause: &str, now_ms: u64) {
        if self.promote(now_ms) {
            return;
        }
        // The timeout for applying the local log keeps running after the source is lost.
        self.deadline_ms = self.deadline_ms.filter(|_| self.state == CatchUpState::Settling);
        self.asked = false;
        cause.clone_into(&mut self.cause);
        self.held.clear();
        self.records.clear();
        self.reserved = false;
        if self.calls > 0 {
            if self.state != CatchUpState::Draining {
                self.step(CatchUpState::Draining);
            }
        } else {
            self.next_source(now_ms);
        }
    }

    fn next_source(&mut self, now_ms: u64) {
        self.source += 1;
        if self.source < self.job.catch_up.sources.len() {
            return self.connect(now_ms);
        }
        (self.source, self.source_passes) = (0, self.source_passes + 1);
        if self.source_passes == SOURCE_PASSES_MAX {
            let cause = std::mem::take(&mut self.cause);
            return self.end(Err(CatchUpError::NoSource(cause)));
        }
        self.step(CatchUpState::Pausing);
        self.deadline_ms = Some(now_ms + PAUSE_MS);
    }

    fn end(&mut self, result: Result<Lsn, CatchUpError>) {
        self.hang_up();
        self.deadline_ms = None;
        self.step(CatchUpState::Ended);
        self.out.push(PullerAction::Done(result));
    }
}
