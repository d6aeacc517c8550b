//! Appends segments to the log. Each object is created conditionally under the next number, so of
//! two shippers, or of a shipper and a promotion, only one continues.

use super::{Appended, Protected, Reached, Shipment, gather::Segment};
use crate::{
    Error, LogEnd, Purpose, Repository, Result, Root, Timeline,
    log::{self, Summary},
    root::{Mark, Run},
};
use bytes::Bytes;
use holdfast_types::mutant::{Mutant, active_in_process};
use std::{sync::atomic::Ordering::SeqCst, time::Duration};
use tokio::sync::{mpsc, watch};

/// How long a new engine waits for its predecessor to upload more of its last changes.
const HANDOVER_MS: u64 = 3_000;
const HANDOVER_POLL: Duration = Duration::from_millis(250);
/// The pause after a failed request. It is shorter than the wait for a handover.
const RETRY: Duration = Duration::from_secs(1);
/// The root is read at least this often, to store a new retention and to notice a collected run.
const ROOT_INTERVAL_MS: u64 = 600_000;
/// Once a root has this many runs, starting a new run drops an old run that has no base.
const RUNS_MAX: usize = 1000;

struct Uploader<'a> {
    shipment: &'a Shipment,
    volume: &'a dyn Protected,
    /// The run that this shipper appends to and its head, while they are known to be current.
    open: Option<(u64, Mark)>,
    /// The run that this shipper appended to last.
    last_run: Option<u64>,
    /// [`Segment::stepped_ms`] of the segment that is being appended.
    stepped_ms: i64,
    /// The [`Run::clock_offset_ms`] that this shipper's clock had before its first step.
    clock_offset_ms: Option<i64>,
    /// The monotonic time at which the root was last read.
    root_ms: u64,
    keep_ms: u64,
    /// The shipment's count of rechecks when the root was last read.
    rechecks: u64,
}

pub(super) async fn run(
    shipment: &Shipment,
    volume: &dyn Protected,
    mut queue: mpsc::UnboundedReceiver<Segment>,
    appended: watch::Sender<Option<Appended>>,
) -> Result<()> {
    let mut uploader = Uploader {
        shipment,
        volume,
        open: None,
        last_run: None,
        stepped_ms: 0,
        clock_offset_ms: None,
        root_ms: 0,
        keep_ms: 0,
        rechecks: 0,
    };
    let mut written_bytes = 0;
    while let Some(mut segment) = queue.recv().await {
        let batch = std::mem::take(&mut segment.batch);
        if std::mem::replace(&mut uploader.stepped_ms, segment.stepped_ms) != segment.stepped_ms {
            uploader.open = None;
        }
        written_bytes += batch.data.len() as u64;
        let key = uploader.repository().await.target.key;
        let mut summary = Summary {
            epoch: shipment.epoch,
            after_lsn: batch.after_lsn,
            last_lsn: batch.last_lsn,
            until_ms: batch.until_ms,
            size_bytes: batch.size_bytes,
            salt: shipment.host.random(),
            stopped: batch.stopped,
            is_steady: true,
            ..Summary::default()
        };
        let start_ms = batch.changes.first().map_or(batch.until_ms, |change| change.time_ms);
        let seal = move || {
            let body = log::seal(&key, &mut summary, &batch.changes, &batch.data);
            (summary, body)
        };
        let (summary, body) = shipment.host.compute(seal).await;
        let mut attempt = None;
        let (run, head) = loop {
            match uploader.append(summary, start_ms, &body, &mut attempt).await {
                Ok(Some(open)) => break open,
                Ok(None) => {}
                Err(error @ (Error::Superseded | Error::NotOwner(_))) => return Err(error),
                Err(error) => uploader.failed(&error).await,
            }
        };
        {
            let mut state = shipment.state.lock();
            state.queued_bytes -= segment.bytes;
            state.queued_since_ms.pop_front();
            (state.until_ms, state.upload_error) = (head.time_ms, None);
            if uploader.last_run.replace(run).is_some_and(|last| last != run) {
                state.baseless_since_ms = state.baseless_since_ms.or(state.lost_since_ms.take());
                state.has_base = false;
            }
            // If the run has continued past the dropped segments, they held no changes and nothing
            // was lost.
            if state.lost_since_ms.is_some_and(|since_ms| since_ms < head.time_ms) {
                state.lost_since_ms = None;
            }
        }
        let rechecks = uploader.rechecks;
        appended.send_replace(Some(Appended { run, head, written_bytes, rechecks }));
    }
    Ok(())
}

