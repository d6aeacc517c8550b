//! Chooses the first replicas of a clone, among the disks that have its origin.

use super::{failed, rejected};
use crate::{
    context::NodeContext,
    controllers::snapshots::{create::check_room, engine_node},
};
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_meta::{Command, PlacementRules, ReplicaMember, Snapshot, SnapshotRejection, Volume};
use holdfast_replica::REPLICAS_PER_DISK_MAX;
use holdfast_types::{NodeId, ReplicaId};
use std::time::Duration;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// How long replicas that have the snapshot wait for those that lag.
const LAG_MAX: Duration = Duration::from_millis(500);
/// The wait for any replica to learn that the snapshot is committed, which may need a new engine.
const COMMIT_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Up to `count` new replicas on disks that have the snapshot. Those that can stay come first.
pub(super) async fn choose_members(
    member: &NodeContext,
    snapshot: &Snapshot,
    source: &Volume,
    rules: &PlacementRules,
    near: Option<NodeId>,
    count: u8,
) -> Result<Vec<ReplicaMember>, ErrorBody> {
    check_room(member.cluster.clone(), source.clone())
        .await
        .map_err(|error| failed(member, error))?;
    let mut holders = holders(member, snapshot, source).await?;
    let catalogue = member.catalogue();
    holders.retain(|it| catalogue.disk_totals(it.disk).volumes < REPLICAS_PER_DISK_MAX);
    if holders.is_empty() {
        let message = format!(
            "the disks of volume {} have reached the limit of {REPLICAS_PER_DISK_MAX} replicas",
            source.name
        );
        return Err(ErrorBody::new(ErrorCode::Conflict, message, "delete other volumes")
            .because(Reason::NoPlace));
    }
    holders.sort_by_key(|it| {
        let is_tagged = rules.tags.is_subset(&catalogue.disk_tags(it.disk));
        (!is_tagged, catalogue.is_leaving(it), catalogue.fullness(it.disk), Some(it.node) != near)
    });
    let new =
        |it: ReplicaMember| ReplicaMember { replica: ReplicaId::random(), ready: false, ..it };
    Ok(holders.into_iter().take(count.into()).map(new).collect())
}

/// The source's voters that answer, and know that the snapshot is committed.
async fn holders(
    member: &NodeContext,
    snapshot: &Snapshot,
    source: &Volume,
) -> Result<Vec<ReplicaMember>, ErrorBody> {
    let busy = || rejected(member, SnapshotRejection::Busy(source.name.clone()));
    let lsn = snapshot.lsn().filter(|_| !source.snapshots_unchecked).ok_or_else(busy)?;
    let (began, mut asked) = (Instant::now(), source.set.members.clone());
    let (mut holders, mut limit) = (Vec::new(), LAG_MAX);
    loop {
        let ask = |copy: ReplicaMember| {
            let (member, volume) = (member.clone(), source.id);
            async move { (copy, member.surviving_state(copy.node, volume, copy.replica).await) }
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
        // A replica of a detached volume may have the record without knowing that it is committed.
        let idle =
            member.volume(source.id).filter(|it| member.catalogue().engine_node(it).is_none());
        if let Some(idle) = idle.filter(|_| needs_engine && limit == LAG_MAX) {
            let node = Some(engine_node(member, &idle).await);
            let _ = member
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
    if holders.is_empty() {
        let message = format!("no available replica of volume {} has the snapshot", source.name);
        return Err(ErrorBody::new(ErrorCode::Unavailable, message, "see `holdfast volume show`"));
    }
    Ok(holders)
}
