//! How a replica here becomes level with a complete one elsewhere.
//!
//! A [`Puller`] is one catch-up: sans-IO, it decides whom to connect to, what to ask, and
//! what the disk store is to do with the answers; [`crate::Server`] carries that out.
//!
//! ```text
//!  Waiting ─▶ Connecting ─▶ Opening ─┬─────────────────────────────────▶ Recording ─▶ Finishing ─▶ Ended
//!               ▲   ▲                └▶ Settling ─▶ Filling ─▶ Jumping ─────▲ │
//!               │   └── Pausing ◀─ every source has failed, once more         │ the source's log moved on:
//!               └────── Draining ◀─ a source failed while the disk store works       ▼ another, smaller pass
//!                                                                          Opening
//! ```
//!
//! As long as the source's log reaches back to this replica's last record, its records are
//! taken as an engine's would be (*Recording*). Else this replica applies all it has
//! (*Settling*), every slot that changed since is fetched (*Filling*), from several sources if these are many,
//! and its log goes on where the first source's store ended when it was opened (*Jumping*). It ends when the
//! engine's window can take over or the source has no more, and the disk store has all of it on
//! stable storage. If the window has moved on, the engine orders another catch-up (ADR 0071).
//!
//! A source with snapshots lists its maps. The replica then repeats *Planning*, *Filling* and
//! *Jumping* for each frozen map that it lacks, and last for the head (ADR 0052).
//!
//! Whatever a source answers is input. What makes no sense makes it a failed source, and the next one
//! is tried.

mod extra_sources;
mod full;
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
use holdfast_types::{BlockRange, Epoch, Generation, HistoryId, Lsn, VolumeId};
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

/// A source that is not connected by then is given up; a peer on the same network takes
/// milliseconds, one that is starting a second or two.
pub(crate) const CONNECT_MS: u64 = 5_000;
/// A question that is not answered by then has failed: a source may have to apply a full log
/// before it answers the first, which takes seconds.
pub(crate) const QUESTION_MS: u64 = 30_000;
/// A replica that has not applied all it has by then waits for something: applying a full log
/// takes seconds.
pub(crate) const SETTLE_MS: u64 = 30_000;
/// The sources are tried so often, one after the other, before the engine is told that
/// there is none; it asks again with those that it knows then.
pub(crate) const SOURCE_PASSES_MAX: u32 = 3;
/// Between two such rounds: long enough for a node to restart within all of them.
pub(crate) const PAUSE_MS: u64 = 500;
/// Passes over the slots in one catch-up. One is enough unless a source fails.
pub(crate) const PASSES_MAX: u32 = 32;
/// Answers in a row without records of a source that says that it has some: between question
/// and answer it may have applied them, and then shows slots; not again and again.
const EMPTY_ANSWERS_MAX: u32 = 4;

/// What is to become level.
#[derive(Clone, Debug)]
pub(crate) struct CatchUpJob {
    pub(crate) volume: VolumeId,
    pub(crate) history: HistoryId,
    pub(crate) generation: Generation,
    pub(crate) catch_up: CatchUp,
}

/// A connection to a source. No two of a puller's have the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SourceConnId(pub(crate) u32);

/// What a puller wants done.
#[derive(Debug)]
pub(crate) enum PullerAction {
    /// Open a connection. Answered by [`Puller::source_up`] or [`Puller::source_down`].
    Connect(SourceConnId, CatchUpSource),
    /// Close it, or stop opening it.
    Hangup(SourceConnId),
    /// Answered by [`Puller::answer`].
    Ask(SourceConnId, CatchUpRequest),
    /// See [`DiskStoreCall`].
    DiskStore(DiskStoreCall),
    /// That is all.
    Done(Result<Lsn, CatchUpError>),
}

