//! Continuous protection: ships one engine's committed changes as log objects.
//!
//! Three loops run side by side. `gather` seals batches into segments, and drops them when its buffer
//! is full, so that the engine never waits. `upload` appends each segment to the open run if its LSNs
//! continue that run, and otherwise starts a new one. A lost change therefore always ends a run (I16).
//! So does a step of the wall clock, because the times within a run must ascend.
//! `bases` asks for a base backup when a run has none, or its log has grown long.

mod gather;
mod upload;

use crate::{Change, Error, Owner, Repository, Result, Root, is_future, root::Run};
use futures_util::future::{self, BoxFuture, Either};
use holdfast_types::{HistoryId, SnapshotId};
use parking_lot::Mutex;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::{Semaphore, mpsc, watch};

/// A new base backup is due after this many log objects, which is an hour of writes. A restore
/// reads the index of each object before it serves anything.
const BASE_OBJECTS: u64 = 900;
/// A new base backup is also due after this much written data, but not within the minimum interval.
const BASE_BYTES: u64 = 4 << 30;
const BASE_INTERVAL_MIN_MS: u64 = 300_000;
/// The pause after a failed request for a base.
const BASE_RETRY: Duration = Duration::from_secs(2);

/// What an engine has committed since the previous batch. The feed must deliver one at least every
/// second.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The batch has every change after this LSN. If that is not the end of the previous batch, the
    /// changes in between are lost or the volume was reverted.
    pub after_lsn: u64,
    /// The engine's commit LSN.
    pub last_lsn: u64,
    /// The changes in LSN order.
    pub changes: Vec<Change>,
    /// The data of the writes in `changes`.
    pub data: Vec<u8>,
    /// No engine has acknowledged any further write before this time. It is 0 if that is not known,
    /// because the engine has lost its lease.
    pub until_ms: u64,
    /// The wall clock minus a monotonic clock, when the batch was dated. A change of this difference
    /// reveals a step of the wall clock.
    pub clock_offset_ms: i64,
    /// The volume's size.
    pub size_bytes: u64,
    /// Whether the engine has stopped with nothing in flight.
    pub stopped: bool,
}

/// How far a repository has come, compared with the changes that a shipper is about to append.
#[derive(Clone, Debug)]
pub struct Reached {
    /// The highest epoch that has written to the log.
    pub epoch: u64,
    /// Whether the log of the shipper's history already goes beyond the start of those changes.
    pub has_later_log: bool,
    /// The snapshots of the bases beyond that start, if the shipper has not requested any yet.
    pub later_bases: Vec<SnapshotId>,
}

/// The protected volume.
pub trait Protected: Send + Sync {
    /// Opens the volume's repository.
    fn repository(&self) -> BoxFuture<'_, Result<Repository>>;
    /// For how long each moment stays restorable.
    fn keep_ms(&self) -> u64;
    /// Whether `keep_ms` may be outdated. If so, it never shortens the retention stored in the
    /// root.
    fn is_keep_outdated(&self) -> bool {
        false
    }
    /// Whether the protection has ended, so that the shipper only uploads its backlog.
    fn has_ended(&self) -> bool {
        false
    }
    /// Fails if the repository holds states that the volume has lost in a rollback. A log that
    /// continued in the same history could be replayed on their bases.
    fn check_history(&self, _reached: Reached) -> BoxFuture<'_, Result<()>> {
        Box::pin(future::ready(Ok(())))
    }
    /// Makes a backup with [`Purpose::Base`](crate::Purpose::Base) at or above `lsn`, or waits for one
    /// that is running.
    fn make_base(&self, lsn: u64) -> BoxFuture<'_, Result<()>>;
    /// Records whether the volume lacks a base backup, and needs a running engine to make one.
    fn set_needs_base(&self, needs_base: bool) -> BoxFuture<'_, Result<()>>;
}

/// The memory that all shippers of a node may use for segments that are not uploaded yet.
#[derive(Clone, Debug)]
pub struct ShippingBudget {
    /// The node's buffer budget, with one permit per KiB.
    node: Arc<Semaphore>,
    /// As much again for the open segments. Only clones of the budget hold this `Arc`.
    open: Arc<Semaphore>,
    node_bytes: u64,
    volume_bytes: u64,
}

impl ShippingBudget {
    /// A budget of `node_bytes`, of which one volume may use `volume_bytes`. A volume without a
    /// backlog can always queue one segment of a few equal parts of that.
    #[must_use]
    pub fn new(node_bytes: u64, volume_bytes: u64) -> Self {
        let permits = || Arc::new(Semaphore::new((node_bytes >> 10) as usize));
        Self { node: permits(), open: permits(), node_bytes, volume_bytes }
    }

