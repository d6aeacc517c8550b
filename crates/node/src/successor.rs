//! Proves that a node could take over from the one that runs in its data directory (ADR 0104).
//!
//! The successor asks its predecessor what is in use, and tries each item with its own program,
//! settings and mounts. It locks and changes nothing. It need not have what the predecessor lacks,
//! so a failed disk or a missing key does not hold up the rollout that repairs it.

mod listeners;

use holdfast_agent::Identity;
use holdfast_api::{
    client::{Client, ClientError},
    types::{DiskStatus, Reason, Status, VolumeState, VolumeStatus},
};
use holdfast_cluster::security::{self, wrapping_keys};
use holdfast_keys::{KeyError, Keyring};
use holdfast_local::{
    Config, DataDir, NodeError, added_disks::added_disks, disk_parts::divided_disks,
};
use holdfast_meta::{CatalogueExport, CatalogueExportError, FeatureLevel};
use holdfast_replica::{Drive, StoreError, disk_ids_at};
use std::{collections::BTreeSet, path::Path, time::Duration};
use tokio::{task::spawn_blocking, time::timeout};

/// A check can wait for a silent peer, for a metadata quorum, and twice for a key server.
const CHECK_MAX: Duration = Duration::from_secs(60);

/// Why a successor is not known to be able to take over.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    /// The predecessor has not said what it uses.
    #[error("the running node does not answer: {0}")]
    NoAnswer(#[from] ClientError),
    /// The check has not finished.
    #[error("the running node, a disk or a key server has not answered within {CHECK_MAX:?}")]
    Unfinished,
    /// The cluster has this feature level, which is too high.
    #[error(
        "the cluster is at feature level {0}, and this release supports only level {newest}; \
         return to the newer release", newest = FeatureLevel::NEWEST
    )]
    Level(u16),
    /// The catalogue has a format that this release cannot decode.
    #[error("this release cannot read the catalogue: {0}")]
    Catalogue(#[from] CatalogueExportError),
    /// The node would exit at its start.
    #[error(transparent)]
    Start(#[from] Box<NodeError>),
    /// The disk that the predecessor has at this path is at none of the successor's paths.
    #[error(
        "it would start without the disk {0}, which its settings omit or which it cannot see; \
         restore the settings, or first drain and remove the disk"
    )]
    DiskMissing(String),
    /// The disk at this path would not open.
    #[error("it could not open the disk {0}: {1}")]
    Disk(String, StoreError),
    /// The predecessor has the wrapping key of this name.
    #[error("it cannot use the wrapping key {0}, which the running node has: {1}")]
    Key(String, KeyError),
    /// A listener of the predecessor would be missing, or have another port or path.
    #[error(
        "it would not serve {listener}, which the clients of volume {volume} may be using; restore \
         that setting, or first disconnect those clients"
    )]
    Listener {
        /// The protocol, the address and the flag.
        listener: String,
        /// The volume's name.
        volume: String,
    },
}

impl TakeoverError {
    /// Whether the check has found out nothing, as opposed to finding an obstacle.
    #[must_use]
    pub fn is_inconclusive(&self) -> bool {
        matches!(self, Self::NoAnswer(_) | Self::Unfinished)
    }
}

/// A node that has not started, because another has its data directory.
pub struct Successor {
    config: Config,
    predecessor: Client,
    /// The volumes' wrapping keys when the catalogue was last checked. That check is repeated only
    /// when they change, because it is audited and may ask a key server.
    checked_keys: Option<BTreeSet<String>>,
}