/// A write whose outcome is not known: the run, the position after the object, and its summary.
type Attempt = Option<(u64, Mark, Bytes)>;

/// Where the next log object goes.
enum Choice {
    /// The object follows the head of this open run.
    Continue(u64, Mark),
    /// The object begins a new run.
    Start,
    /// The previous engine may still upload the missing changes.
    AwaitHandover,
}

impl Uploader<'_> {
    async fn failed(&self, error: &Error) {
        self.shipment.state.lock().upload_error = Some(error.to_string());
        self.shipment.host.sleep(RETRY).await;
    }

    async fn repository(&self) -> Repository {
        loop {
            match self.volume.repository().await {
                Ok(repository) => return repository,
                Err(error) => self.failed(&error).await,
            }
        }
    }

    /// Tries to append an object, and returns the run and its new head, or `None` after a conflict.
    async fn append(
        &mut self,
        summary: Summary,
        start_ms: u64,
        body: &[Bytes; 2],
        attempt: &mut Attempt,
    ) -> Result<Option<(u64, Mark)>> {
        let repository = self.volume.repository().await?;
        let (run, end, sealed) = match attempt.clone() {
            // Resend identical bytes, so that an earlier write whose response was lost is
            // recognised as a success.
            Some(unknown) => {
                repository.target.check().await?;
                unknown
            }
            None => {
                let is_fresh = self.shipment.host.monotonic_ms() < self.root_ms + ROOT_INTERVAL_MS
                    && self.keep_ms == self.volume.keep_ms()
                    && self.rechecks == self.shipment.rechecks.load(SeqCst);
                let (run, head) = match self.open.take() {
                    Some(open) if is_fresh && continues(&open.1, &summary) => open,
                    _ => self.find_run(&repository, &summary, start_ms).await?,
                };
                let until_ms = summary.until_ms.max(head.time_ms);
                let summary = Summary { run, after_lsn: head.lsn, until_ms, ..summary };
                let sealed = repository.seal_summary(head.next, &summary);
                attempt.insert((run, summary.end(head.next), sealed)).clone()
            }
        };
        let parts = [sealed].into_iter().chain(body.iter().filter(|it| !it.is_empty()).cloned());
        let created =
            repository.target.create(&repository.log_name(end.next - 1), parts.collect()).await?;
        (*attempt, self.open) = (None, created.then_some((run, end)));
        repository.saw_log(self.open.map(|(run, head)| LogEnd { run, head }));
        Ok(self.open)
    }

    fn reached(&self, timeline: &Timeline, after_lsn: u64) -> Reached {
        let is_later = |history, lsn: u64| history == self.shipment.history && lsn > after_lsn;
        let bases = timeline.root.live().filter(|it| {
            self.last_run.is_none() && it.purpose == Purpose::Base && is_later(it.history, it.lsn)
        });
        Reached {
            epoch: timeline.root.epoch.max(timeline.head_epoch),
            has_later_log: timeline.runs.iter().any(|run| is_later(run.history, run.head.lsn)),
            later_bases: bases.map(|it| it.snapshot).collect(),
        }
    }

    /// Chooses the run for an object that begins at `start_ms`, by a clock with this offset.
    fn choose_run(
        &self,
        timeline: &Timeline,
        summary: &Summary,
        start_ms: u64,
        clock_offset_ms: i64,
    ) -> Choice {
        let (history, is_new_engine) = (self.shipment.history, self.last_run.is_none());
        let open = timeline.runs.last().filter(|run| !run.closed && run.history == history);
        match open.filter(|run| run.head.next == timeline.next_free) {
            Some(run) if continues(&run.head, summary) => {
                // A new engine cannot compare its clock with that of a run without a date.
                let is_comparable = !is_new_engine || run.head.time_ms > 0 || start_ms == 0;
                let has_same_clock = is_comparable && run.clock_offset_ms == clock_offset_ms;
                if has_same_clock { Choice::Continue(run.id, run.head) } else { Choice::Start }
            }
            Some(run) if is_new_engine && run.head.lsn <= summary.after_lsn => {
                Choice::AwaitHandover
            }
            _ => Choice::Start,
        }
    }

    /// Returns the open run if `summary` continues it, and otherwise starts a new one.
    async fn find_run(
        &mut self,
        repository: &Repository,
        summary: &Summary,
        start_ms: u64,
    ) -> Result<(u64, Mark)> {
        let Shipment { owner, history, epoch, ref host, .. } = *self.shipment;
        let (volume, keep_ms) = (self.volume, self.volume.keep_ms());
        let check = |root: &Root| match root.check_owner(owner) {
            // Without a base, and without the protection that would make one, nothing can restore
            // the backlog. Uploading it would undo a purge.
            Ok(()) if root.is_empty() && root.writers.is_empty() && volume.has_ended() => {
                Err(Error::Superseded)
            }
            Ok(()) if root.epoch > epoch => Err(Error::Superseded),
            checked => checked,
        };
        self.rechecks = self.shipment.rechecks.load(SeqCst);
        let (mut waited_for, mut deadline_ms) = (None, 0);
        let mut clock_offset_ms;
        let (timeline, continued) = loop {
            let timeline = repository.timeline().await?;
            timeline.root.check_owner(owner)?;
            volume.check_history(self.reached(&timeline, summary.after_lsn)).await?;
            check(&timeline.root)?;
            if timeline.head_epoch > epoch {
                return Err(Error::Superseded);
            }
            clock_offset_ms = match self.clock_offset_ms {
                Some(offset_ms) => offset_ms.saturating_add(self.stepped_ms),
                None => timeline.clock_offset_at(start_ms).await?,
            };
            match self.choose_run(&timeline, summary, start_ms, clock_offset_ms) {
                Choice::Continue(run, head) => break (timeline, Some((run, head))),
                Choice::Start => break (timeline, None),
                Choice::AwaitHandover => {}
            }
            if waited_for.replace(timeline.next_free) != Some(timeline.next_free) {
                deadline_ms = host.monotonic_ms() + HANDOVER_MS;
            }
            if host.monotonic_ms() >= deadline_ms {
                break (timeline, None);
            }
            if timeline.root.waiting < Some(epoch) {
                let announce = |root: &mut Root| {
                    check(root).map(|()| root.waiting = root.waiting.max(Some(epoch)))
                };
                repository.update(announce).await?;
            }
            host.sleep(HANDOVER_POLL).await;
        };

        // Trigger a new base if damage has made the run unrestorable. A check in another cluster
        // cannot notify this shipper, and reports damage only through the root.
        if !timeline.root.damage.is_empty() && !timeline.is_last_run_restorable() {
            self.rechecks = self.shipment.rechecks.fetch_add(1, SeqCst) + 1;
        }
        let (next, lsn) = (timeline.next_free, summary.after_lsn);
        let start = Mark { next, lsn, time_ms: start_ms, stopped: false };
        let id = host.random_id().max(1);
        let commit = |root: &mut Root| {
            check(root)?;
            root.admit(history, repository.target.host.process())?;
            root.set_keep_ms(keep_ms, self.volume.is_keep_outdated());
            if root.runs.last().is_some_and(|run| run.id == id) {
                return Ok(true);
            }
            // Abort if the last run has changed since the timeline was read, because its head is
            // unknown here. Also abort below the floor, where a collector may be deleting objects.
            let last = |runs: &[Run]| runs.last().map(|run| (run.id, run.closed));
            let floor = root.runs.last().map_or(0, |run| run.head.next).max(root.log_floor);
            if last(&root.runs) != last(&timeline.runs) || floor > start.next {
                return Ok(false);
            }
            // Store the epoch to keep earlier engines from closing the run. This shipper would not
            // notice, because it appends without reading the root.
            root.epoch = epoch;
            root.waiting.take_if(|waiting| *waiting <= epoch);
            if continued.is_some() {
                return Ok(true);
            }
            root.claim(owner)?;
            // Clear the field, which may hold a previous owner's epoch. An engine that is still
            // waiting sets it again.
            root.waiting = None;
            timeline.runs.last().into_iter().for_each(|run| root.close_run(run));
            if root.runs.len() >= RUNS_MAX {
                let has_no_base = |run: &Run| !root.backups.iter().any(|it| run.has_base(it));
                let useless = root.runs.iter().position(has_no_base);
                root.garbage += useless.map(|at| root.runs.remove(at)).iter().count() as u64;
            }
            root.runs.push(Run { id, history, start, head: start, closed: false, clock_offset_ms });
            root.log_floor = start.next;
            Ok(true)
        };
        if !repository.update(commit).await? {
            return Err(Error::Volume("another engine has started a run of the log".to_owned()));
        }
        (self.root_ms, self.keep_ms) = (host.monotonic_ms(), keep_ms);
        self.clock_offset_ms = Some(clock_offset_ms.saturating_sub(self.stepped_ms));
        Ok(continued.unwrap_or((id, start)))
    }
}

/// Whether no change is missing between the log's head and an object.
fn continues(head: &Mark, summary: &Summary) -> bool {
    head.lsn == summary.after_lsn
        || head.lsn < summary.after_lsn && active_in_process(Mutant::GapNotReported)
}
