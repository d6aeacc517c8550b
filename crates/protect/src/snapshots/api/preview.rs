//! Asks the disks what deleting a set of snapshots would free (ADR 0073).

use super::{find, status};
use futures_util::future::join_all;
use holdfast_api::types::{DeletionPreview, ErrorBody, ErrorCode, FreedOnDisk, SnapshotRange};
use holdfast_cluster::{
    Cluster,
    hung::unless_hung,
    name_of,
    peer::{PeerQuery, PeerResponse, SpaceQuery, SpaceResponse},
    runner::Retry,
};
use holdfast_meta::{Catalogue, ReplicaMember, Snapshot, SnapshotStage, StripeRef, Volume};
use holdfast_replica::Deletion;
use holdfast_types::{DiskId, NodeId, StripeId, StripePlace, VolumeId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotRequest};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// The most snapshots in a preview. That covers any one volume, and fits a peer query.
const SNAPSHOTS_MAX: usize = 1024;
/// The wait for a disk, which reads about 3 GB of map pages for each TiB that it would free.
const MEASURE_MAX: Duration = Duration::from_secs(300);
/// The pause between checks that the disk's node is still there.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(500);

pub async fn preview(cluster: &Cluster, names: &str) -> Result<DeletionPreview, ErrorBody> {
    let catalogue = cluster.latest_catalogue().await;
    let selected = select(&catalogue, names)?;
    let mut found = DeletionPreview::default();
    let mut families: BTreeMap<StripeId, Vec<&Snapshot>> = BTreeMap::new();
    for snapshot in &selected {
        found.snapshots.push(status::full_name(snapshot));
        found.clones.extend(catalogue.clones_of(snapshot.id).map(|it| it.name.to_string()));
        found.blocked.extend(catalogue.check_deletable(snapshot).err().map(|it| it.to_string()));
        for stripe in root_ancestor(&catalogue, snapshot.volume).stripes() {
            families.entry(stripe).or_default().push(snapshot);
        }
    }
    let mut drives = BTreeMap::new();
    for (stripe, snapshots) in &families {
        let answers = measure(cluster, &catalogue, snapshots, stripe.place()).await;
        found.freed_bytes += most_freed(&answers, snapshots[0])?;
        for (disk, bytes) in answers {
            let sum = drives.entry(disk.drive()).or_insert(Some(0));
            *sum = sum.zip(bytes).map(|(sum, bytes)| sum + bytes);
        }
    }
    found.total_freed_bytes = drives.values().flatten().sum();
    found.disks.extend(drives.into_iter().filter_map(|(id, freed_bytes)| {
        let drive = catalogue.drive(id)?;
        let (node, path) = (name_of(cluster, drive.node), drive.path.clone());
        Some(FreedOnDisk { node, disk: id.to_string(), path, freed_bytes })
    }));
    found.disks.sort_by(|a, b| (&a.node, &a.path).cmp(&(&b.node, &b.path)));
    found.clones.sort();
    Ok(found)
}

/// The most that any disk would free. This fails if no disk has answered.
fn most_freed(answers: &[(DiskId, Option<u64>)], snapshot: &Snapshot) -> Result<u64, ErrorBody> {
    answers.iter().filter_map(|it| it.1).max().ok_or_else(|| {
        let message = format!("no replica of {} could measure its snapshots", snapshot.volume_name);
        let remedy = "a node with a replica must be online and run release 0.6 or later; see `holdfast status`";
        ErrorBody::new(ErrorCode::Unavailable, message, remedy)
    })
}

/// Returns the exclusive and the written bytes of a snapshot, from the first replica that answers.
pub(super) async fn usage(
    cluster: &Cluster,
    catalogue: &Catalogue,
    snapshot: &Snapshot,
    volume: &Volume,
) -> (Option<u64>, Option<u64>) {
    let (mut exclusive, mut written) = (Some(0), Some(0));
    for stripe in volume.stripes() {
        let found = usage_of_stripe(cluster, catalogue, snapshot, stripe).await;
        (exclusive, written) =
            ([exclusive, found.0].into_iter().sum(), [written, found.1].into_iter().sum());
    }
    (exclusive, written)
}

async fn usage_of_stripe(
    cluster: &Cluster,
    catalogue: &Catalogue,
    snapshot: &Snapshot,
    stripe: StripeRef<'_>,
) -> (Option<u64>, Option<u64>) {
    let place = stripe.id.place();
    let (id, mut members) = (snapshot.id.on(place), stripe.set.members.clone());
    members.sort_by_key(|it| it.node != cluster.me.id);
    for ReplicaMember { node, disk, .. } in members {
        let query = SpaceQuery::Freed(disk, deletion(catalogue, &[snapshot], place, disk));
        if let freed @ Some(_) = ask(cluster, node, disk, query).await {
            return (freed, ask(cluster, node, disk, SpaceQuery::Written(disk, id)).await);
        }
    }
    // Release 0.5 understands only this request.
    match cluster.snapshot_request_any(stripe, &SnapshotRequest::Usage { snapshot: id }).await {
        Ok(SnapshotReply::Usage(bytes)) => (Some(bytes), None),
        _ => (None, None),
    }
}

