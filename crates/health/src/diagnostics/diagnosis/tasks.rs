//! Rules for work that was requested and makes no progress.

use super::{Component, Draft, Evidence, Report, StripeEvidence};
use holdfast_api::types::{Cause, Condition, DrainProgress, Severity};
use holdfast_cluster::peer::{Subject, Task, TaskKind};
use holdfast_types::{VolumeId, advice};

/// A step that copies no data takes less than this, even with an election and an engine's start.
const STEP_S: u64 = 20;
/// Copying between nodes shows progress within this time, even when it yields to clients.
const STALL_S: u64 = 60;
/// A rebuild that pauses for longer no longer counts towards its volume's health.
const REBUILD_PAUSE_S: u64 = 15;
/// A transfer advances by whole packs, which takes minutes on a slow link.
const TRANSFER_S: u64 = 300;

pub(super) fn see_volume(name: &str) -> String {
    let show = advice::show_volume(name);
    format!(
        "Resolve the conditions of the volume's nodes and disks. If they have none, read `{show}` and \
         `holdfast events`."
    )
}

/// A task's cause, the seconds without progress after which it is a problem, and its category.
fn rule(kind: TaskKind) -> Option<(Cause, u64, &'static str)> {
    Some(match kind {
        TaskKind::Drain => return None,
        TaskKind::DiskIo => (Cause::SlowDisk, STEP_S / 2, Condition::STALLED_DISKS),
        TaskKind::Rebuild => (Cause::Stalled, STALL_S, "stalled rebuilds"),
        TaskKind::Placement => (Cause::Stalled, STALL_S, "misplaced volumes"),
        TaskKind::SharedNode | TaskKind::SpreadGroup => {
            (Cause::SpreadGroup, STEP_S / 2, "volumes that are not spread")
        }
        TaskKind::Locality => (Cause::Locality, STEP_S / 2, "volumes without a local replica"),
        TaskKind::Reservation => (Cause::Reservation, STEP_S / 2, "disks that lack reserved space"),
        TaskKind::EngineMove => (Cause::Stalled, STEP_S, "stalled moves"),
        TaskKind::Deletion => (Cause::Stalled, STEP_S, "stalled deletions"),
        TaskKind::Confirmation => (Cause::Stalled, STEP_S, "unconfirmed volumes"),
        TaskKind::Snapshot => (Cause::Snapshot, STEP_S, "stalled snapshots"),
        TaskKind::Schedule => (Cause::Schedule, 0, "volumes whose schedules fail"),
        TaskKind::Backup => (Cause::BackupTransfer, TRANSFER_S, "stalled backups"),
        TaskKind::Restore => (Cause::BackupTransfer, TRANSFER_S, "stalled restores"),
        TaskKind::Standby => (Cause::BackupTransfer, STALL_S, "stalled standbys"),
        TaskKind::TargetAccess => (Cause::BackupTarget, 0, "unreachable backup targets"),
        // The delay lets a cluster that was shut down catch up on its checks.
        TaskKind::TargetCheck => (Cause::BackupTarget, 3600, "unchecked backup targets"),
        TaskKind::KeyChange => (Cause::Stalled, STALL_S, "a key change has stalled"),
        // The delay is long, because operators often try a release on a few nodes first.
        TaskKind::Upgrade => (Cause::Upgrade, 86_400, "an upgrade is unfinished"),
        TaskKind::ClockSkew => (Cause::Clock, 0, "wrong clocks"),
        TaskKind::FutureTime => (Cause::Clock, 0, "times in the future"),
    })
}

