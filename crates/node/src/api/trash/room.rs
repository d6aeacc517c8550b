//! Lets the trash give way to a new volume.

use crate::{context::NodeContext, controllers::repair::RepairController, peer::Room};
use holdfast_meta::{
    Catalogue, Fullness, MEMBERS_MAX, PartRef, VolumeName,
    placement::{self, PlacementRequest},
    repair_controller::trash::{Estimate, emptied},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a creation waits for space. With its other steps, it stays within a client's timeout.
const WAIT_MAX: Duration = Duration::from_secs(40);
/// How long an idle disk takes to apply its log, after which its volumes are measured exactly.
const MEASURE_MAX: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits while the trash makes room for more of a volume's replicas, if at least `fewest` then fit.
/// Returns the catalogue in which to place them.
pub(in crate::api) async fn for_volume(
    context: &NodeContext,
    name: &VolumeName,
    request: PlacementRequest<'_>,
    fewest: u8,
) -> Arc<Catalogue> {
    let (cluster, began) = (&context.cluster, Instant::now());
    // The replica count that the trash is making room for, and on which disks. A disk that is still
    // freeing space looks hopeless, so the choice changes only for more replicas.
    let (mut awaited, mut chosen) = (0, Vec::new());
    loop {
        let catalogue = cluster.catalogue();
        let is_open = |disk: PartRef<'_>| placement::accepts(&catalogue, disk, false);
        if awaited == 0 && catalogue.trash().next().is_none()
            || usize::from(request.replicas) > MEMBERS_MAX
            || catalogue.parts().all(|it| it.fullness == Fullness::Normal)
            || placement::check(&catalogue, request, &is_open).is_ok()
            || began.elapsed() > WAIT_MAX
        {
            return catalogue;
        }
        let observed = RepairController::observe_cluster(cluster, context.rules, &catalogue).await;
        let most = |usable: &dyn Fn(PartRef<'_>) -> bool| {
            let works = |disk: PartRef<'_>| observed.disks.contains_key(&disk.id) && usable(disk);
            let fits = |&replicas: &u8| {
                placement::check(&catalogue, PlacementRequest { replicas, ..request }, &works)
                    .is_ok()
            };
            (fewest..=request.replicas).rfind(fits).unwrap_or(0)
        };
        let opened = |estimate| -> Vec<_> {
            let after = emptied(&catalogue, &observed, context.rules, estimate).0;
            let opens = |disk: &PartRef<'_>| {
                !is_open(*disk)
                    && after.part(disk.id).is_some_and(|it| placement::accepts(&after, it, false))
            };
            catalogue.parts().filter(opens).map(|disk| disk.id).collect()
        };
        let most_with = |disks: &[_]| most(&|disk| is_open(disk) || disks.contains(&disk.id));
        let mut needed = opened(Estimate::Measured);
        let (now, possible) = (most_with(&[]), most_with(&needed));
        let is_unmeasured =
            began.elapsed() < MEASURE_MAX && most_with(&opened(Estimate::UpperBound)) > now;
        if now >= possible.max(awaited) && !is_unmeasured {
            return catalogue;
        }
        // Spare every disk that the volume can do without, beginning with the newest trash.
        needed.sort_by_cached_key(|disk| {
            catalogue
                .expendable_stripes()
                .position(|it| it.set.all().any(|it| it.disk.drive() == disk.drive()))
        });
        for at in (0..needed.len()).rev() {
            let disk = needed.remove(at);
            if most_with(&needed) < possible {
                needed.insert(at, disk);
            }
        }
        if possible > awaited {
            (awaited, chosen) = (possible, needed);
        }
        for &disk in &chosen {
            cluster.request_room(disk, Room::Replica(0), name).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