    /// The budget divided by the number of its holders.
    fn equal_part_bytes(&self) -> u64 {
        self.node_bytes / Arc::strong_count(&self.open) as u64
    }
}

/// A shipper's progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShipStatus {
    /// The time of the oldest change that cannot be restored yet.
    pub behind_since_ms: Option<u64>,
    /// The log in the target reaches this time.
    pub until_ms: u64,
    /// Whether the run has no base yet, or is not known yet.
    pub needs_base: bool,
    /// Whether a standby was promoted.
    pub superseded: bool,
    /// Why the last upload or request for a base failed.
    pub error: Option<String>,
}

/// The parameters of one engine's log shipper, and the state that it shares with other tasks.
pub struct Shipment {
    owner: Owner,
    history: HistoryId,
    epoch: u64,
    host: Arc<dyn crate::Host>,
    budget: ShippingBudget,
    /// Set to seal the next batch at once.
    flush: AtomicBool,
    /// Counts the calls of [`Self::recheck`].
    rechecks: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The time of the first change in the open segment. The next field holds the same for each
    /// queued segment.
    open_since_ms: Option<u64>,
    queued_since_ms: std::collections::VecDeque<Option<u64>>,
    queued_bytes: u64,
    /// The time of the first change that was dropped, until a new run has begun.
    lost_since_ms: Option<u64>,
    /// The start of the run, until it has a base.
    baseless_since_ms: Option<u64>,
    has_base: bool,
    until_ms: u64,
    superseded: bool,
    upload_error: Option<String>,
    base_error: Option<String>,
}

impl State {
    /// Moves the dates of the waiting changes by a step of the clock, which keeps the lag correct.
    fn follow_step(&mut self, step_ms: i64) {
        let others = [&mut self.lost_since_ms, &mut self.baseless_since_ms];
        for since_ms in self.queued_since_ms.iter_mut().chain(others).flatten() {
            *since_ms = since_ms.saturating_add_signed(step_ms);
        }
    }
}

/// What the uploader tells the loop that asks for bases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Appended {
    run: u64,
    /// The position after the last object.
    head: crate::root::Mark,
    /// The bytes that this shipper has uploaded before compression.
    written_bytes: u64,
    /// A counter that advances when the run may have lost its base or the log objects after that
    /// base.
    rechecks: u64,
}

impl Shipment {
    /// Creates the shipper state for the engine that runs with `epoch`.
    #[must_use]
    pub fn new(
        owner: Owner,
        history: HistoryId,
        epoch: u64,
        host: Arc<dyn crate::Host>,
        budget: ShippingBudget,
    ) -> Self {
        let (flush, rechecks) = (AtomicBool::new(true), AtomicU64::new(0));
        Self { owner, history, epoch, host, budget, flush, rechecks, state: Mutex::default() }
    }

    /// The current state.
    #[must_use]
    pub fn status(&self) -> ShipStatus {
        let state = self.state.lock();
        let queued = state.queued_since_ms.iter().find_map(|since| *since);
        let waiting = [state.open_since_ms, queued, state.lost_since_ms, state.baseless_since_ms];
        ShipStatus {
            behind_since_ms: waiting.into_iter().flatten().min(),
            until_ms: state.until_ms,
            needs_base: !state.has_base,
            superseded: state.superseded,
            error: state.upload_error.clone().or_else(|| state.base_error.clone()),
        }
    }

    /// Makes the shipper reread the root, and request a new base if damage has left its run without
    /// one.
    pub fn recheck(&self) {
        self.rechecks.fetch_add(1, SeqCst);
        self.flush();
    }

    /// Makes the shipper upload the next batch immediately, even if it is empty.
    pub fn flush(&self) {
        self.flush.store(true, SeqCst);
    }
}

/// Ships `feed` until it ends and everything is uploaded. Failures of the store are retried for ever.
///
/// # Errors
/// A later engine has taken over or the repository was purged ([`Error::Superseded`]), or a standby
/// has taken over ([`Error::NotOwner`]).
pub async fn ship(
    shipment: &Shipment,
    volume: &dyn Protected,
    feed: mpsc::Receiver<Batch>,
) -> Result<()> {
    let (segments, queue) = mpsc::unbounded_channel();
    let (appended, runs) = watch::channel(None);
    let (ended, feed_ended) = tokio::sync::oneshot::channel::<()>();
    let gather = async {
        gather::run(shipment, feed, segments).await;
        drop(ended);
        Ok(())
    };
    // A base needs the engine, so none is requested once the feed has ended.
    let bases = async {
        match future::select(pin!(bases(shipment, volume, runs)), feed_ended).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Ok(()),
        }
    };
    let upload = upload::run(shipment, volume, queue, appended);
    let result = future::try_join3(gather, upload, bases).await.map(drop);
    if let Err(error @ Error::NotOwner(_)) = &result {
        let mut state = shipment.state.lock();
        (state.superseded, state.upload_error) = (true, Some(error.to_string()));
    }
    result
}

