//! Manages tags and disk fill limits, and plans rebalances and drains.

use crate::repair::{observe_cluster, sharing::cost_warning};
use holdfast_api::types::{
    ApiResult, ChangeTags, MovePlan, PlannedMove, RebalanceCluster, SetDiskLimits, StuckReplica,
};
use holdfast_cluster::{Cluster, api::errors, name_of};
use holdfast_meta::{
    Catalogue, Command, FillLimits, TagOwner, Tags, Volume,
    repair_controller::{MoveReason, ProposedMove, preview},
};
use holdfast_types::{DriveId, NodeId, VolumeId};
use std::collections::BTreeSet;

/// Parses the tags of a request.
fn tags(words: &[String]) -> ApiResult<Tags> {
    words.iter().map(|word| errors::parse(word)).collect()
}

fn tag_change(owner: TagOwner, change: &ChangeTags) -> ApiResult<Command> {
    Ok(Command::ChangeTags { owner, add: tags(&change.add)?, remove: tags(&change.remove)? })
}

/// Tags a node, by name or id.
pub async fn tag_node(cluster: &Cluster, node: &str, change: &ChangeTags) -> ApiResult<NodeId> {
    errors::catch_up(cluster).await?;
    let node = errors::node(cluster, Some(node))?;
    errors::propose(cluster, tag_change(TagOwner::Node(node), change)?).await?;
    Ok(node)
}

pub async fn tag_disk(cluster: &Cluster, disk: &str, change: &ChangeTags) -> ApiResult<DriveId> {
    errors::catch_up(cluster).await?;
    let drive = errors::disk(cluster, disk)?.id;
    errors::propose(cluster, tag_change(TagOwner::Disk(drive), change)?).await?;
    Ok(drive)
}

/// Sets a disk's fill limits, or restores the defaults if the request has none.
pub async fn set_limits(cluster: &Cluster, disk: &str, set: SetDiskLimits) -> ApiResult<DriveId> {
    let drive = errors::disk(cluster, disk)?.id;
    let held = cluster.catalogue().fill_limits(drive).unwrap_or(cluster.rules.fill_limits);
    let SetDiskLimits { nearly_full, full } = set;
    let limits = (nearly_full.is_some() || full.is_some()).then(|| FillLimits {
        nearly_full: nearly_full.unwrap_or(held.nearly_full),
        full: full.unwrap_or(held.full),
    });
    errors::propose(cluster, Command::SetFillLimits { drive, limits }).await?;
    Ok(drive)
}

/// Starts or previews a rebalance, and returns the planned moves.
pub async fn rebalance(cluster: &Cluster, wanted: RebalanceCluster) -> ApiResult<MovePlan> {
    errors::catch_up(cluster).await?;
    let volume = wanted.volume.map(|name| errors::volume(cluster, &name)).transpose()?;
    let volume = volume.map(|volume| volume.id);
    let catalogue = cluster.catalogue();
    let observed = observe_cluster(cluster, &catalogue).await;
    let moves = preview::rebalance(&catalogue, &observed, cluster.rules, volume);
    if !wanted.preview && !moves.is_empty() {
        errors::propose(cluster, Command::Rebalance { volume, wanted: true }).await?;
    }
    Ok(to_api(cluster, &catalogue, &moves))
}

/// What draining a node would move.
pub async fn preview_drain(cluster: &Cluster, node: &str) -> ApiResult<MovePlan> {
    Ok(drain_plan(cluster, TagOwner::Node(errors::node(cluster, Some(node))?)).await)
}

/// What draining a disk would move.
pub async fn preview_disk_drain(cluster: &Cluster, disk: &str) -> ApiResult<MovePlan> {
    Ok(drain_plan(cluster, TagOwner::Disk(errors::disk(cluster, disk)?.id)).await)
}

/// Starts or cancels the drain of a disk.
pub async fn drain_disk(cluster: &Cluster, disk: &str, draining: bool) -> ApiResult<DriveId> {
    errors::catch_up(cluster).await?;
    let drive = errors::disk(cluster, disk)?.id;
    if cluster.catalogue().drive(drive).is_some_and(|it| it.draining) != draining {
        errors::propose(cluster, Command::DrainDisk { drive, draining }).await?;
    }
    Ok(drive)
}

async fn drain_plan(cluster: &Cluster, target: TagOwner) -> MovePlan {
    let catalogue = cluster.catalogue();
    let observed = observe_cluster(cluster, &catalogue).await;
    let drain = preview::drain(&catalogue, &observed, cluster.rules, target);
    let stuck = stuck_replicas(&catalogue, drain.stuck);
    MovePlan { stuck, ..to_api(cluster, &catalogue, &drain.moves) }
}

fn stuck_replicas(catalogue: &Catalogue, stuck: Vec<(VolumeId, String)>) -> Vec<StuckReplica> {
    let stuck = stuck.into_iter().map(|(id, reason)| {
        let known = catalogue.volume(id);
        let has_namesake =
            |it: &Volume| catalogue.volumes().any(|other| other.id != id && other.name == it.name);
        let named = known.filter(|it| !it.is_retained() || !(it.is_in_trash() || has_namesake(it)));
        StuckReplica {
            volume: named.map_or_else(|| id.to_string(), |it| it.name.to_string()),
            reason,
            deleted_id: known.filter(|it| it.is_retained()).map(Volume::shown_name),
        }
    });
    // The stripes of a volume mostly share their obstacle.
    let mut seen = BTreeSet::new();
    stuck.filter(|it| seen.insert((it.volume.clone(), it.reason.clone()))).collect()
}

fn to_api(cluster: &Cluster, catalogue: &Catalogue, moves: &[ProposedMove]) -> MovePlan {
    let node = |disk| {
        let disk = catalogue.part(disk);
        disk.map_or_else(String::new, |disk| name_of(cluster, disk.drive.node))
    };
    let name = |id| catalogue.volume(id).map_or_else(String::new, |it| it.name.to_string());
    let shown = |step: &ProposedMove| PlannedMove {
        volume: name(step.stripe.volume()),
        from: node(step.from),
        from_disk: step.from.drive().to_string(),
        to: node(step.to),
        to_disk: step.to.drive().to_string(),
        bytes: step.bytes,
        freed_bytes: Some(step.freed_bytes),
        why: why(step.why).to_owned(),
    };
    let needed = moves.iter().map(|step| step.bytes).sum();
    let warning = cost_warning(needed, moves.iter().map(|step| step.freed_bytes).sum());
    MovePlan { moves: moves.iter().map(shown).collect(), stuck: Vec::new(), warning }
}

fn why(why: MoveReason) -> &'static str {
    match why {
        MoveReason::Drained => "its node is being drained",
        MoveReason::DiskDrained => "its disk is being drained",
        MoveReason::Rules => "it violates the volume's placement rules",
        MoveReason::Full => "its disk is full",
        MoveReason::Zone => "the target zone has fewer replicas",
        MoveReason::Group => "the target has fewer replicas of the spread group",
        MoveReason::Capacity => "its disk is too small for its stripes of the volume",
        MoveReason::Gather => "the volume will depend on fewer nodes",
        MoveReason::Unstack => "the target has fewer stripes of the volume",
        MoveReason::Shard => "another shard of the disk has fewer replicas",
        MoveReason::Near => "the target node uses the volume",
        MoveReason::Even => "the target disk is less full",
    }
}
