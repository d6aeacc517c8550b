//! Checks every two seconds that each disk's path still leads to the open disk (ADR 0041).
//!
//! The monitor reports a disk that the next start could not open, tracks the size of devices and
//! file systems, and opens a disk that was unavailable at startup once it is back.

use crate::{
    DiskConfig, NodeError, StoreConfig,
    cluster::{Cluster, Scope},
    peer::NodeReport,
    storage::{
        disks::{
            DiskInventory, DiskSize, UnopenedDisk, add_to_shards, await_answer,
            drive_without_first_part, log_disk, prepare_known,
        },
        known_disks::KnownDisks,
    },
};
use futures_util::FutureExt as _;
use holdfast_engine::runtime::DiskChangeError;
use holdfast_io::{BackingFault, BackingFile, Disk};
use holdfast_replica::{Drive, disk_ids_at, inspect::InspectError, inventory::left_on};
use holdfast_types::DriveId;
use rustix::io::Errno;
use std::{collections::BTreeMap, io, path::PathBuf, time::Duration};
use tokio::{
    task::{AbortHandle, JoinSet, spawn_blocking},
    time::sleep,
};

/// The time between two checks. A check costs a few system calls and one 8 KiB read.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a disk was present and still did not open. An attempt reads its whole log.
const REOPEN_BACKOFF: Duration = Duration::from_secs(30);
/// A file system's size counts as changed when it differs by one part in this many. The size of a
/// ZFS dataset changes with every write to its pool, and each change is a metadata log entry.
const RESIZE_DIVISOR: u64 = 64;

/// The events that follow a fault, for each way in which the monitor responds to it.
const LOST_DATA: &str = "it has lost data and is now out of service; `holdfast volume show` gives \
    the remedy for each of its volumes";
const DISPENSABLE: &str = "it is now out of service, and its volumes keep a quorum on other disks; \
    if no other disk can take its replicas, add one (holdfast disk add)";
const STILL_SERVING: &str = "it keeps serving from its open files; before the node restarts, \
    restore those files, or copy any volume that has no quorum without this disk";

/// The disk monitor's handles.
#[derive(Clone)]
pub(crate) struct DiskMonitor {
    pub(crate) cluster: Cluster,
    pub(crate) disks: DiskInventory,
    pub(crate) known_disks: KnownDisks,
}

