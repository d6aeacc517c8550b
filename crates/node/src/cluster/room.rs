//! Asks the trash on any node's disk to give way (ADR 0105).

use super::{Cluster, REPORT_MAX};
use crate::peer::{PeerQuery, Room, SpaceQuery};
use holdfast_meta::{VolumeName, repair_controller::trash::may_free_nothing};
use holdfast_types::DiskId;

impl Cluster {
    /// Tells a disk's node that `volume` waits for room. The node measures the disk itself, so
    /// callers repeat the request for as long as they wait.
    pub(crate) async fn request_room(&self, disk: DiskId, room: Room, volume: &VolumeName) {
        let Some(node) = self.catalogue().part(disk).map(|it| it.drive.node) else { return };
        let query = PeerQuery::SharedSpace(SpaceQuery::MakeRoom(disk, room, volume.clone()));
        if let Err(error) = self.query(node, query, REPORT_MAX).await {
            tracing::debug!(%disk, %error, "cannot ask for the space of the trash");
        }
    }

    /// Those of `disks` on which a purge frees space, beginning with the oldest trash.
    pub(super) fn disks_with_trash(&self, mut disks: Vec<DiskId>) -> Vec<DiskId> {
        let catalogue = self.catalogue();
        let oldest = |disk: &DiskId| {
            catalogue.expendable_stripes().position(|it| {
                it.set.all().any(|copy| copy.disk.drive() == disk.drive())
                    && !may_free_nothing(&catalogue, it.volume.id)
            })
        };
        disks.retain(|disk| oldest(disk).is_some());
        disks.sort_by_cached_key(oldest);
        disks
    }
}
