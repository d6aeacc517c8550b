//! Replaces this node's ephemeral disks after a wipe. [`wiped::plan`] decides (ADR 0135).

use super::disk_monitor::CHECK_INTERVAL;
use holdfast_cluster::{
    Cluster, PROPOSE_MAX,
    runner::{Controller, Jobs, Next, Schedule},
};
use holdfast_io::LOG_DISK_PREFIX;
use holdfast_local::{
    Config, DiskConfig, StoreConfig,
    disks::{
        self, Contents, DiskInventory,
        wiped::{self, Observation, Step, UnopenedPath},
    },
    known_disks::KnownDisks,
    mounts,
};
use holdfast_meta::{Catalogue, Drive, ProposeError};
use holdfast_types::DriveId;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::task::spawn_blocking;

/// The pause after a format has failed, whose cause usually needs an operator.
const FORMAT_BACKOFF: Duration = Duration::from_secs(30);

/// Why a wiped disk cannot be replaced. The controller only reports it.
type FormatError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
struct Handles {
    cluster: Cluster,
    disks: DiskInventory,
    known_disks: KnownDisks,
    store: StoreConfig,
}

/// Each path has at most one job of each kind, so a medium that hangs delays no other.
pub(crate) struct WipedDisks {
    handles: Handles,
    seen: Observation,
    inspections: Jobs<PathBuf, UnopenedPath>,
    formats: Jobs<PathBuf, Result<(), String>>,
    /// When and why the last format of each path failed.
    failures: BTreeMap<PathBuf, (Instant, String)>,
    /// The disks on the mount of the data directory, until the node has warned that it is ephemeral.
    beside_data_dir: Vec<DriveId>,
}

impl Controller for WipedDisks {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).starting_now()
    }

    async fn pass(&mut self) -> Next {
        let cluster = self.handles.cluster.clone();
        self.collect_formats();
        self.observe(&cluster.catalogue());
        self.warn_of_data_dir(&cluster.catalogue());
        // A stale catalogue may show a declaration that has been withdrawn.
        if !self.due(&cluster.catalogue()).is_empty()
            && cluster.meta.read_barrier(PROPOSE_MAX).await.is_ok()
        {
            let catalogue = cluster.catalogue();
            self.observe(&catalogue);
            for step in self.due(&catalogue) {
                match self.apply(&catalogue, step).await {
                    Ok(()) => {}
                    Err(ProposeError::Rejected(error)) => {
                        tracing::warn!(?step, %error, "the replacement of a wiped disk was refused");
                    }
                    // The next pass plans again.
                    Err(_) => break,
                }
            }
        }
        self.inspect(&cluster.catalogue());
        Next::Idle
    }
}

impl WipedDisks {
    /// This call blocks.
    pub(crate) fn new(
        cluster: Cluster,
        disks: DiskInventory,
        known_disks: KnownDisks,
        config: &Config,
    ) -> Self {
        let (me, placement) = (cluster.me.id, config.placement.clone());
        let new_paths = disks.new_paths().clone();
        // `--overwrite` must not take effect during an automatic format.
        let store = StoreConfig { overwrite: Vec::new(), ..config.store.clone() };
        let mount = mounts::identity(&config.data_dir);
        let mut beside_data_dir = Vec::from_iter(disks.open_disks().into_iter().map(|it| it.0));
        beside_data_dir.retain(|it| mount.is_some() && known_disks.mount_of(*it) == mount);
        Self {
            handles: Handles { cluster, disks, known_disks, store },
            seen: Observation { me, placement, new_paths, ..Observation::default() },
            inspections: Jobs::default(),
            formats: Jobs::default(),
            failures: BTreeMap::new(),
            beside_data_dir,
        }
    }