/// What is wrong with the subject `name` of a task that has a [`rule`].
fn summary(kind: TaskKind, name: &str) -> String {
    let text = match kind {
        TaskKind::Drain => unreachable!("a drain has its own conditions"),
        TaskKind::DiskIo => "Disk {} has stalled: its operations do not complete.",
        TaskKind::Rebuild => "The rebuild of volume {} makes no progress.",
        TaskKind::Placement => "The replicas of volume {} are not moving to where they should be.",
        TaskKind::SharedNode | TaskKind::SpreadGroup => {
            "Volume {} is not apart from the other members of its spread group."
        }
        TaskKind::Locality => "Volume {} has no replica on the node that uses it.",
        TaskKind::Reservation => "Disk {} cannot keep all of its reserved space.",
        TaskKind::EngineMove => "The engine of volume {} has not moved as requested.",
        TaskKind::Deletion => "The deletion of volume {} has not finished.",
        TaskKind::Confirmation => {
            "The replicas of volume {} have not confirmed the recovered catalogue."
        }
        TaskKind::Snapshot => "A snapshot operation of volume {} has not finished.",
        TaskKind::Schedule => "A schedule of volume {} fails.",
        TaskKind::Backup => "The backup of volume {} makes no progress.",
        TaskKind::Restore => "The restore of volume {} makes no progress.",
        TaskKind::Standby => "The standby {} is not following its source.",
        TaskKind::TargetAccess => "Backup target {} cannot be read.",
        TaskKind::TargetCheck => "The daily checks of backup target {} do not finish.",
        TaskKind::KeyChange => "The change of the cluster's keys has not finished.",
        TaskKind::Upgrade => {
            "The upgrade has not finished, so the features of the new release are unavailable."
        }
        TaskKind::ClockSkew => "The clock of node {} differs from those of the other nodes.",
        TaskKind::FutureTime => {
            "A stored time lies in the future, so a clock is behind or has been ahead."
        }
    };
    text.replace("{}", name)
}

fn remedy(kind: TaskKind, name: &str) -> String {
    String::from(match kind {
        TaskKind::Drain => unreachable!("a drain has its own conditions"),
        TaskKind::Placement | TaskKind::EngineMove | TaskKind::Snapshot => return see_volume(name),
        TaskKind::DiskIo => {
            "Check the device with `smartctl` and the kernel log. If it has failed, drain it \
             (`holdfast disk drain`), and keep it until its replicas have moved."
        }
        TaskKind::Rebuild => {
            let show = advice::show_volume(name);
            return format!(
                "Resolve the conditions of the volume's replicas, which `{show}` lists."
            );
        }
        TaskKind::SharedNode | TaskKind::SpreadGroup => {
            "Let a further node with free space take replicas, in another zone if the cluster has \
             zones. The replicas then move by themselves."
        }
        TaskKind::Locality => {
            "Use the volume on a node that has a disk with free space, and that its tags, zones \
             and spread group allow. Until then, its reads cross the network."
        }
        TaskKind::Reservation => {
            "Delete volumes, snapshots or other files on its file system, or add a disk."
        }
        TaskKind::Deletion => {
            "Bring back the nodes and disks of its replicas, or remove them from the cluster."
        }
        TaskKind::Confirmation => {
            let recover = advice::recover(name);
            return format!("Start the nodes of its replicas. If they are lost, run `{recover}`.");
        }
        TaskKind::Schedule => "Remove the cause of the error. The cluster retries within a minute.",
        TaskKind::Backup | TaskKind::Restore | TaskKind::Standby => {
            "Check that the volume is available, and that the node that `holdfast backup status` \
             names can reach the target."
        }
        TaskKind::TargetAccess => {
            let remove = advice::remove_target(name);
            return format!(
                "Do what the error says. If the target is no longer needed, run `{remove}`."
            );
        }
        TaskKind::TargetCheck => {
            return format!("Run `{}`, which shows the error.", advice::verify_target(name));
        }
        TaskKind::KeyChange => {
            "Start the nodes that it waits for, or remove them from the cluster."
        }
        TaskKind::Upgrade => {
            "Upgrade and start every node. With `--feature-level manual`, then run `holdfast \
             cluster raise-level`."
        }
        TaskKind::ClockSkew => {
            "Synchronise the clocks, for example with `timedatectl set-ntp true`."
        }
        TaskKind::FutureTime => {
            "Check the nodes' clocks. The next backup or drill replaces the time of the last one. \
             Revoke and replace a token or client, which would expire too late."
        }
    })
}

fn idle_s(evidence: &Evidence, task: &Task) -> u64 {
    evidence.history.idle_ms(task) / 1000
}

