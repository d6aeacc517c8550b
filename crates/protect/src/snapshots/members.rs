//! Chooses the first replicas of a clone, among the disks that have its origin.

mod plan;

use super::{
    create::{CreateError, check_space},
    engine_node,
};
use futures_util::future::try_join_all;
use holdfast_cluster::{Cluster, Scope, peer::Topic, runner::Retry};
use holdfast_meta::{
    Command, NewClone, PlacementRules, Rejected, ReplicaMember, ReplicaSet, Snapshot,
    SnapshotRejection, StripeRef, Volume, VolumeName, VolumeSummary, placement::Wishes,
};
use holdfast_types::{Generation, HistoryId, NodeId, VolumeId};
use std::{collections::BTreeSet, time::Duration};
use tokio::{task::JoinSet, time::Instant};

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
    let (rules, wishes) = (&source.settings.rules, (wishes, &BTreeSet::new()));
    let count = source.settings.replicas;
    let members = choose_members(cluster, snapshot, source, rules, wishes, count).await?;
    // A snapshot view holds no data of its own, so a missing replica is not worth a rebuild.
    let (size_bytes, replicas) = (snapshot.size_bytes, members.len() as u8);
    let wanted = VolumeSummary { size_bytes, replicas, min_replicas: 1, ..fresh(name, source) };
    let volume = with_members(wanted, members);
    Ok(NewClone { snapshot: snapshot.id, volume, rules: rules.clone() })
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
    let holders = try_join_all(asked).await?.swap_remove(0);
    let nodes = Vec::from_iter(holders.iter().map(|it| it.node));
    // The vitals can be slow, and matter only if there is a choice.
    let vitals = (holders.len() > usize::from(count)).then_some(Topic::Vitals);
    let topics = Vec::from_iter(vitals.into_iter().chain([Topic::Faults, Topic::PathFaults]));
    let states = cluster.states(&Scope::disks(nodes.clone()), &topics).await;
    let mut unfit = states.broken_paths().culprits();
    unfit.extend(nodes.into_iter().filter(|it| states.unfit(*it).is_some()));
    let (catalogue, hung) = (cluster.catalogue(), states.hung_drives());
    let holders = plan::rank(&catalogue, source, holders, rules, (wishes, [short_nodes, &unfit]))?;
    Ok(plan::place(&catalogue, volume, (holders, &hung), rules, wishes, count))
}

/// The source's voters that answer, and know that the snapshot is committed.
async fn holders(
    cluster: &Cluster,
    snapshot: &Snapshot,
    source: StripeRef<'_>,
) -> Result<Vec<ReplicaMember>, CreateError> {
    let busy = || Rejected::from(SnapshotRejection::Busy(source.volume.name.clone()));
    let lsn = snapshot.lsn_on(source.id).filter(|_| !source.volume.snapshots_unchecked);
    let lsn = lsn.ok_or_else(busy)?;
    let (began, mut search) = (Instant::now(), plan::Search::new(source, lsn));
    let mut poll = Retry::every(POLL_INTERVAL);
    while poll.next().await {
        let ask = |copy: ReplicaMember| {
            let (cluster, stripe) = (cluster.clone(), source.id);
            async move { (copy, cluster.surviving_state(copy.node, stripe, copy.replica).await) }
        };
        let answers = search.take_unsure().map(ask).collect::<JoinSet<_>>().join_all().await;
        let states = answers.into_iter().filter_map(|(copy, state)| Some((copy, state.ok()?)));
        if let Some(idle) = search.record(&cluster.catalogue(), states) {
            let node = Some(engine_node(cluster, &idle).await);
            let attach = Command::MaintenanceAttach { volume: idle.id, epoch: idle.epoch, node };
            let _ = cluster.propose(attach).await;
        }
        if search.is_over(began.elapsed()) {
            break;
        }
    }
    let holders = search.holders(&cluster.catalogue());
    if holders.is_empty() {
        return Err(CreateError::NoHolder(source.volume.name.clone()));
    }
    if cluster.check_listed_snapshots(source, &holders[0]).await == Some(true) {
        return Err(busy().into());
    }
    Ok(holders)
}
