//! Words the events that announce the steps of a repair.

use super::{plan::Facts, sharing};
use holdfast_cluster::name_in;
use holdfast_local::space::blame_snapshots;
use holdfast_meta::{Catalogue, Command, Fullness, SnapshotChange, Volume};
use holdfast_types::{DiskId, ReplicaId, StripeId};

/// Describes `command`, with its cause or its cost if that is remarkable.
pub(super) fn announce(facts: &Facts<'_>, command: &Command) -> String {
    let what = describe(facts.catalogue, command);
    let remark = cause_of_fullness(facts, command)
        .or_else(|| sharing::extra_cost(facts.catalogue, &facts.observed, command));
    let Some(remark) = remark else { return what };
    format!("{what}; {remark}")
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
    let volume = match command {
        Command::MoveEngine { volume, .. }
        | Command::HandOver { volume, .. }
        | Command::MaintenanceAttach { volume, .. } => Some(*volume),
        _ => repaired_stripe(command).map(|stripe| stripe.volume()),
    };
    let what = describe_change(catalogue, command);
    let Some(id) = volume else { return what };
    let name = catalogue.volume(id).map_or_else(|| id.to_string(), Volume::described_name);
    format!("volume {name}: {what}")
}

/// Describes `command` without naming its volume.
fn describe_change(catalogue: &Catalogue, command: &Command) -> String {
    let node = |node| name_in(catalogue, node);
    let find = |stripe: &StripeId, replica: &ReplicaId| {
        catalogue.stripe(*stripe)?.get().set.all().find(|copy| copy.replica == *replica)
    };
    match command {
        Command::AddReplica { member, .. } => {
            format!("building a new replica on {}", node(member.node))
        }
        Command::MoveWithinNode { member, .. } => {
            format!("moving a replica within its node, to {}", disk_name(catalogue, member.disk))
        }
        Command::DropReplica { stripe, replica, .. } => {
            let at = find(stripe, replica).map_or_else(|| replica.to_string(), |it| node(it.node));
            format!("removing the replica on {at}, which is no longer needed")
        }
        Command::ChangeSet { .. } => "a replica could not be cloned, and is rebuilt".to_owned(),
        Command::Snapshot(SnapshotChange::RestartClone { member, .. }) => {
            format!("cloning it again on {}", node(member.node))
        }
        Command::MoveEngine { to, .. } => {
            format!("requested a move of its engine to {}", node(*to))
        }
        Command::HandOver { to, .. } => format!("{} takes over its engine", node(*to)),
        Command::MaintenanceAttach { node: Some(at), .. } => {
            format!("attached to {} for maintenance of its replicas", node(*at))
        }
        Command::MaintenanceAttach { .. } => "maintenance attachment ended".to_owned(),
        Command::MoveReplica { stripe, replica, to, .. } => {
            let Some(copy) = find(stripe, replica) else {
                return "a replica is scheduled to move".to_owned();
            };
            let to = match catalogue.part(*to).filter(|to| to.id != copy.disk) {
                Some(to) => format!("is scheduled to move to {}", node(to.drive.node)),
                None => "is no longer scheduled to move".to_owned(),
            };
            format!("the replica on {} {to}", node(copy.node))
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

/// Describes a disk by its path and node.
fn disk_name(catalogue: &Catalogue, disk: DiskId) -> String {
    let Some(part) = catalogue.part(disk) else { return disk.to_string() };
    format!("{} on {}", part.drive.path, name_in(catalogue, part.drive.node))
}
