//! Runs the transfers between this node's engines and backup targets (ADR 0054).

pub mod api;
mod blocks;
mod cancellations;
pub mod checks;
pub mod collector;
mod copies;
pub mod detached;
pub mod drills;
mod host;
mod inflow;
mod inheritance;
mod lines;
pub mod listings;
mod locks;
pub mod namesakes;
mod protect;
pub mod reachability;
mod registry;
pub mod relink;
pub mod restore_gate;
mod retention;
mod rollback;
pub mod settings;
mod stamp;
pub(crate) mod start;
mod targets;
mod turns;
mod upload;
pub mod witness;

use cancellations::Cancellations;
use holdfast_backup::{Batch, Error, Owner, Repository, Root, ShippingBudget};
use holdfast_cluster::{
    Cluster,
    peer::{BackupQuery, TransferReport},
    security::Security,
};
use holdfast_local::memory::MemoryBudget;
use holdfast_meta::{BackupChange, Catalogue, Command, ProposeError, TargetName, Volume};
use holdfast_types::{Epoch, VolumeId};
use parking_lot::Mutex;
use registry::Registry;
use restore_gate::GateLink;
use settings::stored_settings;
use stamp::Stamp;
use std::{fmt::Display, sync::Arc, time::Duration};
use targets::Targets;
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
};
use turns::Turns;

/// The most memory for changes that wait for an unreachable store, on the node and for one volume.
const SHIPPING_BYTES: (u64, u64) = (1 << 30, 256 << 20);
/// The first and the longest pause after a transfer has failed.
const RETRY_FIRST: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// How long a stopping node waits for the last changes of its engines to be shipped.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// The node's transfers. Cloned handles share the same state.
#[derive(Clone)]
pub struct Backups {
    cluster: Cluster,
    targets: Targets,
    pub registry: Registry,
    cancellations: Cancellations,
    uploads: Arc<Turns>,
    downloads: Arc<Turns>,
    drills: Arc<Semaphore>,
    budget: ShippingBudget,
    /// Shippers outlive their engines, until their last changes are uploaded.
    shippers: Arc<Mutex<JoinSet<()>>>,
}

/// The transfers of one engine.
pub struct EngineTransfers {
    engine: Engine,
    /// Whether the engine has the volume's key, and accepts the writes of its inflow.
    has_data: bool,
    feed: Option<mpsc::Receiver<Batch>>,
    restore: Option<inflow::Demands>,
}

/// An engine on this node.
#[derive(Clone)]
struct Engine {
    backups: Backups,
    volume: VolumeId,
    epoch: Epoch,
    /// Whether requests run at background priority.
    in_background: bool,
}

impl Backups {
    pub fn new(cluster: Cluster, security: Arc<Security>) -> Self {
        let memory = MemoryBudget::of_this_process();
        let shipping_bytes = memory.shipping_bytes().min(SHIPPING_BYTES.0);
        Self {
            targets: Targets::new(cluster.clone(), security),
            cluster,
            registry: Registry::default(),
            cancellations: Cancellations::default(),
            uploads: Arc::new(Turns::new(memory.transfers().uploads)),
            downloads: Arc::new(Turns::new(memory.transfers().downloads)),
            drills: Arc::new(Semaphore::new(memory.transfers().drills)),
            budget: ShippingBudget::new(shipping_bytes, SHIPPING_BYTES.1),
            shippers: Arc::default(),
        }
    }

    /// Prepares the transfers of an engine that has just started, before it gets any request. `volume`
    /// is the catalogue's record after the epoch's grant.
    pub async fn prepare(&self, volume: &Volume, has_data: bool) -> EngineTransfers {
        let engine = Engine::new(self, volume);
        let feed = match protect::wanted(volume) {
            Some(_) => Some(protect::open_feed(&engine, true).await),
            None => None,
        };
        EngineTransfers { engine, has_data, feed, restore: inflow::Demands::of(volume) }
    }

    /// Waits briefly for the shippers of stopped engines, and then ends them.
    pub async fn drain(&self) {
        let mut shippers = std::mem::take(&mut *self.shippers.lock());
        let all = async { while shippers.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_MAX, all).await.is_err() {
            tracing::warn!("stopping before the last writes of protected volumes are shipped");
        }
        shippers.shutdown().await;
    }

