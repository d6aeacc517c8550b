//! Keeps a standby equal to the newest state in a repository, and takes the repository over.
//!
//! Within a run, the follower replays log objects. To get anywhere else, it copies the slots that
//! differ. If it does not know what the volume holds, it finds those by comparing hashes, which also
//! serves the first copy, a resumed copy, and a failback.

use crate::{
    BLOCK, Blocks, Error, Image, LEAF_SLOTS, Owner, Point, Progress, Repository, Result, SLOT,
    Timeline,
    blocks::{PIECE_SLOTS, allocated_slots, byte_range, read_slots, runs, settle},
    image::PIECES_MAX,
    log::{self, Summary},
    overlay::Overlay,
    tree::LEAF,
};
use futures_util::{
    StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use serde::{Deserialize, Serialize};
use std::{ops::Range, sync::OnceLock};

/// How often the root is read while the log continues or is idle. Listings cost more than reads.
const ROOT_INTERVAL_MS: u64 = 15_000;
/// How often a position within a run is stored. A new engine replays that much again.
const POSITION_INTERVAL_MS: u64 = 30_000;
/// The writes of a log object that are in flight at the same time.
const WRITES_MAX: usize = 64;

/// What a standby holds. After a crash it can also hold any of the later changes of the same run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// Anything.
    #[default]
    Unknown,
    /// The backup with this id.
    Backup(u64),
    /// A run up to a log object.
    Log {
        /// The run's id.
        run: u64,
        /// The number of the first object that is not applied.
        next: u64,
    },
}

/// The standby volume.
pub trait Standby: Send + Sync {
    /// Its data.
    fn blocks(&self) -> &dyn Blocks;
    /// Grows it to at least this size.
    fn grow(&self, size_bytes: u64) -> BoxFuture<'_, Result<()>>;
    /// Durably records its position, unless a later engine has started.
    fn store(&self, position: Position) -> BoxFuture<'_, Result<()>>;
}

/// Follows a repository. After an error, any call can be repeated.
pub struct Follower<'a> {
    repository: &'a Repository,
    standby: &'a dyn Standby,
    progress: &'a Progress,
    position: Position,
    /// The time of the volume's state, while that is consistent.
    time_ms: Option<u64>,
    root_ms: u64,
    stored_ms: u64,
}

impl<'a> Follower<'a> {
    /// Starts from the stored `position`.
    #[must_use]
    pub fn new(
        repository: &'a Repository,
        standby: &'a dyn Standby,
        progress: &'a Progress,
        position: Position,
    ) -> Self {
        Self { repository, standby, progress, position, time_ms: None, root_ms: 0, stored_ms: 0 }
    }

    /// The volume has every write that was acknowledged before this time.
    #[must_use]
    pub fn time_ms(&self) -> Option<u64> {
        self.time_ms
    }

    /// Applies what is new. Returns `false`, and changes nothing, if `me` has already written to the
    /// repository as its owner. Only an outdated catalogue takes such a volume for a standby.
    ///
    /// # Errors
    /// The store or the volume fails, or an object is missing or damaged.
    pub async fn poll(&mut self, me: Owner) -> Result<bool> {
        let now_ms = self.repository.target.host.now_ms();
        if now_ms.abs_diff(self.root_ms) < ROOT_INTERVAL_MS && self.replay().await? {
            return Ok(true);
        }
        let timeline = self.repository.timeline().await?;
        if timeline.root.owner == Some(me) {
            return Ok(false);
        }
        self.catch_up(&timeline, false).await?;
        self.root_ms = now_ms;
        Ok(true)
    }