/// Why a disk that is present again cannot be opened.
#[derive(Debug, thiserror::Error)]
enum ReopenError {
    #[error(transparent)]
    Prepare(#[from] Box<NodeError>),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Inspect(#[from] InspectError),
    #[error(transparent)]
    Add(#[from] Box<DiskChangeError<NodeError>>),
}

impl DiskMonitor {
    /// Runs until it is dropped.
    pub(crate) async fn run(self, store: StoreConfig) {
        for UnopenedDisk { config, cause } in self.disks.unopened() {
            self.cluster
                .events
                .record(format!("disk {}: is out of service: {cause}", config.path.display()));
        }
        // Each disk has at most one task, so a disk that hangs delays no other and takes one thread.
        let mut tasks = JoinSet::new();
        let mut checks: BTreeMap<DriveId, AbortHandle> = BTreeMap::new();
        let mut reopens: BTreeMap<PathBuf, AbortHandle> = BTreeMap::new();
        loop {
            while tasks.try_join_next().is_some() {}
            checks.retain(|_, task| !task.is_finished());
            reopens.retain(|_, task| !task.is_finished());
            for (disk, config) in self.disks.open_disks() {
                checks
                    .entry(disk)
                    .or_insert_with(|| tasks.spawn(self.clone().check(disk, config).boxed()));
            }
            for UnopenedDisk { config, .. } in self.disks.unopened() {
                reopens.entry(config.path.clone()).or_insert_with(|| {
                    tasks.spawn(self.clone().reopen(config, store.clone()).boxed())
                });
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check(self, disk: DriveId, config: DiskConfig) {
        let was_reported = self.disks.fault(disk).is_some();
        let mut found = self.probe(disk, &config).await;
        if matches!(found, Some(Err(_))) && !was_reported {
            // A fault must be seen twice, because udev removes and recreates links.
            sleep(CHECK_INTERVAL).await;
            found = self.probe(disk, &config).await;
        }
        let path = config.path.display();
        let fault = match found {
            None => return,
            Some(Ok(extent)) => {
                if was_reported {
                    self.disks.set_fault(disk, None);
                    tracing::info!(%disk, %path, "the disk's files are back in place");
                    self.cluster.events.record(format!("disk {path}: its files are back in place"));
                }
                return self.resize(disk, &config, &extent).await;
            }
            Some(Err(fault)) => fault,
        };
        let cause = format!("the node cannot reopen this disk after a restart: {fault}");
        let report = |what: &str| {
            tracing::error!(%disk, %path, "the disk has a fault: {what}");
            self.cluster.events.record(format!("disk {path}: {what}"));
        };
        if !was_reported {
            report(&cause);
            self.disks.set_fault(disk, Some(cause.clone()));
        }
        // The fault is published before this node asks the others. Of several nodes that lose their
        // files at once, the last to ask therefore sees all faults and keeps serving. The remedy
        // depends on their answers, so it is reported only then.
        let has_lost_data = matches!(fault, BackingFault::Truncated { .. });
        if has_lost_data || was_reported && self.is_dispensable(disk).await {
            report(if has_lost_data { LOST_DATA } else { DISPENSABLE });
            self.disks.set_fault(disk, Some(cause.clone()));
            // The reconciler reports a shard that has stopped.
            for (part, cause) in disk.parts().zip(std::iter::repeat(cause)) {
                let _ = self
                    .cluster
                    .shard
                    .of_disk(part)
                    .run(move |shard| async move { shard.fail_disk(part, cause) })
                    .await;
            }
        } else if was_reported {
            let fault = format!("{cause}; {STILL_SERVING}");
            if self.disks.fault(disk).as_ref() != Some(&fault) {
                report(&fault);
                self.disks.set_fault(disk, Some(fault));
            }
        }
    }

    /// Returns `None` if the disk is closed or has failed, or if the check was inconclusive.
    async fn probe(
        &self,
        disk: DriveId,
        config: &DiskConfig,
    ) -> Option<Result<DiskSize, BackingFault>> {
        let mut files = Vec::new();
        for part in disk.parts() {
            files.extend(
                self.cluster
                    .shard
                    .of_disk(part)
                    .run(move |shard| async move { shard.backing(part) })
                    .await
                    .ok()??,
            );
        }
        let config = config.clone();
        self.disks.set_check_began(disk, Some(std::time::Instant::now()));
        let inspected = spawn_blocking(move || inspect(&files, disk, &config)).await;
        self.disks.set_check_began(disk, None);
        match inspected.ok()? {
            Err(BackingFault::Inaccessible(_, error)) if is_exhaustion(&error) => None,
            found => Some(found),
        }
    }

    /// Whether the disk has voters, and each of their volumes keeps a quorum of healthy voters without
    /// it. Otherwise its open files may be the last way to read a volume.
    async fn is_dispensable(&self, disk: DriveId) -> bool {
        let catalogue = self.cluster.catalogue();
        let reports = self.cluster.reports(&Scope::everything(self.cluster.node_ids())).await;
        let is_healthy = |copy: &&holdfast_meta::ReplicaMember| {
            let holds = |report: &NodeReport| {
                report.disks.iter().any(|held| held.disk == copy.disk && held.failure.is_none())
                    && report.replica(copy.replica).is_some_and(|held| !held.suspect)
            };
            copy.disk.drive() != disk && reports.get(&copy.node).is_some_and(holds)
        };
        let sets = disk
            .parts()
            .flat_map(|part| catalogue.stripes_on_disk(part))
            .map(|stripe| &stripe.get().set.members);
        let mut sets =
            sets.filter(|voters| voters.iter().any(|copy| copy.disk.drive() == disk)).peekable();
        sets.peek().is_some()
            && sets.all(|voters| 2 * voters.iter().filter(is_healthy).count() > voters.len())
    }

    /// Follows the size of the device or file system. The reconciler registers the new capacity.
    async fn resize(&self, disk: DriveId, config: &DiskConfig, extent: &DiskSize) {
        let Some((before, _)) = self.disks.capacity_and_open_time(disk) else { return };
        self.disks.set_underlying_bytes(disk, extent.free_bytes);
        let tolerance = if extent.device_bytes.is_some() { 0 } else { before / RESIZE_DIVISOR };
        if let (Some(bytes), limit) = (extent.device_bytes, config.capacity_bytes) {
            // Only an undivided device has a fixed size in its store.
            let part = disk.first_part();
            let enlarged = self.cluster.shard.of_disk(part).run(move |shard| async move {
                shard.enlarge_disk(part, bytes, limit);
            });
            // The reconciler reports a shard that has stopped.
            let _ = enlarged.await;
        }
        if extent.capacity_bytes.abs_diff(before) > tolerance {
            self.disks.set_capacity(disk, extent.capacity_bytes);
            let (path, from, to) =
                (config.path.display(), before >> 20, extent.capacity_bytes >> 20);
            self.cluster
                .events
                .record(format!("disk {path}: its capacity changed from {from} to {to} MiB"));
        }
    }

    /// Opens a disk that was unavailable at the start, if it is back.
    async fn reopen(self, config: DiskConfig, store: StoreConfig) {
        let (path, expected) = (config.path.clone(), self.known_disks.at(&config.path));
        let probed = path.clone();
        let identify = move || match drive_without_first_part(&probed) {
            Some(id) if expected == Some(id) && !probed.is_dir() => Ok(vec![id.first_part()]),
            _ => disk_ids_at(&probed),
        };
        let Ok(Ok(ids)) = spawn_blocking(identify).await else { return };
        let is_back = |id: &DriveId| {
            expected.is_none_or(|expected| expected == *id)
                && self.disks.capacity_and_open_time(*id).is_none()
        };
        if !ids.iter().any(|it| is_back(&it.drive())) {
            return;
        }
        // Ignore `--overwrite`, which must not take effect during an automatic reopen.
        let store = StoreConfig { overwrite: Vec::new(), ..store };
        match self.try_open(config, store).await {
            Ok(disk) => {
                let what =
                    if self.disks.has_all_parts(disk) { "is" } else { "its intact parts are" };
                self.cluster
                    .events
                    .record(format!("disk {}: {what} back in service", path.display()));
                let opened = self.known_disks.clone();
                if let Ok(Err(error)) = spawn_blocking(move || opened.record([(path, disk)])).await
                {
                    tracing::warn!(%disk, %error, "cannot record the disk's path");
                }
            }
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "the disk still cannot be opened");
                sleep(REOPEN_BACKOFF).await;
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
            let prepared = prepare_known(&config, &store).map_err(Box::new)?;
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
            Ok::<_, ReopenError>((prepared.find_parts().map_err(Box::new)?, store))
        });
        let (prepared, store) = trial.await.map_err(io::Error::from)??;
        Ok(add_to_shards(&self.cluster.shard, prepared, &store, &self.disks, true)
            .await
            .map_err(Box::new)?)
    }
}

fn inspect(
    files: &[BackingFile],
    disk: DriveId,
    config: &DiskConfig,
) -> Result<DiskSize, BackingFault> {
    files.iter().try_for_each(BackingFile::check)?;
    let inaccessible = |error| BackingFault::Inaccessible(config.path.clone(), error);
    if !disk_ids_at(&config.path).map_err(inaccessible)?.contains(&disk.first_part()) {
        return Err(inaccessible(io::Error::other("its superblocks were overwritten")));
    }
    DiskSize::of(config).map_err(inaccessible)
}

/// Whether the error describes this process rather than the disk.
fn is_exhaustion(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::INTR))
}