/// Resolves names, ids and ranges, and drops repetitions.
fn select(catalogue: &Catalogue, names: &str) -> Result<Vec<Snapshot>, ErrorBody> {
    let mut all = Vec::new();
    for name in holdfast_values::list::words(names) {
        match SnapshotRange::parse(name) {
            None => all.push(name.to_owned()),
            Some(range) => {
                let prefix = format!("{}@", range.volume);
                let listed = catalogue.snapshots_after(&prefix, "");
                let listed = listed.map(|it| status::snapshot(catalogue, it)).collect();
                all.extend(range.select(listed)?.into_iter().map(|it| it.id));
            }
        }
        if all.len() > SNAPSHOTS_MAX {
            let message = format!("a preview covers at most {SNAPSHOTS_MAX} snapshots");
            return Err(ErrorBody::new(
                ErrorCode::Invalid,
                message,
                "see `holdfast snapshot list`",
            ));
        }
    }
    let found = all.iter().map(|name| Ok(find(catalogue, name)?.0));
    let (mut found, mut seen) = (found.collect::<Result<Vec<_>, ErrorBody>>()?, BTreeSet::new());
    found.retain(|it| seen.insert(it.id));
    Ok(found)
}

/// The oldest known ancestor of a clone. Volumes with the same ancestor can share data, so their
/// snapshots are measured together.
fn root_ancestor(catalogue: &Catalogue, volume: VolumeId) -> VolumeId {
    let origin = |id: &VolumeId| Some(catalogue.volume(*id)?.origin.as_ref()?.volume);
    std::iter::successors(Some(volume), origin).take(SNAPSHOTS_MAX).last().unwrap_or(volume)
}

/// Asks each disk with a replica of the snapshots or of their clones.
async fn measure(
    cluster: &Cluster,
    catalogue: &Catalogue,
    snapshots: &[&Snapshot],
    place: StripePlace,
) -> Vec<(DiskId, Option<u64>)> {
    let mut disks = BTreeSet::new();
    for snapshot in snapshots {
        for volume in catalogue.clones_of(snapshot.id).chain(catalogue.volume(snapshot.volume)) {
            disks.extend(copies_at(volume, place).map(|copy| (copy.node, copy.disk)));
        }
    }
    let asked = disks.into_iter().map(|(node, disk)| async move {
        let query = SpaceQuery::Freed(disk, deletion(catalogue, snapshots, place, disk));
        (disk, ask(cluster, node, disk, query).await)
    });
    join_all(asked).await
}

/// Describes everything that the deletion of `snapshots` causes on a disk.
fn deletion(
    catalogue: &Catalogue,
    snapshots: &[&Snapshot],
    place: StripePlace,
    disk: DiskId,
) -> Deletion {
    let ids: BTreeSet<_> = snapshots.iter().map(|it| it.id).collect();
    let volumes: BTreeSet<_> = snapshots.iter().map(|it| it.volume).collect();
    let stripe_of = |volume: &Volume| volume.id.first_stripe().on(place);
    let mut deletion = Deletion::default();
    for volume in volumes.into_iter().filter_map(|id| catalogue.volume(id)) {
        let all = || catalogue.snapshots_of(volume.id);
        // A deleted volume is reverted to its newest snapshot, and removed with its last one.
        deletion.heads.extend(volume.keeps_only_snapshots().then_some(stripe_of(volume)));
        let stays = copies_at(volume, place).any(|copy| copy.disk == disk)
            && (!volume.keeps_only_snapshots()
                || all().any(|it| it.is_listed() && !ids.contains(&it.id)));
        for &Snapshot { id, stage, .. } in all() {
            if ids.contains(&id) {
                deletion.snapshots.push((stripe_of(volume), id.on(place)));
                deletion.heads.extend(catalogue.snapshot_view_of(id).map(stripe_of));
                let is_released = !stays && catalogue.has_several_clones(id);
                deletion.origins.extend(is_released.then_some(id.on(place)));
            } else if stage == SnapshotStage::Deleting {
                deletion.earlier.push(id.on(place));
            }
        }
    }
    deletion
}

async fn ask(cluster: &Cluster, node: NodeId, disk: DiskId, query: SpaceQuery) -> Option<u64> {
    let asked = Box::pin(cluster.query(node, PeerQuery::SharedSpace(query), MEASURE_MAX));
    let answer = timeout(MEASURE_MAX, unless_hung(cluster, node, disk, asked));
    let unreachable = async {
        let mut retry = Retry::every(LIVENESS_INTERVAL).pausing_first();
        while retry.next().await && cluster.summary(node).await.is_ok() {}
    };
    tokio::select! {
        answer = answer => match answer {
            Ok(Ok(PeerResponse::SharedSpace(SpaceResponse::Bytes(bytes)))) => bytes,
            _ => None,
        },
        () = unreachable => None,
    }
}

fn copies_at(volume: &Volume, place: StripePlace) -> impl Iterator<Item = &ReplicaMember> {
    volume.stripes.iter().filter(move |it| it.id.place() == place).flat_map(|it| it.set.all())
}