    /// Makes `me` the owner, fences the old owner's log, and applies the rest of it. Returns the final
    /// state. `epoch` is that of the standby's engine.
    ///
    /// # Errors
    /// The same as for [`Self::poll`].
    pub async fn promote(&mut self, me: Owner, epoch: u64) -> Result<Point> {
        let repository = self.repository;
        // From this commit on, the old owner can neither publish a backup nor start a run.
        let take_over = |root: &mut crate::Root| {
            (root.owner, root.epoch) = (Some(me), epoch);
            root.close_writers(|_| true);
            Ok(())
        };
        repository.update(take_over).await?;
        // Its shipper does not read the root while it appends, so its next name is taken instead.
        let mut timeline = repository.timeline().await?;
        while let Some(run) = timeline.runs.last().filter(|run| !run.closed).cloned() {
            let mut summary =
                Summary { salt: repository.target.host.random(), ..Summary::default() };
            let [index, _] = log::seal(&repository.target.key, &mut summary, &[], &[]);
            let fence = vec![repository.seal_summary(timeline.next_free, &summary), index];
            if repository.target.create(&repository.log_name(timeline.next_free), fence).await? {
                let close = |root: &mut crate::Root| {
                    root.check_owner(me)?;
                    root.close_run(&run);
                    Ok(())
                };
                repository.update(close).await?;
            }
            timeline = repository.timeline().await?;
        }
        timeline.root.check_owner(me)?;
        let point = self.catch_up(&timeline, true).await?;
        let note = |root: &mut crate::Root| {
            root.check_owner(me).map(|()| root.taken_over = Some((point.time_ms, point.stopped)))
        };
        repository.update(note).await.map(|()| point)
    }

    /// Brings the volume to the newest state of `timeline`, or beyond it within a run.
    async fn catch_up(&mut self, timeline: &Timeline, exact: bool) -> Result<Point> {
        // A stale shipper can append beyond the end of a closed run. The volume may hold such changes
        // although the collector has deleted their object, unless another object follows the position.
        let is_certain = !self.replay().await? || !matches!(self.position, Position::Log { .. });
        let latest = timeline.latest().await?;
        let goal = match &latest.log {
            Some(log) => Position::Log { run: log.run, next: log.objects.end },
            None => Position::Backup(latest.backup),
        };
        let open_run = timeline.runs.last().filter(|run| !run.closed && !exact);
        let is_current = match (self.position, open_run) {
            // A backup can be ahead of the open run for a few seconds, unless its shipper has failed.
            (Position::Log { run, next }, Some(open)) if run == open.id => {
                next >= open.head.next
                    && latest.time_ms <= open.head.time_ms.saturating_add(4 * ROOT_INTERVAL_MS)
            }
            _ => self.position == goal && (is_certain || !exact),
        };
        if is_current {
            self.time_ms = self.time_ms.max(Some(latest.time_ms));
            return Ok(latest);
        }
        let held = if is_certain { self.held(timeline).await? } else { None };
        let image = Image::open(self.repository, latest.clone()).await?;
        self.standby.grow(latest.size_bytes).await?;
        (self.position, self.time_ms) = (Position::Unknown, None);
        self.standby.store(Position::Unknown).await?;
        self.copy(&image, held.as_ref()).await?;
        self.standby.store(goal).await?;
        (self.position, self.time_ms) = (goal, Some(latest.time_ms));
        Ok(latest)
    }

