//! Purges the volumes in the trash when their term ends or their space is needed (ADR 0105).

mod drive;
pub(crate) mod expiry;
pub(crate) mod space;

use crate::{
    cluster::{Cluster, REPORT_MAX},
    peer::{PeerQuery, SpaceQuery},
};
use holdfast_api::types::CLASS_SCHEDULE_PREFIX;
use holdfast_meta::{
    Command, ProposeError, Snapshot, TrashChange, Volume, VolumeName,
    repair_controller::trash::Demand,
};
use holdfast_types::{DiskId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How long a rebuild waits for the disk that it has asked before it turns to another. A disk that is
/// still freeing space looks hopeless to the planner.
const OTHER_DISK_AFTER: Duration = Duration::from_secs(60);

/// Deletes a volume for good, unless its stay in the trash has changed since `volume` was read.
/// `cause` ends the event.
pub(crate) async fn purge(
    cluster: &Cluster,
    volume: &Volume,
    cause: &str,
) -> Result<(), ProposeError> {
    let is_of_class = |it: &&Snapshot| {
        it.label.schedule.as_ref().is_some_and(|it| it.as_str().starts_with(CLASS_SCHEDULE_PREFIX))
    };
    let snapshots =
        cluster.catalogue().snapshots_of(volume.id).filter(is_of_class).map(|it| it.id).collect();
    let purge = TrashChange::Purge { volume: volume.id, version: volume.trash_version, snapshots };
    cluster.propose(Command::Trash(purge)).await?;
    tracing::info!(volume = %volume.id, name = %volume.name, "purged from the trash {cause}");
    cluster.events.record(format!(
        "volume {}: purged from the trash {cause}; its id was {}",
        volume.name, volume.id
    ));
    Ok(())
}

/// Tells a disk's node that a replica of `volume` waits for room. The node measures the disk itself,
/// so callers repeat the request for as long as they wait.
pub(crate) async fn request_room(cluster: &Cluster, disk: DiskId, bytes: u64, volume: &VolumeName) {
    let Some(node) = cluster.catalogue().disk(disk).map(|it| it.node) else { return };
    let query = PeerQuery::SharedSpace(SpaceQuery::MakeRoom(disk, bytes, volume.clone()));
    if let Err(error) = cluster.query(node, query, REPORT_MAX).await {
        tracing::debug!(%disk, %error, "cannot ask for the space of the trash");
    }
}

/// The disk that the repair controller last asked to make room for each volume, and when.
#[derive(Default)]
pub(super) struct RoomForRebuilds(BTreeMap<VolumeId, (DiskId, Instant)>);

impl RoomForRebuilds {
    /// Asks each disk to make room for one of the `demands`.
    pub(super) async fn request(&mut self, cluster: &Cluster, demands: Vec<Demand>) {
        self.0.retain(|_, (_, at)| at.elapsed() < OTHER_DISK_AFTER);
        let mut asked = BTreeSet::new();
        for Demand { volume, disk, bytes } in demands {
            if self.0.get(&volume).is_some_and(|(earlier, _)| earlier.drive() != disk.drive()) {
                continue;
            }
            self.0.insert(volume, (disk, Instant::now()));
            if let Some(volume) = cluster.volume(volume).filter(|_| asked.insert(disk)) {
                request_room(cluster, disk, bytes, &volume.name).await;
            }
        }
    }
}