    /// Answers a backup query from any node, including this one.
    pub async fn answer(&self, query: BackupQuery) -> Result<Vec<TransferReport>, Error> {
        match query {
            BackupQuery::Transfers(volume) => Ok(self.registry.reports(volume)),
            BackupQuery::Flush(volume) => {
                self.registry.flush(volume);
                Ok(self.registry.reports(Some(volume)))
            }
            BackupQuery::Probe(target) => {
                self.targets.open_record(&target).await?.check().await.map(|()| Vec::new())
            }
        }
    }

    /// Whether no target charges for requests.
    fn has_only_directories(&self) -> bool {
        self.cluster.catalogue().backup_targets().all(|(_, it)| it.url.starts_with("file://"))
    }

    /// This cluster's `volume` as the owner of a repository.
    fn owner(&self, volume: VolumeId) -> Owner {
        Owner { cluster: self.cluster.meta.cluster().unwrap_or_default(), volume }
    }

    /// The owner of `root`, if that is a volume of this cluster.
    fn own_volume(&self, root: &Root) -> Option<VolumeId> {
        root.owner.filter(|it| *it == self.owner(it.volume)).map(|it| it.volume)
    }

    /// Opens the stored volume that `volume` writes to in `target`.
    async fn repository(&self, volume: &Volume, target: &TargetName) -> Result<Repository, Error> {
        Ok(self.targets.open(target).await?.repository(volume.repository(target)))
    }

    /// Records an event about a volume.
    fn note(&self, volume: impl Display, what: impl Display) {
        self.cluster.events.record(format!("volume {volume}: {what}"));
    }

    /// Asks for a new base backup of a protected volume, as a best effort.
    async fn request_base(&self, &Volume { id: volume, epoch, .. }: &Volume) {
        let _ = self.propose(BackupChange::SetNeedsBase { volume, epoch, needs_base: true }).await;
    }

    async fn propose(&self, change: BackupChange) -> Result<(), ProposeError> {
        self.cluster.propose(Command::Backup(change)).await.map(drop)
    }

    /// Like [`Self::propose`], with the error of a transfer.
    async fn change(&self, change: BackupChange) -> Result<(), Error> {
        let proposed = self.propose(change).await;
        proposed.map_err(|error| Error::Volume(format!("cannot update the catalogue: {error}")))
    }
}

impl EngineTransfers {
    /// The link for the gate that clients must pass, while the volume is being restored.
    pub fn gate(&self) -> Option<GateLink> {
        self.restore.as_ref().map(|it| it.link.clone())
    }

    /// Runs the transfers, and returns only if the engine has to be replaced. `touched` signals a
    /// change of the volume.
    pub async fn run(self, touched: watch::Receiver<()>) {
        let Self { engine, has_data, feed, restore } = self;
        let transfers = async {
            if !has_data {
                engine.wait_for(&mut touched.clone(), |it| it.has_transfer().then_some(())).await;
                return;
            }
            let reader = Engine { in_background: true, ..engine.clone() };
            tokio::select! {
                () = upload::follow(&reader, touched.clone()) => {}
                () = drills::follow(&reader, touched.clone()) => {}
                () = inflow::follow(&engine, restore, touched.clone()) => {}
            }
        };
        tokio::select! {
            () = transfers => {}
            () = protect::follow(&engine, feed, touched.clone()) => {}
        }
    }
}

impl Engine {
    fn new(backups: &Backups, &Volume { id: volume, epoch, .. }: &Volume) -> Self {
        Self { backups: backups.clone(), volume, epoch, in_background: false }
    }

    fn catalogue(&self) -> Arc<Catalogue> {
        self.backups.cluster.catalogue()
    }

    fn find<T>(&self, found: impl FnOnce(&Volume) -> Option<T>) -> Option<T> {
        self.catalogue().volume(self.volume).and_then(found)
    }

    /// Waits until `found` returns something for the volume's record.
    async fn wait_for<T>(
        &self,
        touched: &mut watch::Receiver<()>,
        found: impl Fn(&Volume) -> Option<T>,
    ) -> T {
        loop {
            touched.mark_unchanged();
            if let Some(found) = self.find(&found) {
                return found;
            }
            if touched.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn propose(&self, change: BackupChange) -> Result<(), Error> {
        self.backups.change(change).await
    }

    /// Records an event about the volume.
    fn note(&self, what: impl Display) {
        if let Some(volume) = self.catalogue().volume(self.volume) {
            self.backups.note(&volume.name, what);
        }
    }
}

/// Runs `work` in a task of its own, which completes even if the caller stops waiting.
async fn uninterrupted<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Error> {
    tokio::spawn(work).await.map_err(|error| Error::Volume(error.to_string()))
}