/// Whether a volume's task has paused for so long that nobody may be told just to wait for it.
pub(super) fn has_paused(evidence: &Evidence, volume: VolumeId, kind: TaskKind) -> bool {
    let limit_s = match kind {
        TaskKind::Rebuild => Some(REBUILD_PAUSE_S),
        _ => rule(kind).map(|(_, after_s, _)| after_s),
    };
    let task = evidence.history.tasks.get(&(Subject::Volume(volume), kind));
    task.zip(limit_s).is_some_and(|(task, limit_s)| idle_s(evidence, task) >= limit_s)
}

/// Finds the tasks that have failed or stalled.
pub(super) fn stalled(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for ((subject, kind), task) in &evidence.history.tasks {
        let Some((cause, after_s, category)) = rule(*kind) else { continue };
        let is_overdue = idle_s(evidence, task) >= after_s;
        let severity = match kind {
            TaskKind::SpreadGroup | TaskKind::Locality if is_overdue => Severity::Info,
            _ if is_overdue => Severity::Warning,
            TaskKind::Upgrade => Severity::Info,
            _ => continue,
        };
        let draft = |component, name: &str| {
            Draft::new(cause, severity, component, summary(*kind, name))
                .category(category)
                .since(task.progressed_ms)
                .fact("state", &task.state)
                .remedy(remedy(*kind, name))
        };
        if let Some(name) = evidence.task_names.get(subject) {
            report.add_about(subject.clone(), name, draft(Component::Cluster, name));
            continue;
        }
        let (component, name) = match *subject {
            Subject::Disk(id) => (Component::Disk(id), evidence.disk_name(id)),
            Subject::Node(id) => (Component::Node(id), evidence.name(id)),
            Subject::Cluster => (Component::Cluster, String::new()),
            Subject::Volume(_) | Subject::Target(_) => continue,
        };
        if evidence.concerns(component) {
            report.add(draft(component, &name));
        }
    }
}

/// Reports the progress of each drain, and why it cannot finish.
pub(super) fn drains(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for (subject, drain) in &evidence.drains {
        let (component, name, cancel) = match *subject {
            Subject::Node(id) => {
                let name = evidence.name(id);
                (Component::Node(id), format!("node {name}"), advice::uncordon(&id))
            }
            Subject::Disk(id) => {
                let name = evidence.disk_name(id);
                (Component::Disk(id), format!("disk {name}"), advice::undrain_disk(&id))
            }
            _ => continue,
        };
        let task = evidence.history.tasks.get(&(subject.clone(), TaskKind::Drain));
        let idle_s = task.map(|task| idle_s(evidence, task)).filter(|idle_s| *idle_s >= STALL_S);
        let idle =
            idle_s.map(|idle_s| format!("nothing has moved for {idle_s} s; see `holdfast events`"));
        let draft = match drain.obstacle.clone().or(idle) {
            Some(reason) => {
                let summary = format!("The drain of {name} cannot finish.");
                Draft::new(Cause::DrainStuck, Severity::Warning, component, summary)
                    .category("drains that cannot finish")
                    .fact("reason", reason)
                    .remedy(format!("Do what the reason says, or cancel with `{cancel}`."))
            }
            None => {
                let summary = format!("The drain of {name} is in progress.");
                Draft::new(Cause::Drain, Severity::Info, component, summary)
                    .category("drains")
                    .remedy(format!("Wait for it, or cancel it with `{cancel}`."))
            }
        };
        let total = task.map_or(0, |task| task.total).max(drain.replicas);
        let draft = draft
            .fact("replicas left", format!("{} of {total}", drain.replicas))
            .optional_fact("engines left", (drain.engines > 0).then_some(drain.engines))
            .progress(DrainProgress { done: total - drain.replicas, total });
        if evidence.concerns(component) {
            report.add(draft);
        }
    }
}

/// Reports a share whose server has failed or is gone.
pub(super) fn share(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (name, Some(error)) = (&volume.name, &volume.share_error) else { return };
    let summary = format!("The share of volume {name} has no working NFS server.");
    let draft = Draft::new(Cause::Share, Severity::Warning, Component::Cluster, summary)
        .category("shares without a server")
        .fact("reason", error)
        .remedy(format!(
            "Read the server's log, and start a server on a working machine. If the volume is no \
             longer shared, run `{forget_share}`.",
            forget_share = advice::forget_share(&name, &volume.shown_id)
        ));
    report.add_for(volume, draft);
}
