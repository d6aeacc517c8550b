//! Checks every two seconds that each disk's path still leads to the open disk (ADR 0041).
//!
//! The monitor reports a disk that the next start could not open, tracks the size of devices and
//! file systems, and opens a disk that was unavailable at startup once it is back.

mod plan;

use holdfast_cluster::{
    Cluster, Scope,
    runner::{Controller, Jobs, Next, Retry, Schedule},
};
use holdfast_io::{BackingFault, BackingFile, Disk};
use holdfast_local::{
    DiskConfig, StoreConfig,
    disks::{
        DiskInventory, DiskSize, UnopenedDisk, add_to_shards, await_answer,
        drive_without_first_part, log_disk, prepare_known,
    },
    known_disks::KnownDisks,
};
use holdfast_replica::{Drive, disk_ids_at, inventory::left_on};
use holdfast_types::DriveId;
use plan::Response;
use rustix::io::Errno;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::task::spawn_blocking;

/// The time between two checks. A check costs a few system calls and one 8 KiB read.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a disk was present and still did not open. An attempt reads its whole log.
const REOPEN_BACKOFF: Duration = Duration::from_secs(30);

/// The disk monitor's handles.
#[derive(Clone)]
pub(crate) struct DiskMonitor {
    pub(crate) cluster: Cluster,
    pub(crate) disks: DiskInventory,
    pub(crate) known_disks: KnownDisks,
}

/// Why a disk that is present again cannot be opened. The monitor only logs it.
type ReopenError = Box<dyn std::error::Error + Send + Sync>;

/// Each disk has at most one job, so a disk that hangs delays no other and takes one thread.
struct DiskChecks {
    monitor: DiskMonitor,
    store: StoreConfig,
    checks: Jobs<DriveId>,
    /// Each returns the time before which it must not be repeated.
    reopens: Jobs<PathBuf, Option<Instant>>,
    not_before: BTreeMap<PathBuf, Option<Instant>>,
}

impl Controller for DiskChecks {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).starting_now()
    }

    async fn pass(&mut self) -> Next {
        self.checks.collect();
        self.not_before.extend(self.reopens.collect());
        self.not_before.retain(|_, at| *at > Some(Instant::now()));
        for (drive, config) in self.monitor.disks.open_disks() {
            self.checks.start(drive, self.monitor.clone().check(drive, config));
        }
        for UnopenedDisk { config, .. } in self.monitor.disks.unopened() {
            if !self.not_before.contains_key(&config.path) {
                let path = config.path.clone();
                self.reopens.start(path, self.monitor.clone().reopen(config, self.store.clone()));
            }
        }
        Next::Idle
    }
}

impl DiskMonitor {
    /// Reports the disks that have not opened, and returns the controller.
    pub(crate) fn start(self, store: StoreConfig) -> impl Controller {
        for UnopenedDisk { config, cause } in self.disks.unopened() {
            self.record(&config.path, &format!("is out of service: {cause}"));
        }
        let (checks, reopens, not_before) = Default::default();
        DiskChecks { monitor: self, store, checks, reopens, not_before }
    }

    fn record(&self, path: &Path, what: &str) {
        self.cluster.events.record(format!("disk {}: {what}", path.display()));
    }

    async fn check(self, drive: DriveId, config: DiskConfig) {
        let was_reported = self.disks.fault(drive).is_some();
        // A new fault must be seen twice, because udev removes and recreates links.
        let probes = Retry::every(CHECK_INTERVAL).at_most(if was_reported { 1 } else { 2 });
        let found = probes.run(|_| true, || async { self.probe(drive, &config).await.transpose() });
        let found = found.await.transpose();
        let path = config.path.display();
        let fault = match found {
            None => return,
            Some(Ok(extent)) => {
                if was_reported {
                    self.disks.set_fault(drive, None);
                    tracing::info!(disk = %drive, %path, "the disk's files are back in place");
                    self.record(&config.path, "its files are back in place");
                }
                return self.resize(drive, &config, &extent).await;
            }
            Some(Err(fault)) => fault,
        };
        let cause = format!("the node cannot reopen this disk after a restart: {fault}");
        let report = |what: &str| {
            tracing::error!(disk = %drive, %path, "the disk has a fault: {what}");
            self.record(&config.path, what);
        };
        if !was_reported {
            report(&cause);
            self.disks.set_fault(drive, Some(cause.clone()));
        }
        // The fault is published before this node asks the others. Of several nodes that lose their
        // files at once, the last to ask therefore sees all faults and keeps serving. The remedy
        // depends on their answers, so it is reported only then.
        let has_lost_data = matches!(fault, BackingFault::Truncated { .. });
        let is_dispensable = was_reported && !has_lost_data && self.is_dispensable(drive).await;
        let known = self.disks.fault(drive).filter(|_| was_reported);
        match plan::respond(&cause, known.as_deref(), has_lost_data, is_dispensable) {
            Some(Response::Retire(remedy)) => {
                report(remedy);
                self.retire(drive, cause).await;
            }
            Some(Response::KeepServing(fault)) => {
                report(&fault);
                self.disks.set_fault(drive, Some(fault));
            }
            None => {}
        }
    }

    async fn retire(&self, drive: DriveId, cause: String) {
        self.disks.set_fault(drive, Some(cause.clone()));
        for (part, cause) in drive.parts().zip(std::iter::repeat(cause)) {
            let shard = self.cluster.shard.of_disk(part);
            // The reconciler reports a shard that has stopped.
            let _ = shard.run(move |shard| async move { shard.fail_disk(part, cause) }).await;
        }
    }

