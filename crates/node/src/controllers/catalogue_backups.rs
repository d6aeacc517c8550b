//! Writes a [copy of the catalogue](holdfast_local::catalogue_backups) after each change, and each day.

use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_local::catalogue_backups::{erase::KeyEraser, now_text, store_backup};
use holdfast_meta::{Catalogue, MetaGroup};
use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The least time between two daily copies, on the monotonic clock. Each one pushes out the oldest, so a
/// wall clock that jumps from day to day must not be able to add many.
const ROTATE_MIN: Duration = Duration::from_secs(12 * 3600);
/// The delay that batches related changes, such as a new volume and its replicas, into one write.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two copies.
const WRITE_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// A larger catalogue is copied less often, so that copies take a constant share of the CPU.
const WRITE_INTERVAL_PER_VOLUME: Duration = Duration::from_millis(10);
/// How often the date is checked while the catalogue does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct CatalogueBackups {
    meta: MetaGroup,
    dir: PathBuf,
    /// Is marked as changed while a copy or an erasure is pending.
    changes: watch::Receiver<Arc<Catalogue>>,
    eraser: KeyEraser,
    /// The date and time of the newest copy.
    written: String,
    has_failed: bool,
    rotated: Option<Instant>,
    next_write: Instant,
}

impl CatalogueBackups {
    pub(crate) fn new(meta: MetaGroup, dir: PathBuf) -> Self {
        let (changes, next_write) = (meta.catalogue(), Instant::now());
        let (eraser, written, has_failed, rotated) = Default::default();
        Self { meta, dir, changes, eraser, written, has_failed, rotated, next_write }
    }

    async fn write(&mut self) {
        let at = now_text();
        let Some(export) = self.meta.export(at.clone()) else { return };
        let volumes = u32::try_from(export.catalogue().volumes().count()).unwrap_or(u32::MAX);
        self.next_write = Instant::now() + WRITE_INTERVAL_PER_VOLUME.saturating_mul(volumes);
        self.eraser.note(&export);
        let (dir, text) = (self.dir.clone(), at.clone());
        let may_rotate = self.rotated.is_none_or(|at| at.elapsed() >= ROTATE_MIN);
        let store = move || store_backup(&dir, &text, &export.to_text(), may_rotate);
        match tokio::task::spawn_blocking(store).await {
            Ok(Ok(has_rotated)) => {
                (self.written, self.has_failed) = (at, false);
                self.rotated = has_rotated.then(Instant::now).or(self.rotated);
            }
            Ok(Err(error)) if !self.has_failed => {
                self.has_failed = true;
                tracing::warn!(%error, "cannot save a copy of the catalogue; retrying");
            }
            _ => {}
        }
    }
}

impl Controller for CatalogueBackups {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.meta.catalogue()).batched(BATCH_DELAY)
    }

    async fn pass(&mut self) -> Next {
        let has_changed = self.changes.borrow_and_update().has_changed();
        let is_new_day = now_text().get(..10) != self.written.get(..10);
        if !has_changed && !self.has_failed && !is_new_day {
            return Next::Within(POLL_INTERVAL);
        }
        // Keys are erased at the usual pace, even while the copy of a large catalogue has to wait.
        let is_erased = self.eraser.run_pass(&self.meta, &self.dir).await;
        let may_write = Instant::now() >= self.next_write;
        if may_write {
            self.write().await;
        }
        if is_erased && may_write {
            return Next::Between(WRITE_INTERVAL_MIN, POLL_INTERVAL);
        }
        self.changes.mark_changed();
        Next::After(WRITE_INTERVAL_MIN + BATCH_DELAY)
    }
}