    fn observe(&mut self, catalogue: &Catalogue) {
        let (disks, seen) = (&self.handles.disks, &mut self.seen);
        let mut found = BTreeMap::from_iter(self.inspections.collect());
        // This order sees a disk that opens meanwhile at least once.
        let unopened = disks.unopened().into_iter().map(|it| it.config.path);
        seen.open = disks.open_disks().into_iter().map(|(id, it)| (id, it.path)).collect();
        let earlier = std::mem::take(&mut seen.unopened);
        for path in unopened {
            let place = found.remove(&path).or_else(|| earlier.get(&path).copied());
            seen.unopened.insert(path, place.unwrap_or_default());
        }
        let absent = catalogue.drives().filter(|it| it.node == seen.me);
        let absent = absent.filter(|it| !seen.open.contains_key(&it.id));
        let vanished = absent.filter(|it| disks::has_vanished(Path::new(&it.path)));
        seen.vanished = vanished.map(|it| it.id).collect();
    }

    /// Inspects all unopened paths while an ephemeral disk is absent, because it may be at any of them.
    fn inspect(&mut self, catalogue: &Catalogue) {
        let is_needed = self.declared(catalogue).any(|it| !self.seen.open.contains_key(&it.id));
        for disk in self.handles.disks.unopened() {
            let path = &disk.config.path;
            let Some(place) = self.seen.unopened.get_mut(path) else { continue };
            if !is_needed || self.formats.contains(path) {
                place.contents = None;
                continue;
            }
            let (at, known) = (disk.config.clone(), self.handles.known_disks.clone());
            // The list of known disks is locked while the data directory hangs.
            let inspect = move || UnopenedPath {
                known: known.at(&at.path),
                contents: Some(Contents::at(&at.path, &known)),
                device_capacity_bytes: disks::device_capacity_bytes(&at),
            };
            self.inspections
                .start(path.clone(), async { spawn_blocking(inspect).await.unwrap_or_default() });
        }
    }

    fn declared<'a>(&'a self, catalogue: &'a Catalogue) -> impl Iterator<Item = &'a Drive> {
        let own = catalogue.drives().filter(|it| it.node == self.seen.me);
        own.filter(|it| self.seen.is_declared(catalogue, it))
    }

    fn warn_of_data_dir(&mut self, catalogue: &Catalogue) {
        let shares = |it: &&Drive| self.beside_data_dir.contains(&it.id);
        let Some(path) = self.declared(catalogue).find(shares).map(|it| it.path.clone()) else {
            return;
        };
        let warning = "is ephemeral, and the data directory is on its file system, so a wipe also \
                       erases this node's identity and metadata; move --data-dir to durable storage";
        self.handles.report(&path, warning);
        self.beside_data_dir.clear();
    }

    /// The planned steps, without the formats that are running or have just failed.
    fn due(&self, catalogue: &Catalogue) -> Vec<Step> {
        let must_wait = |drive: &Drive| {
            let path = PathBuf::from(&drive.path);
            let failure = self.failures.get(&path);
            self.formats.contains(&path)
                || failure.is_some_and(|it| it.0.elapsed() < FORMAT_BACKOFF)
        };
        let mut steps = wiped::plan(catalogue, &self.seen);
        steps.retain(
            |it| !matches!(it, Step::Format(id) if catalogue.drive(*id).is_some_and(must_wait)),
        );
        steps
    }