    /// Returns `None` if the disk is closed or has failed, or if the check was inconclusive.
    async fn probe(
        &self,
        drive: DriveId,
        config: &DiskConfig,
    ) -> Option<Result<DiskSize, BackingFault>> {
        let mut files = Vec::new();
        for part in drive.parts() {
            let shard = self.cluster.shard.of_disk(part);
            files.extend(shard.run(move |it| async move { it.backing(part) }).await.ok()??);
        }
        let config = config.clone();
        self.disks.set_check_began(drive, Some(Instant::now()));
        let inspected = spawn_blocking(move || inspect(&files, drive, &config)).await;
        self.disks.set_check_began(drive, None);
        match inspected.ok()? {
            Err(BackingFault::Inaccessible(_, error)) if is_exhaustion(&error) => None,
            found => Some(found),
        }
    }

    async fn is_dispensable(&self, drive: DriveId) -> bool {
        let catalogue = self.cluster.catalogue();
        let reports = self.cluster.reports(&Scope::everything(self.cluster.node_ids())).await;
        plan::is_dispensable(&catalogue, &reports, drive)
    }

    /// Follows the size of the device or file system. The reconciler registers the new capacity.
    async fn resize(&self, drive: DriveId, config: &DiskConfig, extent: &DiskSize) {
        let Some((before, _)) = self.disks.capacity_and_open_time(drive) else { return };
        self.disks.set_underlying_bytes(drive, extent.free_bytes);
        if let (Some(bytes), limit) = (extent.device_bytes, config.capacity_bytes) {
            // Only an undivided device has a fixed size in its store.
            let part = drive.first_part();
            let enlarged = self.cluster.shard.of_disk(part).run(move |shard| async move {
                shard.enlarge_disk(part, bytes, limit);
            });
            // The reconciler reports a shard that has stopped.
            let _ = enlarged.await;
        }
        if plan::is_resized(before, extent.capacity_bytes, extent.device_bytes.is_some()) {
            self.disks.set_capacity(drive, extent.capacity_bytes);
            let (from, to) = (before >> 20, extent.capacity_bytes >> 20);
            let change = format!("its capacity changed from {from} to {to} MiB");
            self.record(&config.path, &change);
        }
    }

    /// Opens a disk that was unavailable at the start, if it is back.
    async fn reopen(self, config: DiskConfig, store: StoreConfig) -> Option<Instant> {
        let (path, expected) = (config.path.clone(), self.known_disks.at(&config.path));
        let probed = path.clone();
        let identify = move || match drive_without_first_part(&probed) {
            Some(id) if expected == Some(id) && !probed.is_dir() => Ok(vec![id.first_part()]),
            _ => disk_ids_at(&probed),
        };
        let ids = spawn_blocking(identify).await.ok()?.ok()?;
        let is_back = |id: &DriveId| {
            expected.is_none_or(|expected| expected == *id)
                && self.disks.capacity_and_open_time(*id).is_none()
        };
        if !ids.iter().any(|it| is_back(&it.drive())) {
            return None;
        }
        // Ignore `--overwrite`, which must not take effect during an automatic reopen.
        let store = StoreConfig { overwrite: Vec::new(), ..store };
        match self.try_open(config, store).await {
            Ok(drive) => {
                let what =
                    if self.disks.has_all_parts(drive) { "is" } else { "its intact parts are" };
                self.record(&path, &format!("{what} back in service"));
                let opened = self.known_disks.clone();
                // The disk's checks do not wait for this, because the data directory may hang.
                spawn_blocking(move || {
                    if let Err(error) = opened.record([(path, drive)]) {
                        tracing::warn!(disk = %drive, %error, "cannot record the disk's path");
                    }
                });
                None
            }
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "the disk still cannot be opened");
                Some(Instant::now() + REOPEN_BACKOFF)
            }
        }
    }

    async fn try_open(
        &self,
        config: DiskConfig,
        store: StoreConfig,
    ) -> Result<DriveId, ReopenError> {
        // Opening blocks the shard and all its volumes, so another thread reads the disk first.
        let trial = spawn_blocking(move || {
            await_answer(&config.path, &store);
            let prepared = prepare_known(&config, &store)?;
            let log = log_disk(&store).ok().flatten().map(|log| &*log.path);
            let read = |part: io::Result<Box<dyn Disk>>| -> Result<(), ReopenError> {
                left_on(&mut *part?)?;
                Ok(())
            };
            let parts: Vec<_> = Drive::at(&config.path, None)?.open_each(log).map(read).collect();
            // A directory needs all its parts, because somebody may still be copying it back.
            if config.path.is_dir() || parts.iter().all(Result::is_err) {
                parts.into_iter().collect::<Result<(), _>>()?;
            }
            Ok::<_, ReopenError>((prepared.find_parts()?, store))
        });
        let (prepared, store) = trial.await.map_err(io::Error::from)??;
        Ok(add_to_shards(&self.cluster.shard, prepared, &store, &self.disks, true).await?)
    }
}

fn inspect(
    files: &[BackingFile],
    drive: DriveId,
    config: &DiskConfig,
) -> Result<DiskSize, BackingFault> {
    files.iter().try_for_each(BackingFile::check)?;
    let inaccessible = |error| BackingFault::Inaccessible(config.path.clone(), error);
    if !disk_ids_at(&config.path).map_err(inaccessible)?.contains(&drive.first_part()) {
        return Err(inaccessible(io::Error::other("its superblocks were overwritten")));
    }
    DiskSize::of(config).map_err(inaccessible)
}

/// Whether the error describes this process rather than the disk.
fn is_exhaustion(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::INTR))
}