impl Successor {
    /// Describes the node that would start with `config`.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { predecessor: Client::of_dir(&config.data_dir), config, checked_keys: None }
    }

    /// Checks the feature level, the stored formats, the disks, their logs, the listeners and the keys.
    ///
    /// # Errors
    /// The first obstacle, or the reason why the check did not finish.
    pub async fn check(&mut self) -> Result<(), TakeoverError> {
        timeout(CHECK_MAX, self.check_all()).await.map_err(|_| TakeoverError::Unfinished)?
    }

    async fn check_all(&mut self) -> Result<(), TakeoverError> {
        let status = self.predecessor.status().await?;
        // A restricted node has no disk, wrapping key or catalogue.
        if status.is_restricted() {
            let dir = self.config.data_dir.clone();
            let read = spawn_blocking(move || Identity::read(&dir).map(drop).map_err(Box::new));
            return Ok(read.await.map_err(|_| TakeoverError::Unfinished)??);
        }
        // A node outside a cluster serves nothing.
        if status.cluster.id.is_none() {
            return Ok(());
        }
        check_level(&status)?;
        let config = self.config.clone();
        let checked = spawn_blocking(move || check_storage(&config, &status).map(|()| status));
        let status = checked.await.map_err(|_| TakeoverError::Unfinished)??;
        listeners::check(&self.config, &self.predecessor, &status).await?;
        let keys = Some(status.volumes.iter().filter_map(|it| it.wrapped_by.clone()).collect());
        if self.checked_keys != keys {
            self.check_catalogue(&status).await?;
            self.checked_keys = keys;
        }
        Ok(())
    }

    async fn check_catalogue(&self, status: &Status) -> Result<(), TakeoverError> {
        let export = CatalogueExport::from_text(&self.predecessor.export_cluster().await?.text)?;
        let needed = match self.predecessor.wrapping_keys().await {
            // A node before release 0.8 shows that it has a key only by serving a volume.
            Err(ClientError::Refused(it)) if it.reason == Reason::NoPath => served_keys(status),
            keys => keys?.available,
        };
        let keyring = Keyring::new(self.config.security.wrapping_keys.clone());
        for (name, outcome) in wrapping_keys::try_each(&keyring, export.catalogue()).await {
            if needed.contains(&name) {
                outcome.map_err(|cause| TakeoverError::Key(name, cause))?;
            }
        }
        Ok(())
    }
}

fn check_level(status: &Status) -> Result<(), TakeoverError> {
    match status.feature_level.as_ref().map(|it| it.current) {
        Some(level) if level > FeatureLevel::NEWEST.get() => Err(TakeoverError::Level(level)),
        _ => Ok(()),
    }
}

/// The wrapping keys of the volumes that the predecessor serves.
fn served_keys(status: &Status) -> Vec<String> {
    let is_served_here = |volume: &&VolumeStatus| {
        volume.state == VolumeState::Serving
            && volume.attached.as_ref().is_some_and(|it| it.node == status.name)
    };
    status.volumes.iter().filter(is_served_here).filter_map(|it| it.wrapped_by.clone()).collect()
}

/// Checks the data directory and the disks. This call blocks.
fn check_storage(config: &Config, status: &Status) -> Result<(), TakeoverError> {
    let dir = &config.data_dir;
    DataDir::inspect(dir).map_err(Box::new)?;
    security::check_start(config, status.nodes.len()).map_err(Box::new)?;
    let cannot = |source| Box::new(NodeError::DirectoryAccess { path: dir.clone(), source });
    let own = [divided_disks(config), added_disks(dir).map_err(cannot)?].concat();
    let log_disk = config.store.log_disk.as_ref().map(|it| &*it.path);
    for disk in status.disks.iter().filter(|disk| is_needed(status, disk)) {
        // The id decides, because a device can have another name in the successor's settings.
        let holds_it = |path: &&Path| {
            disk_ids_at(path).is_ok_and(|ids| ids.iter().any(|id| id.to_string() == disk.id))
        };
        let path = own.iter().map(|it| &*it.path).find(holds_it);
        let path = path.ok_or_else(|| TakeoverError::DiskMissing(disk.path.clone()))?;
        Drive::check_reopen(path, log_disk)
            .map_err(|cause| TakeoverError::Disk(disk.path.clone(), cause))?;
    }
    Ok(())
}

/// Whether the successor must have a disk. An open disk with a fault counts while a volume has no
/// quorum without it, because the predecessor may be serving from files that no path leads to.
fn is_needed(status: &Status, disk: &DiskStatus) -> bool {
    let depends_on_it = |volume: VolumeStatus| {
        let voters = || volume.replicas.iter().filter(|it| it.voter);
        let elsewhere = voters().filter(|it| it.disk != disk.id && it.holds_all()).count();
        voters().any(|it| it.disk == disk.id) && 2 * elsewhere <= voters().count()
    };
    let is_open = disk.node == status.name && disk.backend.is_some();
    is_open
        && (disk.failure.is_none()
            || status.volumes.iter().flat_map(VolumeStatus::by_stripe).any(depends_on_it))
}