    async fn apply(&mut self, catalogue: &Catalogue, step: Step) -> Result<(), ProposeError> {
        let handles = &self.handles;
        let path = |id| catalogue.drive(id).map(|it| it.path.clone()).unwrap_or_default();
        handles.cluster.propose_all(step.commands(catalogue)).await?;
        match step {
            Step::Mark(drive) => handles.report(
                &path(drive),
                &format!("was wiped, so the replicas of the ephemeral disk {drive} are lost"),
            ),
            Step::Unmark(drive) => handles.report(&path(drive), "has its data, and is not wiped"),
            Step::Format(drive) => {
                let (path, unopened) = (PathBuf::from(path(drive)), handles.disks.unopened());
                if let Some(disk) = unopened.into_iter().find(|it| it.config.path == path) {
                    let job = handles.clone().format(drive, disk.config);
                    self.formats.start(path, async { job.await.map_err(|it| it.to_string()) });
                }
            }
            Step::HandOver { old, new: Some(new) } => {
                self.seen.new_paths.remove(Path::new(&path(new)));
                let event =
                    format!("joins as the empty disk {new}, in place of the wiped disk {old}");
                handles.cluster.events.record(format!("disk {}: {event}", path(new)));
            }
            Step::HandOver { new: None, .. } => {}
            Step::Remove(drive) => handles.forget(drive, path(drive)),
        }
        Ok(())
    }

    /// Reports each cause of a failed format once.
    fn collect_formats(&mut self) {
        for (path, outcome) in self.formats.collect() {
            let earlier = self.failures.remove(&path).map(|it| it.1);
            let Err(cause) = outcome else { continue };
            if earlier.as_ref() != Some(&cause) {
                let what = format!("was wiped, and cannot be formatted: {cause}");
                self.handles.report(&path.display().to_string(), &what);
            }
            self.failures.insert(path, (Instant::now(), cause));
        }
    }
}

impl Handles {
    fn report(&self, path: &str, what: &str) {
        tracing::warn!(%path, "the disk {what}");
        self.cluster.events.record(format!("disk {path}: {what}"));
    }

    fn forget(&self, drive: DriveId, path: String) {
        let event =
            format!("disk {path}: the wiped disk {drive} is removed, as no volume needs it");
        // The empty medium may be another one, and the real disk would not open without its logs.
        let logs = self.store.log_disk.as_ref().map(|it| {
            let files = drive.parts().map(|part| it.path.join(format!("{LOG_DISK_PREFIX}{part}*")));
            let files = Vec::from_iter(files.map(|it| it.display().to_string())).join(" ");
            format!("; if it will never return, delete its logs: {files}")
        });
        self.cluster.events.record(event + &logs.unwrap_or_default());
        let known = self.known_disks.clone();
        // The pass does not wait for this, because the data directory may hang.
        spawn_blocking(move || {
            if known.at(path.as_ref()) == Some(drive)
                && let Err(error) = known.forget(path.as_ref())
            {
                tracing::warn!(disk = %drive, %error, "cannot forget the disk's path");
            }
        });
    }

    /// Formats and opens the replacement of `old`. The reconciler then registers it.
    async fn format(self, old: DriveId, config: DiskConfig) -> Result<(), FormatError> {
        let Self { cluster, disks, known_disks, store } = self;
        let (path, known) = (config.path.clone(), known_disks.clone());
        let disk_shards = store.disk_shards.or(Some(old.parts().len() as u8));
        let (layout, level) =
            (StoreConfig { disk_shards, ..store.clone() }, cluster.meta.feature_level());
        let formatted = spawn_blocking(move || -> Result<_, FormatError> {
            // The file system may have been unmounted since the last inspection.
            if !matches!(Contents::at(&config.path, &known), Contents::Empty | Contents::Leftovers)
            {
                return Err("it is no longer empty, or no longer present".into());
            }
            // A new file system lacks the parent directories too.
            config.path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            let prepared = disks::prepare(config.clone())?;
            let parts = disks::parts_of_new(&config, &layout, level);
            disks::format_if_needed(&prepared, &layout, parts)?;
            Ok(prepared.find_parts()?)
        });
        let prepared = formatted.await??;
        let drive = disks::add_to_shards(&cluster.shard, prepared, &store, &disks, false).await?;
        // The record comes last, or the disk monitor would take the new disk for one that has returned.
        if let Ok(Err(error)) = spawn_blocking(move || known_disks.record([(path, drive)])).await {
            tracing::warn!(disk = %drive, %error, "cannot record the disk's path");
        }
        Ok(())
    }
}
