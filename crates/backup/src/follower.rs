//! Keeps a standby in sync with the newest state in a repository, and takes ownership of the
//! repository on promotion.
//!
//! Within a run, the follower replays log objects. To reach a state outside that run, it copies the
//! slots that differ. If the volume's contents are unknown, as in a first copy, a resumed copy or a
//! failback, it finds the differing slots by comparing hashes. The follower never moves the volume
//! back to an older state.

use crate::{
    BLOCK, Blocks, Error, Held, Image, LEAF_SLOTS, Owner, Point, Position, Progress, Promotion,
    Repository, Result, Root, SLOT, Timeline,
    blocks::{PIECE_SLOTS, allocated_slots, byte_range, read_slots, run_all, runs},
    hydrator::Original as _,
    image::{Fetched, PIECES_MAX},
    is_future,
    overlay::{Overlay, Patch},
    root::Run,
};
use futures_util::{
    StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use holdfast_types::HistoryId;
use std::{ops::Range, sync::OnceLock};

/// The interval between reads of the root, which need a costly listing. In between, the follower
/// only polls for the next log object.
const ROOT_INTERVAL_MS: u64 = 15_000;
/// The interval at which the position is persisted while the follower works through a backlog. After
/// a failover, the new engine repeats up to this much replay.
const POSITION_INTERVAL_MS: u64 = 30_000;
/// The maximum number of concurrent writes while a log object is replayed.
const WRITES_MAX: usize = 64;

/// The standby volume.
pub trait Standby: Send + Sync {
    /// Returns the interface for reading and writing the standby's blocks.
    fn blocks(&self) -> &dyn Blocks;
    /// Grows the standby to at least this size.
    fn grow(&self, size_bytes: u64) -> BoxFuture<'_, Result<()>>;
    /// Durably records that the standby is in the state `held`, unless a later engine has started.
    /// An unknown position means that a copy is about to begin.
    fn store(&self, held: Held) -> BoxFuture<'_, Result<()>>;
    /// The standby's own history and the LSN of its last snapshot, if it has one.
    fn last_snapshot(&self) -> Option<(HistoryId, u64)> {
        None
    }
}

/// What a follower does once it has replayed as much of the log as it can.
enum CatchUp {
    /// The volume needs no change, and is in this state.
    Stay(Held),
    /// The log continues after a hole, and the standby has to wait for the next base.
    AwaitBase,
    /// The follower copies the slots that differ. Unless the held state `is_exact`, it has to find them
    /// by comparing hashes.
    Copy { is_exact: bool },
}

/// Follows a repository. After an error, any call can be repeated.
pub struct Follower<'a> {
    repository: &'a Repository,
    standby: &'a dyn Standby,
    progress: &'a Progress,
    /// The last state that the volume has reached.
    held: Held,
    /// Whether the volume has been written since it reached `held`.
    is_partly_applied: bool,
    /// Whether the repository has lost the state `held`, and has no newer state.
    is_ahead: bool,
    future_ms: Option<u64>,
    /// The run that was still open when this follower was promoted.
    fenced: Option<u64>,
    stored: Held,
    /// The monotonic times of the last read of the root and of the last stored position.
    root_ms: Option<u64>,
    stored_ms: Option<u64>,
}

impl<'a> Follower<'a> {
    /// Creates a follower from the volume's known current state, or from a stored [`Position`].
    #[must_use]
    pub fn new(
        repository: &'a Repository,
        standby: &'a dyn Standby,
        progress: &'a Progress,
        held: Held,
    ) -> Self {
        Self {
            repository,
            standby,
            progress,
            held,
            is_partly_applied: held.position == Position::Unknown,
            is_ahead: false,
            future_ms: None,
            fenced: None,
            stored: held,
            root_ms: None,
            stored_ms: None,
        }
    }

    /// Returns the volume's current state, or `None` while a change is partly applied. The result
    /// is also valid after a cancelled call.
    #[must_use]
    pub fn state(&self) -> Option<Held> {
        (!self.is_partly_applied).then_some(self.held)
    }

    /// Returns the state that a new engine would start from. Only this one may be promised, because
    /// the volume returns to it after a crash.
    #[must_use]
    pub fn stored(&self) -> Held {
        self.stored
    }

