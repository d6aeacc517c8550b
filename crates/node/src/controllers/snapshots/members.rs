//! Chooses the first replicas of a clone, among the disks that have its origin.

use super::{
    create::{CreateError, check_space},
    engine_node,
};
use crate::cluster::{Cluster, hung::hung_drives};
use futures_util::future::try_join_all;
use holdfast_meta::{
    Command, FillLimits, NewClone, PartRef, PlacementRules, Rejected, ReplicaMember, ReplicaSet,
    Snapshot, SnapshotRejection, StripeRef, Volume, VolumeName, VolumeSummary,
    placement::{self, PlacementRequest, Wishes},
    repair_controller::ObservedState,
};
use holdfast_replica::REPLICAS_PER_DISK_MAX;
use holdfast_types::{Generation, HistoryId, NodeId, ReplicaId, VolumeId};
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// How long to wait for lagging replicas once some replica has the snapshot.
const LAG_MAX: Duration = Duration::from_millis(500);
/// The wait for any replica to learn that the snapshot is committed, which may need a new engine.
const COMMIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The read-only clone that would be the view of `snapshot`.
pub(crate) async fn snapshot_view_of(
    cluster: &Cluster,
    snapshot: &Snapshot,
    source: &Volume,
    near: NodeId,
) -> Result<NewClone, CreateError> {
    let name =
        snapshot.full_name().ok_or(Rejected::from(SnapshotRejection::NoSnapshot(snapshot.id)))?;
    // A job would join the existing view, which the leader deletes if it stays unconfirmed.
    let catalogue = cluster.catalogue();
    if let Some(view) = catalogue.snapshot_view_of(snapshot.id) {
        catalogue.require_confirmed(view.id)?;
    }
    let wishes = Wishes { near: Some(near), ..Wishes::default() };
    let members = choose_members(
        cluster,
        snapshot,
        source,
        &source.settings.rules,
        (wishes, &BTreeSet::new()),
        source.settings.replicas,
    )
    .await?;
    // A snapshot view holds no data of its own, so a missing replica is not worth a rebuild.
    let (size_bytes, replicas) = (snapshot.size_bytes, members.len() as u8);
    let wanted = VolumeSummary { size_bytes, replicas, min_replicas: 1, ..fresh(name, source) };
    let volume = with_members(wanted, members);
    Ok(NewClone { snapshot: snapshot.id, volume, rules: source.settings.rules.clone() })
}

/// A new volume with the settings of `source`.
pub(crate) fn fresh(name: VolumeName, source: &Volume) -> VolumeSummary {
    VolumeSummary {
        id: VolumeId::random().with_stripes(source.id.stripe_count()).first_stripe(),
        name,
        history: HistoryId::random(),
        ..source.summary()
    }
}

pub(crate) fn with_members(volume: VolumeSummary, members: Vec<ReplicaMember>) -> VolumeSummary {
    let set = ReplicaSet { generation: Generation::new(1), members, learners: Vec::new() };
    VolumeSummary { set, ..volume }
}