    /// The image that the volume equals, if the repository still has it.
    async fn held(&self, timeline: &Timeline) -> Result<Option<Image>> {
        let image = async {
            let point = match self.position {
                Position::Unknown => None,
                Position::Backup(id) => {
                    timeline.root.live().find(|it| it.id == id).map(Point::from)
                }
                Position::Log { run, next } => {
                    let is_held = |it: &&crate::root::Run| (it.id, it.head.next) == (run, next);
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
        while let Position::Log { run, next } = self.position {
            let (object, changes) = match repository.log_object(next).await {
                Ok((object, _)) if object.summary.run != run => return Ok(false),
                Err(Error::Missing(_)) => return Ok(true),
                Err(error) if error.is_data_loss() => return Ok(false),
                found => found?,
            };
            let (summary, mut overlay) = (object.summary, Overlay::default());
            overlay.push(object, &changes);
            let all = 0..summary.size_bytes / BLOCK;
            let patches = match overlay.fetch(repository, &[all], false).await {
                Err(error) if error.is_data_loss() => return Ok(false),
                patches => patches?,
            };
            self.standby.grow(summary.size_bytes).await?;
            let apply = |(at, data): crate::overlay::Patch| match data {
                Some(data) => blocks.write(at.start * BLOCK, data),
                None => blocks.discard(at.start * BLOCK..at.end * BLOCK),
            };
            let applied = stream::iter(patches).map(apply).buffer_unordered(WRITES_MAX).boxed();
            applied.collect::<Vec<_>>().await.into_iter().collect::<Result<()>>()?;
            self.position = Position::Log { run, next: next + 1 };
            self.time_ms = Some(summary.until_ms);
            let now_ms = repository.target.host.now_ms();
            if now_ms >= self.stored_ms + POSITION_INTERVAL_MS {
                self.standby.store(self.position).await?;
                self.stored_ms = now_ms;
            }
        }
        Ok(true)
    }

    /// Makes the volume equal to `image`. It equals `held` now, if that is given.
    async fn copy(&self, image: &Image, held: Option<&Image>) -> Result<()> {
        let blocks = self.standby.blocks();
        let size_bytes = blocks.size_bytes().await?;
        self.progress.start(0, if held.is_some() { 0 } else { image.data_bytes() });
        // After an error the requests in flight are awaited, or they could overwrite the next attempt.
        let failure = &OnceLock::new();
        let next = move |first: u64| async move {
            let leaf = match held {
                Some(held) => held
                    .next_leaf(first)
                    .await?
                    .into_iter()
                    .chain(image.next_leaf(first).await?)
                    .min(),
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
            // A volume that is larger than the image has more of the image's last slot too.
            let is_hole = |slot: &u64| {
                data.binary_search(slot).is_err() || (slot + 1) * SLOT > image.point.size_bytes
            };
            let holes: Vec<_> = differing.iter().copied().filter(is_hole).collect();
            let holes = runs(&holes).into_iter().map(|run| byte_range(&run, size_bytes));
            settle(holes.map(|range| blocks.discard(range))).await?;
            differing.retain(|slot| data.binary_search(slot).is_ok());
            Ok(Some((differing, leaf + 1)))
        };
        let write = |piece: Result<crate::image::Fetched>| async move {
            let piece = failure.get().cloned().map_or(piece, Err)?;
            let bytes = piece.bytes();
            let runs = image.decode(piece).await?.into_iter();
            settle(runs.map(|(slots, data)| blocks.write(slots.start * SLOT, data))).await?;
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
        let leaf = image.tree.node(LEAF, slots.start / LEAF_SLOTS).await?;
        let changed = image.overlay.changed(slots.clone());
        let mut comparable = allocated.clone();
        comparable.retain(|slot| leaf.get(*slot).is_some() && !changed.contains_key(slot));
        let mut equal = Vec::new();
        for piece in comparable.chunks(PIECE_SLOTS as usize) {
            let mut data = read_slots(blocks, piece, size_bytes).await?;
            let (key, leaf) = (target.key.clone(), leaf.clone());
            let keep_equal = move || {
                data.retain(|(slot, plain)| {
                    leaf.get(*slot).map(|it| it.hash) == Some(key.hash(0, *slot, plain))
                });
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

/// The slots of one leaf in which two images may differ.
async fn differences(a: &Image, b: &Image, slots: Range<u64>) -> Result<Vec<u64>> {
    let index = slots.start / LEAF_SLOTS;
    let mut differing = a.overlay.changed(slots.clone());
    differing.extend(b.overlay.changed(slots.clone()));
    if a.tree.reference(LEAF, index).await? != b.tree.reference(LEAF, index).await? {
        let (a, b) = (a.tree.node(LEAF, index).await?, b.tree.node(LEAF, index).await?);
        let differs = |slot: &u64| a.get(*slot).map(|it| it.hash) != b.get(*slot).map(|it| it.hash);
        differing.extend(slots.filter(differs).map(|slot| (slot, (0, 0))));
    }
    Ok(differing.into_keys().collect())
}
