//! Connects the engine of a protected volume to its shipper.

use super::{
    Engine,
    registry::Transfer,
    rollback,
    start::{self, BackupRequest},
    uninterrupted,
};
use futures_util::future::BoxFuture;
use holdfast_backup::{
    Batch, Change, Error, Protected, Reached, Repository, Result, Shipment, SystemHost, ship,
};
use holdfast_cluster::{
    peer::TransferRole,
    runner::{self, Controller, Next, Schedule},
};
use holdfast_engine::runtime::CommitBatch;
use holdfast_io::BootClock;
use holdfast_local::clock::{self, now_ms};
use holdfast_meta::{BackupChange, BackupKind, Catalogue, SnapshotName, TargetName, Volume};
use holdfast_types::{BLOCK_BYTES, HistoryId, VolumeId};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{OnceCell, mpsc, watch};

/// Two clocks that are read within this time count as read together.
const READINGS_MAX: Duration = Duration::from_micros(10);
/// The interval of the feed, which the shipper relies on.
const FEED_INTERVAL: Duration = Duration::from_secs(1);
/// How often the shipper's state is checked for an event. Shorter failures get none.
const EVENT_INTERVAL: Duration = Duration::from_secs(5);

/// The target that the volume's changes are to be shipped to now.
pub(super) fn wanted(volume: &Volume) -> Option<&TargetName> {
    volume.backups.protection.as_ref().filter(|_| volume.inflow().is_none()).map(|it| &it.target)
}

/// Whether the volume has a protection in `target`, even if an inflow suspends it.
pub(super) fn is_protected_in(volume: &Volume, target: &TargetName) -> bool {
    volume.backups.protection.as_ref().is_some_and(|it| it.target == *target)
}

/// The target that is [`wanted`], and the stored volume in it.
fn destination(volume: &Volume) -> Option<(TargetName, VolumeId)> {
    wanted(volume).map(|target| (target.clone(), volume.repository(target)))
}

/// Starts to copy the engine's commits. The feed ends with the engine, the protection or the branch.
pub(super) async fn open_feed(engine: &Engine, unchanged: bool) -> mpsc::Receiver<Batch> {
    let (batches, receiver) = mpsc::channel(1);
    let Engine { volume, epoch, .. } = *engine;
    let cluster = &engine.backups.cluster;
    let catalogues = cluster.meta.catalogue();
    let route = |it: &Volume| Some((destination(it)?, it.backups.branch));
    let first = engine.find(route);
    let is_wanted = move || catalogues.borrow().volume(volume).and_then(route) == first;
    // Without an engine, the feed is simply empty.
    if let Some(mut feed) = cluster.shard.commit_feed(volume, epoch, unchanged).await {
        tokio::spawn(async move {
            // While the channel is full, the engine's bounded buffer fills instead.
            while let Ok(permit) = batches.reserve().await {
                let taken = feed.take().await;
                let is_last = taken.is_last || !is_wanted();
                permit.send(batch(taken));
                if is_last {
                    return;
                }
                feed.wait(FEED_INTERVAL).await;
            }
        });
    }
    receiver
}

/// The wall clock minus the boot clock.
fn clock_offset_ms() -> i64 {
    let (boot, mut allowed) = (BootClock::default(), READINGS_MAX);
    loop {
        // Repeat the readings if the thread was preempted between them.
        let (before, wall) = (boot.now(), clock::now());
        if boot.now().saturating_sub(before) < allowed {
            return offset_ms(wall, before);
        }
        // The loop must also end on a machine whose clocks are slow to read.
        allowed += READINGS_MAX;
    }
}

/// Commits have truncated boot times, so the offset is rounded up. No write is then dated before
/// the millisecond in which it was sent.
fn offset_ms(wall: Duration, boot: Duration) -> i64 {
    -(boot.as_nanos() as i128 - wall.as_nanos() as i128).div_euclid(1_000_000) as i64
}

fn batch(taken: CommitBatch) -> Batch {
    let CommitBatch { commits, until_ms, is_last } = taken;
    let clock_offset_ms = clock_offset_ms();
    let wall_ms = |boot_ms: u64| boot_ms.saturating_add_signed(clock_offset_ms);
    let changes = commits.changes.iter().map(|change| Change {
        lsn: change.lsn.get(),
        time_ms: wall_ms(change.boot_ms),
        blocks: change.range.start.get()..change.range.end().get(),
        data: change.data.map(|offset| (offset / BLOCK_BYTES) as u32),
    });
    Batch {
        after_lsn: commits.after.get(),
        last_lsn: commits.last.get(),
        changes: changes.collect(),
        data: commits.data,
        // A date can be one millisecond too late.
        until_ms: until_ms.map_or(0, |boot_ms| wall_ms(boot_ms).saturating_sub(1)),
        clock_offset_ms,
        size_bytes: commits.blocks * BLOCK_BYTES as u64,
        stopped: is_last && until_ms.is_some(),
    }
}