    /// Whether the volume had a newer state than the repository, when its root was last read.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        self.is_ahead
    }

    /// The date of the repository's newest state, if that was in the future when the root was last
    /// read.
    #[must_use]
    pub fn future_ms(&self) -> Option<u64> {
        self.future_ms
    }

    /// Makes the next poll read the root, so that it reaches the newest state without a delay.
    pub fn forget_root(&mut self) {
        self.root_ms = None;
    }

    /// Applies the repository's new changes to the standby. Returns `false`, and changes nothing,
    /// if `me` has already written to the repository as its owner. That happens only if an outdated
    /// catalogue still lists the volume as a standby.
    ///
    /// # Errors
    /// The store or the volume fails, or an object is missing or damaged.
    pub async fn poll(&mut self, me: Owner) -> Result<bool> {
        let now_ms = self.repository.target.host.monotonic_ms();
        let polled: Result<bool> = async {
            let is_fresh = self.root_ms.is_some_and(|at_ms| now_ms < at_ms + ROOT_INTERVAL_MS);
            if is_fresh && self.replay().await? {
                return Ok(true);
            }
            let timeline = self.repository.timeline().await?;
            if timeline.root.owner == Some(me) {
                return Ok(false);
            }
            self.catch_up(&timeline, false).await?;
            self.root_ms = Some(now_ms);
            Ok(true)
        }
        .await;
        // The repository may be lost at any time, and a new engine could then not replay these changes.
        self.store().await?;
        polled
    }

    /// Persists the volume's state, unless it is partly applied or already persisted.
    async fn store(&mut self) -> Result<()> {
        if let Some(held) = self.state().filter(|held| *held != self.stored) {
            self.standby.store(held).await?;
            (self.stored, self.stored_ms) =
                (held, Some(self.repository.target.host.monotonic_ms()));
        }
        Ok(())
    }

    /// Makes `me` the owner, fences the old owner's log, and applies the rest of it. Returns the final
    /// state. `epoch` is that of the standby's engine.
    ///
    /// # Errors
    /// The same as for [`Self::poll`], or a later engine of the volume owns the repository.
    pub async fn promote(&mut self, me: Owner, epoch: u64) -> Result<Held> {
        let repository = self.repository;
        let check = |root: &Root| root.check_owner(me).and_then(|()| root.check_epoch(me, epoch));
        // From this commit on, the old owner can neither publish a backup nor start a run.
        let (last_snapshot, target) = (self.standby.last_snapshot(), &repository.target);
        repository
            .update(|root| root.take_over(me, epoch, last_snapshot, target.latest_ms()))
            .await?;
        // The old owner's shipper does not read the root while it appends, so it is fenced by
        // creating the object that it would write next.
        let mut timeline = repository.timeline().await?;
        while let Some(run) = timeline.runs.last().filter(|run| !run.closed).cloned() {
            check(&timeline.root)?;
            self.fenced = Some(run.id);
            if repository.create_fence(timeline.next_free).await? {
                let close = |root: &mut Root| {
                    check(root)?;
                    root.close_run(&run);
                    Ok(())
                };
                repository.update(close).await?;
            }
            timeline = repository.timeline().await?;
        }
        check(&timeline.root)?;
        self.catch_up(&timeline, true).await?;
        let taken_over = Some((self.held.time_ms, self.has_every_write(&timeline)));
        let note = |root: &mut Root| check(root).map(|()| root.taken_over = taken_over);
        repository.update(note).await.map(|()| self.held)
    }

    /// A clean-stop marker proves that no write was lost only if this promotion fenced its run.
    /// Otherwise a later engine or owner may have accepted writes.
    fn has_every_write(&self, timeline: &Timeline) -> bool {
        timeline.runs.last().is_some_and(|run| {
            run.head.stopped
                && self.fenced == Some(run.id)
                && self.held.position == Position::Log { run: run.id, next: run.head.next }
        })
    }

    /// Brings the volume to the newest state of `timeline`, or further if the open run has grown
    /// since. A promotion sets `is_final`, which disables waiting for the log or a new base.
    async fn catch_up(&mut self, timeline: &Timeline, is_final: bool) -> Result<()> {
        let before = self.held;
        // A stale shipper can append beyond the end of a closed run. The volume may have applied
        // such an object, which the collector has since deleted. A log position without an LSN
        // therefore identifies the volume's contents only if another object follows it.
        let has_ended = !self.replay().await?;
        let is_known = has_ended
            || self.held.version.is_some()
            || !matches!(self.held.position, Position::Log { .. });
        let latest = timeline.clone().main_line().latest().await?;
        let goal = Held::of(&latest, timeline);
        self.held.rebase(&goal);
        self.future_ms = timeline.future_ms(&latest);
        self.is_ahead = before.is_newer_than(&goal, timeline);
        let now_ms = self.repository.target.host.now_ms();
        let is_exact = match self.plan(timeline, goal, is_known, is_final, now_ms)? {
            CatchUp::Stay(held) => {
                self.held = held;
                return Ok(());
            }
            CatchUp::AwaitBase => {
                self.held = goal;
                return timeline.problems().pop().map_or(Ok(()), Err);
            }
            CatchUp::Copy { is_exact } => is_exact,
        };
        let held = if is_exact { self.image(timeline).await? } else { None };
        let image = Image::open(self.repository, latest.clone()).await?;
        self.standby.grow(latest.size_bytes).await?;
        self.store().await?;
        (self.held.position, self.is_partly_applied) = (Position::Unknown, true);
        self.stored = self.held;
        self.standby.store(self.held).await?;
        self.copy(&image, held.as_ref()).await?;
        (self.held, self.is_partly_applied) = (goal, false);
        self.store().await
    }

    /// Decides how the volume reaches `goal`, the newest state of `timeline`, once the log has been
    /// replayed. `is_known` says whether the held position identifies the volume's contents.
    fn plan(
        &self,
        timeline: &Timeline,
        goal: Held,
        is_known: bool,
        is_final: bool,
        now_ms: u64,
    ) -> Result<CatchUp> {
        if self.held.is_newer_than(&goal, timeline) {
            let lost = "the target has lost the state that the standby was copying; make a backup \
                        in the other cluster, or promote the standby with --accept-data-loss";
            let stay = self.state().map(CatchUp::Stay);
            return stay.ok_or_else(|| Error::NotRestorable(lost.to_owned()));
        }
        let open_run = timeline.runs.last().filter(|run| !run.closed && !is_final);
        let is_at_goal =
            self.held.position == goal.position && !goal.is_newer_than(&self.held, timeline);
        let is_current = match (self.held.position, open_run) {
            // If a backup is newer than the open run, wait for the log to catch up. Copy the backup
            // once the run has been idle for 30 s.
            (Position::Log { run, next }, Some(open)) if run == open.id => {
                let may_continue = now_ms.abs_diff(open.head.time_ms) <= 2 * ROOT_INTERVAL_MS;
                next >= open.head.next
                    && self.held.version.is_none_or(|(_, lsn)| lsn >= open.head.lsn)
                    && (matches!(goal.position, Position::Log { .. }) || may_continue)
            }
            _ => is_at_goal && is_known,
        };
        if is_current && !self.is_partly_applied {
            return Ok(CatchUp::Stay(if is_at_goal { goal } else { self.held }));
        }
        let is_exact = is_known && !self.is_partly_applied;
        let is_before_hole = is_at_goal && is_exact && !is_final && !timeline.holes.is_empty();
        Ok(if is_before_hole { CatchUp::AwaitBase } else { CatchUp::Copy { is_exact } })
    }

    /// Returns the image of the volume's current state, if the repository still has that state.
    async fn image(&self, timeline: &Timeline) -> Result<Option<Image>> {
        let image = async {
            let point = match self.held.position {
                Position::Unknown => None,
                Position::Backup(id) => {
                    timeline.root.live().find(|it| it.id == id).map(Point::from)
                }
                Position::Log { run, next } => {
                    let is_held = |it: &&Run| {
                        (it.id, it.head.next) == (run, next)
                            && self.held.version.is_none_or(|(_, lsn)| lsn == it.head.lsn)
                    };
                    match timeline.runs.iter().find(is_held) {
                        Some(run) => timeline.replay(run, run.head).await?,
                        None => None,
                    }
                }
            };
            let Some(point) = point else { return Ok(None) };
            Image::open(self.repository, point).await.map(Some)
        };
        image.await.or_else(|error: Error| if error.is_data_loss() { Ok(None) } else { Err(error) })
    }

    /// Applies the log objects that follow the position. Returns whether the run may continue.
    async fn replay(&mut self) -> Result<bool> {
        let (repository, blocks) = (self.repository, self.standby.blocks());
        while let Position::Log { run, next } = self.held.position {
            let (object, changes) = match repository.find_log_object(next).await {
                Ok(Some((object, _))) if object.summary.run != run => return Ok(false),
                Ok(Some(found)) => found,
                Ok(None) | Err(Error::Missing(_)) => return Ok(true),
                Err(error) if error.is_data_loss() => return Ok(false),
                Err(error) => return Err(error),
            };
            let (summary, mut overlay) = (object.summary, Overlay::default());
            // A shipper may reuse the number of a lost object, so check that this object continues
            // from the held LSN.
            if self.held.version.is_some_and(|(_, lsn)| lsn != summary.after_lsn) {
                return Ok(false);
            }
            overlay.push(object, &changes);
            let all = 0..summary.size_bytes / BLOCK;
            let patches = match overlay.fetch(repository, &[all], false).await {
                Err(error) if error.is_data_loss() => return Ok(false),
                patches => patches?,
            };
            self.standby.grow(summary.size_bytes).await?;
            let apply = |(at, data): Patch| match data {
                Some(data) => blocks.write(at.start * BLOCK, data),
                None => blocks.discard(at.start * BLOCK..at.end * BLOCK),
            };
            self.is_partly_applied = true;
            let applied = stream::iter(patches).map(apply).buffer_unordered(WRITES_MAX).boxed();
            applied.collect::<Vec<_>>().await.into_iter().collect::<Result<()>>()?;
            self.is_partly_applied = false;
            self.held.position = Position::Log { run, next: next + 1 };
            // A date in the future proves nothing, whereas the previous one still holds.
            if !is_future(summary.until_ms, repository.target.present_ms()) {
                self.held.time_ms = summary.until_ms;
            }
            self.held.version.iter_mut().for_each(|(_, lsn)| *lsn = summary.last_lsn);
            let now_ms = repository.target.host.monotonic_ms();
            let is_due = |at_ms| now_ms >= at_ms + POSITION_INTERVAL_MS;
            if summary.stopped || self.stored_ms.is_none_or(is_due) {
                self.store().await?;
            }
        }
        Ok(true)
    }

    /// Copies `image` to the volume. `held` is the image of the volume's current contents, if
    /// known.
    async fn copy(&self, image: &Image, held: Option<&Image>) -> Result<()> {
        let blocks = self.standby.blocks();
        let size_bytes = blocks.size_bytes().await?;
        self.progress.start(0, if held.is_some() { 0 } else { image.data_bytes() });
        // Record the first error and drain the requests in flight, which could otherwise overwrite
        // data that the next attempt writes.
        let failure = &OnceLock::new();
        let next = move |first: u64| async move {
            let leaf = match held {
                Some(held) => {
                    let leaves = [held.next_leaf(first).await?, image.next_leaf(first).await?];
                    leaves.into_iter().flatten().min()
                }
                None => Some(first).filter(|leaf| leaf * LEAF_SLOTS * SLOT < size_bytes),
            };
            let Some(leaf) = leaf.filter(|_| failure.get().is_none()) else { return Ok(None) };
            let slots = leaf * LEAF_SLOTS..(leaf + 1) * LEAF_SLOTS;
            let mut differing = match held {
                Some(held) => differences(image, held, slots.clone()).await?,
                None => self.compare(image, slots.clone(), size_bytes).await?,
            };
            let Some(&first) = differing.first() else { return Ok(Some((differing, leaf + 1))) };
            let data = image.data_slots(first..slots.end).await?;
            // Treat the image's partial last slot as a hole too, because a larger volume may have
            // data in the rest of that slot.
            let is_hole = |slot: &u64| {
                data.binary_search(slot).is_err() || (slot + 1) * SLOT > image.point.size_bytes
            };
            let holes: Vec<_> = differing.iter().copied().filter(is_hole).collect();
            let holes = runs(&holes).into_iter().map(|run| byte_range(&run, size_bytes));
            run_all(holes.map(|range| blocks.discard(range))).await?;
            differing.retain(|slot| data.binary_search(slot).is_ok());
            Ok(Some((differing, leaf + 1)))
        };
        let write = |piece: Result<Fetched>| async move {
            let piece = failure.get().cloned().map_or(piece, Err)?;
            let bytes = piece.bytes();
            let runs = image.decode(piece).await?.into_iter();
            run_all(runs.map(|(slots, data)| blocks.write(slots.start * SLOT, data))).await?;
            self.progress.add(bytes);
            Ok(())
        };
        let pieces = image.download(stream::try_unfold(0, next).boxed());
        let note =
            |written: Result<()>| ready(written.unwrap_or_else(|error| _ = failure.set(error)));
        pieces.map(write).buffer_unordered(PIECES_MAX).boxed().for_each(note).await;
        failure.get().cloned().map_or(Ok(()), Err)
    }

    /// The slots of one leaf in which the volume may differ from `image`.
    async fn compare(&self, image: &Image, slots: Range<u64>, size_bytes: u64) -> Result<Vec<u64>> {
        let (blocks, target) = (self.standby.blocks(), &self.repository.target);
        let allocated = allocated_slots(blocks, slots.clone(), size_bytes).await?;
        let leaf = image.tree.leaf(slots.start / LEAF_SLOTS).await?;
        let changed = image.overlay.changed(slots.clone());
        let mut comparable = allocated.clone();
        comparable.retain(|slot| leaf.get(*slot).is_some() && !changed.contains_key(slot));
        let mut equal = Vec::new();
        for piece in comparable.chunks(PIECE_SLOTS as usize) {
            let mut data = read_slots(blocks, piece, size_bytes).await?;
            let (key, leaf) = (target.key.clone(), leaf.clone());
            let keep_equal = move || {
                data.retain(|(slot, plain)| leaf.hash(*slot) == Some(key.hash(0, *slot, plain)));
                data.into_iter().map(|(slot, _)| slot).collect::<Vec<_>>()
            };
            equal.extend(target.host.compute(keep_equal).await);
        }
        self.progress.add(equal.len() as u64 * SLOT);
        let mut differing = [allocated, image.data_slots(slots).await?].concat();
        differing.retain(|slot| equal.binary_search(slot).is_err());
        differing.sort_unstable();
        differing.dedup();
        Ok(differing)
    }
}