/// What the disk store is to do.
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
    /// Connections so far.
    lanes: u32,
    /// The one to the first source; it alone is there in other states than *Filling*.
    lane: SourceConnId,
    /// Which of the sources.
    source: usize,
    /// Rounds over all sources since something was gained.
    source_passes: u32,
    passes: u32,
    /// Answers in a row that held no records, though the source has some.
    empty_answers: u32,
    connected: bool,
    /// A question is open.
    asked: bool,
    /// When the connection or the answer that is waited for is overdue, or the pause is over.
    deadline_ms: Option<u64>,
    /// Calls that the disk store has yet to answer, appends not among them.
    calls: u32,
    /// The last record that the disk store was given.
    last: Lsn,
    /// The last of them on stable storage; `None` before the first connection.
    durable: Option<Lsn>,
    /// Where the source stood when this pass began.
    opened: Option<SourceState>,
    /// Everything up to here was here when this pass began.
    above: Lsn,
    /// The map that this pass fetches, if the source has listed any.
    map: Option<SourceMap>,
    /// Who shows which slots.
    walk: SlotScan,
    others: Vec<ExtraSource>,
    /// In this pass.
    recruited: bool,
    /// Sources whose slots made no sense: they are not among the others again.
    barred: Vec<usize>,
    /// Sources whose partial slots could not be completed here.
    whole_from: Vec<usize>,
    /// Answers that wait for the disk store, one of each source at most.
    held: VecDeque<PendingSlots>,
    /// Whose slots the disk store was given last.
    filling_from: usize,
    /// Records that the disk store has yet to be given, the epoch before the first, and up to
    /// where they are committed.
    records: VecDeque<Record>,
    prev_epoch: Epoch,
    commit: Lsn,
    /// Space was asked for, and is there, for the first of `records`.
    reserved: bool,
    progress: ProgressMeter,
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
            lanes: 0,
            lane: SourceConnId(0),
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
            walk: SlotScan::default(),
            others: Vec::new(),
            recruited: false,
            barred: Vec::new(),
            whole_from: Vec::new(),
            held: VecDeque::new(),
            filling_from: 0,
            records: VecDeque::new(),
            prev_epoch: Epoch::ZERO,
            commit: Lsn::ZERO,
            reserved: false,
            progress: ProgressMeter::after(earlier),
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

    /// Whether appends are under way whose acknowledgement is waited for.
    pub(crate) fn has_unacked(&self) -> bool {
        self.durable.is_some_and(|durable| durable < self.last)
    }

    pub(crate) fn take_actions(&mut self) -> Vec<PullerAction> {
        std::mem::take(&mut self.out)
    }

    fn step(&mut self, to: CatchUpState) {
        if to != CatchUpState::Filling {
            self.disband();
        }
        self.state = self.state.step(to);
    }

    /// It is this pull's turn.
    pub(crate) fn start(&mut self, now_ms: u64) {
        self.progress.total.began_ms.get_or_insert(now_ms);
        if self.job.catch_up.sources.is_empty() {
            return self.end(Err(CatchUpError::NoSource("no replica is complete".to_owned())));
        }
        self.connect(now_ms);
    }

    /// Connected; the replica's log ends at `last`, and is on stable storage up to `durable`:
    /// an earlier pull for the same engine may have left the rest on its way there.
    pub(crate) fn source_up(&mut self, lane: SourceConnId, last: Lsn, durable: Lsn, now_ms: u64) {
        if lane != self.lane {
            return self.other_up(lane, now_ms);
        }
        if self.state != CatchUpState::Connecting {
            return;
        }
        self.connected = true;
        self.last = last;
        self.durable = self.durable.max(Some(durable.min(last)));
        self.open(now_ms);
    }

    /// Not connected, or not any more.
    pub(crate) fn source_down(&mut self, lane: SourceConnId, cause: &str, now_ms: u64) {
        if lane != self.lane {
            return self.lose_other(lane, now_ms);
        }
        if self.state == CatchUpState::Connecting || std::mem::take(&mut self.connected) {
            self.lose_source(cause, now_ms);
        }
    }

    /// The source says something.
    pub(crate) fn answer(&mut self, lane: SourceConnId, answer: CatchUpResponse, now_ms: u64) {
        if lane != self.lane {
            return self.other_answers(lane, answer, now_ms);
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
                self.slots_came(slots, next, applied, now_ms);
            }
            (CatchUpState::Recording, CatchUpResponse::Records { records, prev_epoch, commit }) => {
                self.take_records(records, prev_epoch, commit, now_ms);
            }
            _ => self.fail_source("the reply is for a different request", now_ms),
        }
    }

    /// Time passed.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.tick_others(now_ms);
        if self.deadline_ms.is_none_or(|deadline_ms| now_ms < deadline_ms) {
            return;
        }
        match self.state {
            CatchUpState::Pausing => self.connect(now_ms),
            // Its engine has to say what is committed, which it does when it calls again.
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
        self.lane = self.new_lane();
        self.out.push(PullerAction::Connect(self.lane, self.job.catch_up.sources[self.source]));
    }

    fn new_lane(&mut self) -> SourceConnId {
        self.lanes += 1;
        SourceConnId(self.lanes)
    }

    fn ask(&mut self, question: CatchUpRequest, now_ms: u64) {
        self.asked = true;
        self.deadline_ms = Some(now_ms + QUESTION_MS);
        self.out.push(PullerAction::Ask(self.lane, question));
    }

    fn call(&mut self, call: DiskStoreCall) {
        self.calls += 1;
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
        // The end of the log here was committed since, if it is what the source has applied
        // there: nobody else says so to a replica that is behind, and what is not known to
        // be committed is never applied.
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

    /// A disk store's call has ended; whether that is of use.
    fn returned(&mut self, now_ms: u64) -> bool {
        self.calls -= 1;
        if self.state == CatchUpState::Draining && self.calls == 0 {
            self.next_source(now_ms);
            return false;
        }
        !matches!(self.state, CatchUpState::Draining | CatchUpState::Ended)
    }

    /// The disk store has all up to here on stable storage.
    pub(crate) fn acked(&mut self, durable: Lsn) {
        if self.durable.is_some_and(|before| before < durable) {
            self.durable = Some(durable);
            self.source_passes = 0;
        }
        if self.state == CatchUpState::Finishing {
            self.finish();
        }
    }

    /// The disk store refused an append.
    pub(crate) fn refused(&mut self, refusal: Refusal, now_ms: u64) {
        match refusal {
            // It was the last source's. The next one is asked for what follows the end of the log
            // as it is then.
            Refusal::Mismatch { .. } | Refusal::Full
                if matches!(self.state, CatchUpState::Connecting | CatchUpState::Pausing) => {}
            Refusal::Mismatch { .. } | Refusal::Full => {
                self.fail_source(&refusal.to_string(), now_ms);
            }
            refusal => self.end(Err(refusal.into())),
        }
    }

    /// Nothing more is needed from the source.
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
            self.out.push(PullerAction::Hangup(self.lane));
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
        // What is applied is waited for no longer without a source than with one.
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