/// Keeps a shipper running while the volume is protected, until it is dropped. `feed` covers the
/// engine's whole epoch.
pub(super) async fn follow(
    engine: &Engine,
    feed: Option<mpsc::Receiver<Batch>>,
    touched: watch::Receiver<()>,
) {
    runner::run(Protection { engine, feed, touched, superseded: None }).await;
}

/// Each pass runs one shipper to its end.
struct Protection<'a> {
    engine: &'a Engine,
    feed: Option<mpsc::Receiver<Batch>>,
    touched: watch::Receiver<()>,
    /// A superseded shipper stays listed, and is not started again for the same destination.
    superseded: Option<(Arc<Transfer>, (TargetName, VolumeId))>,
}

impl Controller for Protection<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.touched.clone())
    }

    async fn pass(&mut self) -> Next {
        let (engine, backups) = (self.engine, &self.engine.backups);
        let found = engine.find(|it| {
            let epoch = it.backups.stored_epoch(engine.epoch);
            Some((destination(it)?, it.backup_history(), epoch, it.backups.branch))
        });
        let Some((to, history, epoch, branch)) = found else {
            (self.feed, self.superseded) = (None, None);
            return Next::Idle;
        };
        self.superseded.take_if(|(_, refused)| *refused != to);
        if self.superseded.is_some() {
            return Next::Idle;
        }
        let feed = match self.feed.take() {
            Some(feed) => feed,
            None => open_feed(engine, false).await,
        };
        // The feed only notices a branch that begins after it was opened.
        if backups.cluster.volume(engine.volume).is_some_and(|it| it.backups.branch != branch) {
            return Next::Obsolete;
        }
        let (target, id) = to.clone();
        let (owner, host) = (backups.owner(engine.volume), Arc::new(SystemHost));
        let shipment = Shipment::new(owner, history, epoch, host, backups.budget.clone());
        let shipping = Transfer::shipping(shipment);
        let transfer = backups.registry.add(engine.volume, TransferRole::Shipper, shipping);
        let (repository, keep_ms) = (OnceCell::new(), AtomicU64::new(u64::MAX));
        let shipper =
            Shipper { engine: engine.clone(), target, id, history, epoch, repository, keep_ms };
        shipper.keep_ms();
        let (running, mut ended) = watch::channel(());
        {
            let (mut shippers, transfer) = (backups.shippers.lock(), transfer.clone());
            while shippers.try_join_next().is_some() {}
            shippers.spawn(async move {
                shipper.run(&transfer, feed).await;
                drop(running);
            });
        }
        let _ = ended.changed().await;
        if transfer.time_ms.lock().is_none() {
            return Next::After(FEED_INTERVAL);
        }
        self.superseded = Some((transfer, to));
        Next::NOW
    }
}

struct Shipper {
    engine: Engine,
    target: TargetName,
    id: VolumeId,
    history: HistoryId,
    /// The engine's epoch as the target stores it.
    epoch: u64,
    repository: OnceCell<Repository>,
    /// The last known retention, for a volume that is no longer protected.
    keep_ms: AtomicU64,
}

impl Shipper {
    async fn run(&self, transfer: &Transfer, feed: mpsc::Receiver<Batch>) {
        let Some(shipment) = &transfer.shipment else { return };
        tokio::select! {
            shipped = ship(shipment, self, feed) => if let Err(error @ Error::NotOwner(_)) = shipped {
                *transfer.time_ms.lock() = Some(now_ms());
                self.engine.note(format!("its protection has stopped: {error}"));
                self.record_refusal(error.to_string()).await;
                // If this proposal fails, the volume only keeps an idle maintenance engine.
                let _ = self.set_needs_base(false).await;
            },
            _ = runner::run(ShipmentMonitor { shipper: self, shipment, failures: 0 }) => {}
        }
    }

    /// Stores the error in the catalogue, so that it is still reported after the engine has stopped.
    async fn record_refusal(&self, error: String) {
        let (volume, target) = (self.engine.volume, self.target.clone());
        if self.engine.find(destination) == Some((target.clone(), self.id)) {
            // If this proposal fails, the event still records the error.
            let _ = self.engine.propose(BackupChange::NoteError { volume, target, error }).await;
        }
    }

    /// Whether the catalogue asks for a base, if the volume is protected.
    fn stored_needs_base(&self) -> Option<bool> {
        self.engine.find(|it| Some(it.backups.protection.as_ref()?.needs_base))
    }

    /// Whether the protection only pauses in the trash, so that the target still needs the backlog.
    fn is_paused(&self) -> bool {
        let catalogue = self.engine.catalogue();
        let entry = catalogue.volume(self.engine.volume).and_then(Volume::trash_entry);
        entry.and_then(|it| it.protection.as_ref()).is_some_and(|it| it.target == self.target)
            && catalogue.writable_target(&self.target).is_ok()
    }