impl Root {
    /// A deposed engine of `me` may resume at any step. It must not fence its successor's log.
    fn check_epoch(&self, me: Owner, epoch: u64) -> Result<()> {
        let is_deposed = self.owner == Some(me) && self.epoch > epoch;
        if is_deposed { Err(Error::Superseded) } else { Ok(()) }
    }

    /// Makes `me` the owner. A repeated promotion keeps its generation.
    fn take_over(
        &mut self,
        me: Owner,
        epoch: u64,
        last_snapshot: Option<(HistoryId, u64)>,
        now_ms: u64,
    ) -> Result<()> {
        self.check_epoch(me, epoch)?;
        if self.promotion.is_none_or(|it| it.owner != me) {
            let generation = Promotion::rank(self.promotion).saturating_add(1).max(now_ms);
            self.promotion = Some(Promotion { generation, owner: me });
            self.lines.successors.clear();
            last_snapshot.into_iter().for_each(|(history, lsn)| self.abandon(history, lsn));
        }
        (self.owner, self.epoch) = (Some(me), epoch);
        self.close_writers(|_| true);
        Ok(())
    }
}

/// The slots of one leaf in which two images may differ.
async fn differences(a: &Image, b: &Image, slots: Range<u64>) -> Result<Vec<u64>> {
    let index = slots.start / LEAF_SLOTS;
    let mut differing = a.overlay.changed(slots.clone());
    differing.extend(b.overlay.changed(slots.clone()));
    if a.tree.leaf_references(index).await? != b.tree.leaf_references(index).await? {
        let (a, b) = (a.tree.leaf(index).await?, b.tree.leaf(index).await?);
        let differs = |slot: &u64| a.hash(*slot) != b.hash(*slot);
        differing.extend(slots.filter(differs).map(|slot| (slot, (0, 0))));
    }
    Ok(differing.into_keys().collect())
}
