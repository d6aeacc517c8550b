//! Purges the volumes in the trash when their term ends or their space is needed (ADR 0105).

pub mod api;
mod drive;
pub mod expiry;
pub mod forecast;
mod gate;
mod hearing;
mod plan;
pub mod room;
pub mod space;

pub(crate) use gate::unrestored_on;

use holdfast_cluster::{Cluster, peer::Room};
use holdfast_meta::{
    Catalogue, Command, ProposeError, TrashChange, Volume, repair_controller::trash::Demand,
};
use holdfast_types::{DiskId, StripeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How long a rebuild waits for the disk that it has asked before it turns to another. A disk that is
/// still freeing space looks hopeless to the planner.
const OTHER_DISK_AFTER: Duration = Duration::from_secs(60);

/// The evidence on which a volume is purged.
pub(crate) struct Grounds<'a>(Evidence<'a>);

enum Evidence<'a> {
    Request,
    Expiry,
    CatalogueLimit,
    Space(&'a gate::Demand),
}

impl<'a> Grounds<'a> {
    /// An operator has asked for the purge. No other grounds can be named outside this module.
    pub(crate) const REQUEST: Self = Self(Evidence::Request);

    fn space(permit: &gate::Permit<'a>) -> Self {
        Self(Evidence::Space(permit.demand()))
    }
}

/// Says who needs the space, and on which drive.
fn cause(cluster: &Cluster, demand: &gate::Demand) -> String {
    let (catalogue, drive) = (cluster.catalogue(), demand.drive());
    let path = catalogue.drive(drive).map_or_else(|| drive.to_string(), |it| it.path.clone());
    format!("{demand} on {path} of {}", cluster.me.name)
}

/// Deletes a volume for good, unless its stay in the trash has changed since `volume` was read.
pub(crate) async fn purge(
    cluster: &Cluster,
    volume: &Volume,
    grounds: Grounds<'_>,
) -> Result<(), ProposeError> {
    let cause = match grounds.0 {
        Evidence::Request => "on request".to_owned(),
        Evidence::Expiry => "because it has expired".to_owned(),
        Evidence::CatalogueLimit => "early, because the catalogue is nearly full".to_owned(),
        Evidence::Space(demand) => format!("early, because {}", cause(cluster, demand)),
    };
    let catalogue = cluster.catalogue();
    let of_classes = catalogue.snapshots_of(volume.id).filter(|it| it.is_of_class());
    let snapshots = of_classes.map(|it| it.id).collect();
    let purge = TrashChange::Purge { volume: volume.id, version: volume.trash_version, snapshots };
    cluster.propose(Command::Trash(purge)).await?;
    record_purge(cluster, volume, &cause);
    Ok(())
}

/// Logs the purge of `volume`, and records its event. `cause` ends the sentence.
pub fn record_purge(cluster: &Cluster, volume: &Volume, cause: &str) {
    let Volume { id, name, .. } = volume;
    tracing::info!(volume = %id, %name, "purged from the trash {cause}");
    cluster.events.record(format!("volume {name}: purged from the trash {cause}; its id was {id}"));
}

/// The disk that the repair controller last asked to make room for each volume, and when.
#[derive(Default)]
pub(crate) struct RoomForRebuilds(BTreeMap<StripeId, (DiskId, Instant)>);

impl RoomForRebuilds {
    /// Asks each disk to make room for one of the `demands`.
    pub(crate) async fn request(&mut self, cluster: &Cluster, demands: Vec<Demand>) {
        for Demand { stripe, disk, bytes } in self.choose(&cluster.catalogue(), demands) {
            if let Some(volume) = cluster.volume(stripe.volume()) {
                // Zero bytes stand for a volume that does not exist yet.
                cluster.request_room(disk, Room::Replica(bytes.max(1)), &volume.name).await;
            }
        }
    }

    fn choose(&mut self, catalogue: &Catalogue, mut demands: Vec<Demand>) -> Vec<Demand> {
        self.0.retain(|_, (_, at)| at.elapsed() < OTHER_DISK_AFTER);
        let mut asked = BTreeSet::new();
        demands.retain(|&Demand { stripe, disk, .. }| {
            if self.0.get(&stripe).is_some_and(|(earlier, _)| earlier.drive() != disk.drive()) {
                return false;
            }
            self.0.insert(stripe, (disk, Instant::now()));
            catalogue.volume(stripe.volume()).is_some() && asked.insert(disk)
        });
        demands
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_catalogue_and_the_api_agree_on_the_schedules_of_classes() {
        assert_eq!(
            holdfast_meta::Snapshot::CLASS_SCHEDULE_PREFIX,
            holdfast_api::types::CLASS_SCHEDULE_PREFIX
        );
    }
}
