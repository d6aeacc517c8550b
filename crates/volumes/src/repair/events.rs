//! Words the events that announce the steps of a repair.

use super::{plan::Facts, sharing};
use holdfast_local::space::blame_snapshots;
use holdfast_meta::{Catalogue, Command, Fullness, SnapshotChange, Volume};
use holdfast_types::{DiskId, NodeId, StripeId};

/// Describes `command`, with its cause or its cost if that is remarkable.
pub(super) fn announce(facts: &Facts<'_>, command: &Command) -> String {
    let what = describe(facts.catalogue, command);
    let remark = cause_of_fullness(facts, command)
        .or_else(|| sharing::extra_cost(facts.catalogue, &facts.observed, command));
    match remark {
        Some(remark) => format!("{what}; {remark}"),
        None => what,
    }
}

/// Whether `command` deserves its event. That of a drive comes from the first part to reach a level
/// of fullness, or from the last to leave it.
pub(super) fn is_news(catalogue: &Catalogue, command: &Command) -> bool {
    let Command::NoteFullness { disk, fullness } = *command else { return true };
    let others = disk.drive().parts().filter(|part| *part != disk);
    others.map(|part| catalogue.fullness(part)).max() < Some(fullness.max(catalogue.fullness(disk)))
}

/// The stripe whose replicas a step of the planner changes.
pub(super) fn repaired_stripe(command: &Command) -> Option<StripeId> {
    match command {
        Command::AddReplica { stripe, .. }
        | Command::MoveWithinNode { stripe, .. }
        | Command::DropReplica { stripe, .. }
        | Command::ChangeSet { stripe, .. }
        | Command::MoveReplica { stripe, .. }
        | Command::Snapshot(SnapshotChange::RestartClone { stripe, .. }) => Some(*stripe),
        _ => None,
    }
}

/// Names snapshots if `command` marks a disk as full or nearly full because of them.
fn cause_of_fullness(facts: &Facts<'_>, command: &Command) -> Option<String> {
    let Command::NoteFullness { disk, fullness: Fullness::Nearly | Fullness::Full } = *command
    else {
        return None;
    };
    let held_bytes = *facts.states.snapshot_bytes().get(&disk.drive())?;
    blame_snapshots(facts.observed.spaces.get(&disk)?.used_bytes, held_bytes)
}

fn describe(catalogue: &Catalogue, command: &Command) -> String {
    let name = |volume| {
        let known = catalogue.volume(volume);
        known.map_or_else(|| volume.to_string(), Volume::described_name)
    };
    let volume_of = |stripe: &StripeId| name(stripe.volume());
    let node = |node| node_name(catalogue, node);
    match command {
        Command::AddReplica { stripe, member, .. } => {
            format!("volume {}: building a new replica on {}", volume_of(stripe), node(member.node))
        }
        Command::MoveWithinNode { stripe, member, .. } => {
            let to = disk_name(catalogue, member.disk);
            format!("volume {}: moving a replica within its node, to {to}", volume_of(stripe))
        }
        Command::DropReplica { stripe, replica, .. } => {
            let mut all = catalogue.stripe(*stripe).into_iter().flat_map(|it| it.get().set.all());
            let at = all.find(|copy| copy.replica == *replica);
            let at = at.map_or_else(|| replica.to_string(), |copy| node(copy.node));
            format!(
                "volume {}: removing the replica on {at}, which is no longer needed",
                volume_of(stripe)
            )
        }
        Command::ChangeSet { stripe, .. } => {
            format!("volume {}: a replica could not be cloned, and is rebuilt", volume_of(stripe))
        }
        Command::Snapshot(SnapshotChange::RestartClone { stripe, member, .. }) => {
            format!("volume {}: cloning it again on {}", volume_of(stripe), node(member.node))
        }
        Command::MoveEngine { volume, to } => {
            format!("volume {}: requested a move of its engine to {}", name(*volume), node(*to))
        }
        Command::HandOver { volume, to, .. } => {
            format!("volume {}: {} takes over its engine", name(*volume), node(*to))
        }
        Command::MaintenanceAttach { volume, node: Some(at), .. } => {
            format!(
                "volume {}: attached to {} for maintenance of its replicas",
                name(*volume),
                node(*at)
            )
        }
        Command::MaintenanceAttach { volume, .. } => {
            format!("volume {}: maintenance attachment ended", name(*volume))
        }
        Command::MoveReplica { stripe, replica, to, .. } => {
            let mut all = catalogue.stripe(*stripe).into_iter().flat_map(|it| it.get().set.all());
            let Some(copy) = all.find(|copy| copy.replica == *replica) else {
                return format!("volume {}: a replica is scheduled to move", volume_of(stripe));
            };
            let to = match catalogue.part(*to).filter(|to| to.id != copy.disk) {
                Some(to) => format!("is scheduled to move to {}", node(to.drive.node)),
                None => "is no longer scheduled to move".to_owned(),
            };
            format!("volume {}: the replica on {} {to}", volume_of(stripe), node(copy.node))
        }
        Command::NoteFullness { disk, fullness } => {
            let what = match fullness {
                Fullness::Normal => "has enough free space again",
                Fullness::Nearly => "is nearly full and gets no new replicas",
                Fullness::Full => "is full; its replicas move to other disks that have free space",
            };
            format!("disk {}: {what}", disk_name(catalogue, *disk))
        }
        Command::Rebalance { .. } => "disk rebalancing finished".to_owned(),
        other => format!("{other:?}"),
    }
}

fn node_name(catalogue: &Catalogue, node: NodeId) -> String {
    catalogue.node(node).map_or_else(|| node.to_string(), |it| it.name.clone())
}

/// Describes a disk by its path and node.
fn disk_name(catalogue: &Catalogue, disk: DiskId) -> String {
    catalogue.part(disk).map_or_else(
        || disk.to_string(),
        |disk| format!("{} on {}", disk.drive.path, node_name(catalogue, disk.drive.node)),
    )
}