    async fn start_base(&self) -> Result<()> {
        let name = format!("base-{:016x}", start::random()).parse::<SnapshotName>();
        let name = name.map_err(|bad| Error::Volume(bad.to_string()))?;
        let (target, kind) = (self.target.clone(), BackupKind::Base);
        let request = BackupRequest { target, name, kind, full: false };
        let (cluster, volume) = (self.engine.backups.cluster.clone(), self.engine.volume);
        // The snapshot must get its backup job even if the engine stops meanwhile.
        let start = async move { start::from_volumes(&cluster, &[volume], &request).await };
        let failed = |error| Error::Volume(format!("cannot start a base backup: {error}"));
        uninterrupted(start).await?.map_err(failed)
    }

    /// Whether a base at or above `lsn` is being uploaded.
    fn has_running_base(&self, catalogue: &Catalogue, lsn: u64) -> bool {
        let position =
            |view: &Volume| catalogue.snapshot(view.origin.as_ref()?.snapshot)?.position();
        let mut jobs = catalogue.backup_jobs(self.engine.volume, &self.target).into_iter();
        jobs.any(|(view, job)| job.kind == BackupKind::Base && position(view) >= Some(lsn))
    }
}

/// Records events about shipping failures. It stops if shipping fails while the volume is no longer
/// protected in this target, so that the backlog is dropped.
struct ShipmentMonitor<'a> {
    shipper: &'a Shipper,
    shipment: &'a Shipment,
    failures: u32,
}

impl Controller for ShipmentMonitor<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::every(EVENT_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let (Shipper { engine, target, .. }, status) = (self.shipper, self.shipment.status());
        // A check that has found damage asks for a base in the catalogue.
        let needs_base = self.shipper.stored_needs_base();
        if needs_base == Some(true) && (!status.needs_base || status.error.is_some()) {
            self.shipment.recheck();
        }
        let Some(error) = status.error else {
            if std::mem::take(&mut self.failures) >= 2 {
                engine.note(format!("its writes are shipped to {target} again"));
            }
            return Next::Idle;
        };
        self.failures += 1;
        if self.failures == 2 {
            tracing::warn!(volume = %engine.volume, error, "protection is falling behind");
            engine.note(format!("its protection is falling behind: {error}"));
        }
        if self.shipper.has_ended() && !self.shipper.is_paused() { Next::Stop } else { Next::Idle }
    }
}

impl Protected for Shipper {
    fn repository(&self) -> BoxFuture<'_, Result<Repository>> {
        Box::pin(async {
            let target = self.engine.backups.targets.open(&self.target).await?;
            Ok(self.repository.get_or_init(|| async { target.repository(self.id) }).await.clone())
        })
    }

    fn keep_ms(&self) -> u64 {
        if let Some(keep_s) = self.engine.find(|it| Some(it.backups.protection.as_ref()?.keep_s)) {
            self.keep_ms.store(keep_s * 1000, Relaxed);
        }
        self.keep_ms.load(Relaxed)
    }

    fn is_keep_outdated(&self) -> bool {
        let catalogue = self.engine.catalogue();
        catalogue.volume(self.engine.volume).is_none_or(|it| it.recovered_ms().is_some())
    }

    fn has_ended(&self) -> bool {
        self.engine.catalogue().volume(self.engine.volume).and_then(wanted) != Some(&self.target)
    }

    fn check_history(&self, reached: Reached) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Engine { backups, volume, .. } = &self.engine;
            let unused_epoch =
                Some(self.epoch).filter(|it| reached.epoch == *it && reached.has_later_log);
            let compared = backups.compare_lines_before(*volume, &self.target, unused_epoch);
            let has_changed = compared.await?.has_changed;
            let current = backups.cluster.volume(*volume).map(|it| it.repository(&self.target));
            if has_changed || current.is_some_and(|it| it != self.id) {
                return Err(Error::Superseded);
            }
            rollback::check_log(&self.engine, self.history, self.epoch, reached).await
        })
    }

    fn make_base(&self, lsn: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let cluster = &self.engine.backups.cluster;
            if !self.has_running_base(&cluster.catalogue(), lsn) {
                self.start_base().await?;
            }
            let _ = cluster.meta.catalogue().wait_for(|it| !self.has_running_base(it, lsn)).await;
            Ok(())
        })
    }

    fn set_needs_base(&self, needs_base: bool) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Engine { volume, epoch, .. } = self.engine;
            if self.stored_needs_base() != Some(!needs_base) {
                return Ok(());
            }
            self.engine.propose(BackupChange::SetNeedsBase { volume, epoch, needs_base }).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_dated_in_its_own_millisecond_or_the_next() {
        let times_us = || (5000..6000_u64).step_by(100);
        for offset_us in [-2300, 0, 100, 7900] {
            let wall_us = |boot_us: u64| boot_us.saturating_add_signed(offset_us);
            for (read_us, commit_us) in times_us().flat_map(|it| times_us().map(move |at| (it, at)))
            {
                let [wall, boot] = [wall_us(read_us), read_us].map(Duration::from_micros);
                let dated_ms = (commit_us / 1000).saturating_add_signed(offset_ms(wall, boot));
                assert!(matches!(dated_ms.checked_sub(wall_us(commit_us) / 1000), Some(0 | 1)));
            }
        }
    }
}