/// Chooses up to `count` new replicas on disks that have the snapshot. It prefers disks from which
/// the replicas will not have to move, and avoids the `short_nodes`, which have no room for the clone.
pub(crate) async fn choose_members(
    cluster: &Cluster,
    snapshot: &Snapshot,
    source: &Volume,
    rules: &PlacementRules,
    (wishes, short_nodes): (Wishes<'_>, &BTreeSet<NodeId>),
    count: u8,
) -> Result<Vec<ReplicaMember>, CreateError> {
    check_space(cluster, std::slice::from_ref(source)).await?;
    let catalogue = cluster.catalogue();
    let found = catalogue.snapshot(snapshot.id).zip(catalogue.volume(snapshot.volume));
    let (now, volume) = found.ok_or(Rejected::from(SnapshotRejection::NoSnapshot(snapshot.id)))?;
    let asked: Vec<_> = volume.stripes().map(|stripe| holders(cluster, now, stripe)).collect();
    // The catalogue chooses the members of the further stripes.
    let mut holders = try_join_all(asked).await?.swap_remove(0);
    let catalogue = cluster.catalogue();
    holders.retain(|it| catalogue.disk_totals(it.disk).volumes < REPLICAS_PER_DISK_MAX);
    if holders.is_empty() {
        return Err(CreateError::TooManyReplicas(source.name.clone()));
    }
    if holders.iter().any(|it| !short_nodes.contains(&it.node)) {
        holders.retain(|it| !short_nodes.contains(&it.node));
    }
    holders.sort_by_key(|it| {
        let is_tagged = rules.tags.is_subset(&catalogue.disk_tags(it.disk));
        (
            !is_tagged,
            catalogue.is_leaving(it),
            catalogue.fullness(it.disk),
            Some(it.node) != wishes.near,
        )
    });
    if holders.len() > usize::from(count) {
        let nodes = holders.iter().map(|it| it.node).collect();
        let hung = hung_drives(cluster, nodes).await;
        // The further stripes follow the first to its nodes, where they may use other drives.
        let hangs = |holder: &ReplicaMember| {
            volume.voters().any(|it| it.node == holder.node && hung.contains(&it.disk.drive()))
        };
        let usable = |disk: PartRef<'_>| {
            placement::accepts(&catalogue, disk, false)
                && holders
                    .iter()
                    .any(|it| it.disk == disk.id && !hangs(it) && !catalogue.is_leaving(it))
        };
        let request =
            PlacementRequest { replicas: count, size_bytes: volume.replica_bytes(), rules };
        let unmeasured = (&ObservedState::default(), FillLimits::default());
        if let Ok(planned) =
            placement::place_volume(&catalogue, unmeasured, request, 1, wishes, &usable)
        {
            return Ok(planned.concat());
        }
        // Too few holders satisfy the hard rules, but the clone can start nowhere else.
        holders.sort_by_key(hangs);
    }
    let new =
        |it: ReplicaMember| ReplicaMember { replica: ReplicaId::random(), ready: false, ..it };
    Ok(holders.into_iter().take(count.into()).map(new).collect())
}

/// The source's voters that answer, and know that the snapshot is committed.
async fn holders(
    cluster: &Cluster,
    snapshot: &Snapshot,
    source: StripeRef<'_>,
) -> Result<Vec<ReplicaMember>, CreateError> {
    let busy = || Rejected::from(SnapshotRejection::Busy(source.volume.name.clone()));
    let lsn = snapshot
        .lsn_on(source.id)
        .filter(|_| !source.volume.snapshots_unchecked)
        .ok_or_else(busy)?;
    let (began, mut asked) = (Instant::now(), source.set.members.clone());
    let (mut holders, mut limit) = (Vec::new(), LAG_MAX);
    loop {
        let ask = |copy: ReplicaMember| {
            let (cluster, volume) = (cluster.clone(), source.id);
            async move { (copy, cluster.surviving_state(copy.node, volume, copy.replica).await) }
        };
        let answers = asked.drain(..).map(ask).collect::<JoinSet<_>>().join_all().await;
        let mut needs_engine = false;
        for (copy, state) in answers {
            match state {
                Ok(state) if state.holds(source.history, lsn) => holders.push(copy),
                Ok(state) if !state.damaged && !state.mixed => {
                    needs_engine |= state.last.lsn >= lsn;
                    asked.push(copy);
                }
                _ => {}
            }
        }
        // A replica of a detached volume may have the snapshot's record without knowing that it is
        // committed. Start a maintenance engine to propagate the commit LSN.
        let idle = cluster
            .volume(source.volume.id)
            .filter(|it| cluster.catalogue().engine_node(it).is_none());
        if let Some(idle) = idle.filter(|_| needs_engine && limit == LAG_MAX) {
            let node = Some(engine_node(cluster, &idle).await);
            let _ = cluster
                .propose(Command::MaintenanceAttach { volume: idle.id, epoch: idle.epoch, node })
                .await;
            limit = COMMIT_MAX;
        }
        if asked.is_empty()
            || began.elapsed() >= if holders.is_empty() { COMMIT_MAX } else { limit }
        {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    // The engine may have demoted a slow replica meanwhile, and the catalogue accepts only voters.
    let voters =
        cluster.catalogue().stripe(source.id).map(|it| it.set.members.clone()).unwrap_or_default();
    holders.retain(|holder| voters.iter().any(|voter| voter.replica == holder.replica));
    if holders.is_empty() {
        return Err(CreateError::NoHolder(source.volume.name.clone()));
    }
    if cluster.check_listed_snapshots(source, &holders[0]).await == Some(true) {
        return Err(busy().into());
    }
    Ok(holders)
}