async fn bases(
    shipment: &Shipment,
    volume: &dyn Protected,
    mut runs: watch::Receiver<Option<Appended>>,
) -> Result<()> {
    // The position of the current run's last base, and when it was noted.
    let mut last: Option<(Appended, u64)> = None;
    while runs.changed().await.is_ok() {
        let Some(now) = *runs.borrow_and_update() else { continue };
        let now_ms = shipment.host.monotonic_ms();
        let known = last.filter(|(base, _)| (base.run, base.rechecks) == (now.run, now.rechecks));
        let is_due = |(base, at_ms): (Appended, u64)| {
            now.head.next >= base.head.next + BASE_OBJECTS
                || now.written_bytes >= base.written_bytes + BASE_BYTES
                    && now_ms >= at_ms + BASE_INTERVAL_MIN_MS
        };
        if known.is_some_and(|known| !is_due(known)) {
            continue;
        }
        // Stop waiting if a new run starts, so that its base is not delayed by the current upload.
        let mut changes = runs.clone();
        let replaced =
            async { changes.wait_for(|it| it.is_some_and(|it| it.run != now.run)).await.is_ok() };
        let base = ensure_base(shipment, volume, now, known.is_some());
        match future::select(pin!(base), pin!(replaced)).await {
            Either::Left((Ok(base), _)) => {
                last = Some((base, now_ms));
                let is_current = runs.borrow().is_some_and(|it| it.run == now.run);
                let mut state = shipment.state.lock();
                state.base_error = None;
                if is_current {
                    (state.has_base, state.baseless_since_ms) = (true, None);
                }
                // Ship the next batch at once, because the base becomes restorable only when the
                // log has reached it.
                shipment.flush();
            }
            Either::Left((Err(error @ Error::NotOwner(_)), _)) => return Err(error),
            Either::Left((Err(error), _)) => {
                shipment.state.lock().base_error = Some(error.to_string());
                shipment.host.sleep(BASE_RETRY).await;
                runs.mark_changed();
            }
            Either::Right(_) => {}
        }
    }
    Ok(())
}

/// Makes a base, unless the run has one and none is due. Returns the position of the last base.
async fn ensure_base(
    shipment: &Shipment,
    volume: &dyn Protected,
    now: Appended,
    is_due: bool,
) -> Result<Appended> {
    let repository = volume.repository().await?;
    let timeline = repository.timeline().await?;
    timeline.root.check_owner(shipment.owner)?;
    let parts = timeline.parts();
    let run = parts.last().filter(|run| run.id == now.run).ok_or(Error::Superseded)?;
    // The log is restorable only from the date of a base on, so a base from the future is useless.
    let usable = |root: &Root, run: &Run| {
        let now_ms = shipment.host.now_ms().max(now.head.time_ms);
        let bases = root.intact().filter(|it| run.has_base(it) && !is_future(it.taken_ms, now_ms));
        bases.map(|base| base.lsn).max()
    };
    let base = usable(&timeline.root, run);
    if let Some(lsn) = base.filter(|_| !is_due) {
        let next = timeline.first_object_after(run, lsn).await?;
        volume.set_needs_base(false).await?;
        return Ok(Appended { head: crate::root::Mark { next, ..now.head }, ..now });
    }
    if base.is_none() {
        shipment.state.lock().has_base = false;
        shipment.state.lock().baseless_since_ms.get_or_insert(run.start.time_ms);
        volume.set_needs_base(true).await?;
    }
    let lsn = base.map_or(run.start.lsn, |lsn| lsn + 1);
    volume.make_base(lsn).await?;
    // Readers list the log from the stored head to find its end, so storing the head keeps their
    // listing short.
    let store_head = |root: &mut Root| {
        root.check_owner(shipment.owner)?;
        root.set_keep_ms(volume.keep_ms(), volume.is_keep_outdated());
        let open = root.runs.iter_mut().filter(|it| it.id == run.id && !it.closed);
        open.filter(|it| it.head.next < run.head.next).for_each(|it| it.head = run.head);
        Ok(usable(root, run) >= Some(lsn))
    };
    if !repository.update(store_head).await? {
        let cause = "the base backup was cancelled, or is dated in the future";
        return Err(Error::Volume(cause.to_owned()));
    }
    volume.set_needs_base(false).await.map(|()| now)
}
