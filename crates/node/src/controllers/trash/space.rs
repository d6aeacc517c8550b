//! Watches the local drives that hold a part of the trash, and purges what [`DriveTrash`] chooses.
//! Only a drive's own node decides, because only it knows when a deletion has freed its space.

use super::{
    drive::{DriveTrash, Measurement, Need},
    purge,
};
use crate::{
    cluster::{Cluster, RoomRequests},
    peer::Room,
    storage::space,
};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::{BackupChange, BackupKind, Catalogue, Command, FillLimits, Volume};
use holdfast_types::{DriveId, VolumeId};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// How often drives with trash are measured, which is about how long a write waits for a decision.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A request for room lapses after this long. The repair controller repeats its own sooner.
const REQUEST_MAX: Duration = Duration::from_secs(3);

/// Runs until it is dropped, or the shards have stopped.
pub(crate) async fn run(cluster: Cluster, limits: FillLimits) {
    let mut catalogues = cluster.meta.catalogue();
    let mut watcher = Watcher { cluster, limits, drives: BTreeMap::new() };
    loop {
        let catalogue = catalogues.borrow_and_update().clone();
        watcher.follow(&catalogue);
        if watcher.drives.is_empty() {
            drop(catalogue);
            if catalogues.changed().await.is_err() {
                return;
            }
        } else if watcher.check(&catalogue).await.is_ok() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        } else {
            return;
        }
    }
}

struct Watcher {
    cluster: Cluster,
    limits: FillLimits,
    drives: BTreeMap<DriveId, DriveTrash>,
}

impl Watcher {
    fn follow(&mut self, catalogue: &Catalogue) {
        let mut found: BTreeMap<_, Vec<VolumeId>> =
            self.drives.keys().map(|it| (*it, Vec::new())).collect();
        for stripe in catalogue.expendable_stripes() {
            for copy in stripe.set.all().filter(|it| it.node == self.cluster.me.id) {
                found.entry(copy.disk.drive()).or_default().push(stripe.id.volume());
            }
        }
        for (drive, mut volumes) in found {
            volumes.dedup();
            self.drives.entry(drive).or_default().set_volumes(volumes, Instant::now());
        }
        self.drives.retain(|drive, _| catalogue.drive(*drive).is_some());
    }

    async fn check(&mut self, catalogue: &Catalogue) -> Result<(), ShardGone> {
        let (cluster, shard) = (&self.cluster, &self.cluster.shard);
        // Read the activity first, so that the space is never older than the end of a deletion.
        let activity = shard.read_disks(|it| (it.shortages(), it.is_freeing())).await?;
        let requests = open_requests(cluster).await;
        let asked = Instant::now();
        let spaces = space::of_drives(shard).await?;
        let is_timely = asked.elapsed() < space::FILE_SYSTEM_MAX;
        for space in spaces {
            let drive = space.disk;
            let Some(trash) = self.drives.get_mut(&drive) else { continue };
            let parts: Vec<_> = activity.iter().filter(|(part, _)| part.drive() == drive).collect();
            let measured = Measurement {
                space,
                is_timely,
                limits: catalogue.fill_limits(drive).unwrap_or(self.limits),
                shortages: parts.iter().map(|(_, (shortages, _))| shortages).sum(),
                is_freeing: parts.iter().any(|(_, (_, is_freeing))| *is_freeing),
            };
            let need = trash.need(catalogue, &measured, &requests, Instant::now());
            for (part, _) in parts {
                let (deleted, is_awaited) = (trash.deleted(), trash.is_settling());
                shard.change_disk(*part, move |it| it.set_trash(deleted, is_awaited)).await?;
            }
            if let Some(need) = need {
                give_way(cluster, catalogue, drive, trash, need).await?;
            }
        }
        self.drives.retain(|_, trash| !trash.is_empty());
        Ok(())
    }
}

/// The requests for room, except those that have lapsed and the snapshots that fit by now.
async fn open_requests(cluster: &Cluster) -> RoomRequests {
    let requests = cluster.room_requests.lock().clone();
    let mut open = RoomRequests::new();
    for (disk, (room, name, at)) in requests {
        let is_open = match room {
            _ if at.elapsed() >= REQUEST_MAX => false,
            Room::Replica(_) | Room::Reservation(_) => true,
            Room::Snapshot(volume) => {
                matches!(cluster.shard.has_space_for_snapshot(disk, volume).await, Ok(false))
            }
        };
        if is_open {
            open.insert(disk, (room, name, at));
        }
    }
    open
}

async fn give_way(
    cluster: &Cluster,
    catalogue: &Catalogue,
    drive: DriveId,
    trash: &DriveTrash,
    need: Need,
) -> Result<(), ShardGone> {
    let spaces = space::by_drive(space::of_disks(&cluster.shard, None).await?);
    let Some((space, disk)) = spaces.iter().find(|it| it.disk == drive).zip(catalogue.drive(drive))
    else {
        return Ok(());
    };
    let cause = format!("early, because {} on {} of {}", need.cause, disk.path, cluster.me.name);
    for id in trash.choose(catalogue, space, &need, Instant::now()) {
        let Some(volume) = catalogue.volume(id) else { continue };
        // A rejection shows that the choice is outdated. The next check makes a new one.
        if let Err(error) = purge(cluster, volume, &cause).await {
            tracing::debug!(volume = %id, %error, "cannot purge a volume from the trash");
            break;
        }
        cancel_backups(cluster, catalogue, volume).await;
    }
    Ok(())
}

/// Cancels the automatic backups of a purged volume, whose snapshots would keep its space. A backup
/// that a user has requested stays, as a user's snapshot does.
async fn cancel_backups(cluster: &Cluster, catalogue: &Catalogue, volume: &Volume) {
    for target in volume.backups.targets.keys() {
        for (view, job) in catalogue.backup_jobs(volume.id, target) {
            if job.kind == BackupKind::Manual {
                continue;
            }
            // Garbage collection closes the abandoned upload.
            let end = BackupChange::End { view: view.id, job: job.id, is_complete: false };
            if let Err(error) = cluster.propose(Command::Backup(end)).await {
                tracing::warn!(volume = %volume.id, %error, "cannot cancel a purged volume's backup");
                return;
            }
            cluster.events.record(format!(
                "backup {}@{}: cancelled in {target}, because its space is needed",
                volume.name, job.name
            ));
        }
    }
}
