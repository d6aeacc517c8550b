//! Rules for work that was requested and makes no progress.

use super::{Component, Draft, Evidence, Report, StripeEvidence, measurement};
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

const SEE_TRANSFER: &str = "Check that the volume is available, and that the node that `holdfast \
    backup status` names can reach the target.";

pub(super) fn see_volume(name: &str) -> String {
    format!(
        "Resolve the conditions of the volume's nodes and disks. If they have none, read `{}` and \
         `holdfast events`.",
        advice::show_volume(name)
    )
}

/// How a task is reported. In the summary, `{}` stands for the name of its subject.
struct Rule {
    cause: Cause,
    /// The time without progress after which the task is a problem.
    after_s: u64,
    category: &'static str,
    summary: &'static str,
    remedy: fn(&str) -> String,
}

fn rule(kind: TaskKind) -> Option<Rule> {
    Some(match kind {
        TaskKind::Drain => return None,
        TaskKind::DiskIo => Rule {
            cause: Cause::SlowDisk,
            after_s: STEP_S / 2,
            category: Condition::STALLED_DISKS,
            summary: "Disk {} has stalled: its operations do not complete.",
            remedy: |_| {
                "Check the device with `smartctl` and the kernel log. If it has failed, \
                 drain it (`holdfast disk drain`), and keep it until its replicas have moved."
                    .to_owned()
            },
        },
        TaskKind::Rebuild => Rule {
            cause: Cause::Stalled,
            after_s: STALL_S,
            category: "stalled rebuilds",
            summary: "The rebuild of volume {} makes no progress.",
            remedy: |name| {
                format!(
                    "Resolve the conditions of the volume's replicas, which `{show_volume}` lists.",
                    show_volume = advice::show_volume(&name)
                )
            },
        },
        TaskKind::Placement => Rule {
            cause: Cause::Stalled,
            after_s: STALL_S,
            category: "misplaced volumes",
            summary: "The replicas of volume {} are not moving to where they should be.",
            remedy: see_volume,
        },
        TaskKind::SharedNode | TaskKind::SpreadGroup => Rule {
            cause: Cause::SpreadGroup,
            after_s: STEP_S / 2,
            category: "volumes that are not spread",
            summary: "Volume {} is not apart from the other members of its spread group.",
            remedy: |_| {
                "Let a further node with free space take replicas, in another zone if the cluster has zones. \
                 The replicas then move by themselves."
                    .to_owned()
            },
        },
        TaskKind::Locality => Rule {
            cause: Cause::Locality,
            after_s: STEP_S / 2,
            category: "volumes without a local replica",
            summary: "Volume {} has no replica on the node that uses it.",
            remedy: |_| {
                "Use the volume on a node that has a disk with free space, and that its tags, zones \
                 and spread group allow. Until then, its reads cross the network."
                    .to_owned()
            },
        },
        TaskKind::Reservation => Rule {
            cause: Cause::Reservation,
            after_s: STEP_S / 2,
            category: "disks that lack reserved space",
            summary: "Disk {} cannot keep all of its reserved space.",
            remedy: |_| {
                "Delete volumes, snapshots or other files on its file system, or add a disk."
                    .to_owned()
            },
        },
        TaskKind::EngineMove => Rule {
            cause: Cause::Stalled,
            after_s: STEP_S,
            category: "stalled moves",
            summary: "The engine of volume {} has not moved as requested.",
            remedy: see_volume,
        },
        TaskKind::Deletion => Rule {
            cause: Cause::Stalled,
            after_s: STEP_S,
            category: "stalled deletions",
            summary: "The deletion of volume {} has not finished.",
            remedy: |_| {
                "Bring back the nodes and disks of its replicas, or remove them from the \
                 cluster."
                    .to_owned()
            },
        },
        TaskKind::Confirmation => Rule {
            cause: Cause::Stalled,
            after_s: STEP_S,
            category: "unconfirmed volumes",
            summary: "The replicas of volume {} have not confirmed the recovered catalogue.",
            remedy: |name| {
                format!(
                    "Start the nodes of its replicas. If they are lost, run `{recover}`.",
                    recover = advice::recover(&name)
                )
            },
        },
        TaskKind::Snapshot => Rule {
            cause: Cause::Snapshot,
            after_s: STEP_S,
            category: "stalled snapshots",
            summary: "A snapshot operation of volume {} has not finished.",
            remedy: see_volume,
        },
        TaskKind::Schedule => Rule {
            cause: Cause::Schedule,
            after_s: 0,
            category: "volumes whose schedules fail",
            summary: "A schedule of volume {} fails.",
            remedy: |_| {
                "Remove the cause of the error. The cluster retries within a minute.".to_owned()
            },
        },
        TaskKind::Backup => Rule {
            cause: Cause::BackupTransfer,
            after_s: TRANSFER_S,
            category: "stalled backups",
            summary: "The backup of volume {} makes no progress.",
            remedy: |_| SEE_TRANSFER.to_owned(),
        },
        TaskKind::Restore => Rule {
            cause: Cause::BackupTransfer,
            after_s: TRANSFER_S,
            category: "stalled restores",
            summary: "The restore of volume {} makes no progress.",
            remedy: |_| SEE_TRANSFER.to_owned(),
        },
        TaskKind::Standby => Rule {
            cause: Cause::BackupTransfer,
            after_s: STALL_S,
            category: "stalled standbys",
            summary: "The standby {} is not following its source.",
            remedy: |_| SEE_TRANSFER.to_owned(),
        },
        TaskKind::TargetAccess => Rule {
            cause: Cause::BackupTarget,
            after_s: 0,
            category: "unreachable backup targets",
            summary: "Backup target {} cannot be read.",
            remedy: |name| {
                format!(
                    "Do what the error says. If the target is no longer needed, run `{remove_target}`.",
                    remove_target = advice::remove_target(&name)
                )
            },
        },
        TaskKind::TargetCheck => Rule {
            cause: Cause::BackupTarget,
            // The delay lets a cluster that was shut down catch up on its checks.
            after_s: 3600,
            category: "unchecked backup targets",
            summary: "The daily checks of backup target {} do not finish.",
            remedy: |name| {
                format!(
                    "Run `{verify_target}`, which shows the error.",
                    verify_target = advice::verify_target(&name)
                )
            },
        },
        TaskKind::KeyChange => Rule {
            cause: Cause::Stalled,
            after_s: STALL_S,
            category: "a key change has stalled",
            summary: "The change of the cluster's keys has not finished.",
            remedy: |_| {
                "Start the nodes that it waits for, or remove them from the cluster.".to_owned()
            },
        },
        TaskKind::Upgrade => Rule {
            cause: Cause::Upgrade,
            // The delay is long, because operators often try a release on a few nodes first.
            after_s: 86_400,
            category: "an upgrade is unfinished",
            summary: "The upgrade has not finished, so the features of the new release are \
                 unavailable.",
            remedy: |_| {
                "Upgrade and start every node. With `--feature-level manual`, then run \
                 `holdfast cluster raise-level`."
                    .to_owned()
            },
        },
        TaskKind::ClockSkew => Rule {
            cause: Cause::Clock,
            after_s: 0,
            category: "wrong clocks",
            summary: "The clock of node {} differs from those of the other nodes.",
            remedy: |_| {
                "Synchronise the clocks, for example with `timedatectl set-ntp true`.".to_owned()
            },
        },
        TaskKind::FutureTime => Rule {
            cause: Cause::Clock,
            after_s: 0,
            category: "times in the future",
            summary: "A stored time lies in the future, so a clock is behind or has been ahead.",
            remedy: |_| {
                "Check the nodes' clocks. The next backup or drill replaces the time of the \
                 last one. Revoke and replace a token or client, which would expire too late."
                    .to_owned()
            },
        },
    })
}

fn idle_s(evidence: &Evidence, task: &Task) -> u64 {
    evidence.history.idle_ms(task) / 1000
}

/// Whether a volume's task has paused for so long that nobody may be told just to wait for it.
pub(super) fn has_paused(evidence: &Evidence, volume: VolumeId, kind: TaskKind) -> bool {
    let limit_s = match kind {
        TaskKind::Rebuild => Some(REBUILD_PAUSE_S),
        _ => rule(kind).map(|rule| rule.after_s),
    };
    let task = evidence.history.tasks.get(&(Subject::Volume(volume), kind));
    task.zip(limit_s).is_some_and(|(task, limit_s)| idle_s(evidence, task) >= limit_s)
}

/// Finds the tasks that have failed or stalled.
pub(super) fn stalled(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for ((subject, kind), task) in &evidence.history.tasks {
        let Some(rule) = rule(*kind) else { continue };
        let severity = match kind {
            TaskKind::SpreadGroup | TaskKind::Locality
                if idle_s(evidence, task) >= rule.after_s =>
            {
                Severity::Info
            }
            _ if idle_s(evidence, task) >= rule.after_s => Severity::Warning,
            TaskKind::Upgrade => Severity::Info,
            _ => continue,
        };
        let draft = |component, name: &str| {
            Draft::new(rule.cause, severity, component, rule.summary.replace("{}", name))
                .category(rule.category)
                .since(task.progressed_ms)
                .fact("state", &task.state)
                .remedy((rule.remedy)(name))
        };
        match (subject, evidence.task_names.get(subject)) {
            (_, Some(name)) => {
                report.add_about(subject.clone(), name, draft(Component::Cluster, name))
            }
            (Subject::Disk(id), _) if evidence.concerns(Component::Disk(*id)) => {
                report.add(draft(Component::Disk(*id), &evidence.disk_name(*id)));
            }
            (Subject::Node(id), _) if evidence.concerns(Component::Node(*id)) => {
                report.add(draft(Component::Node(*id), &evidence.name(*id)));
            }
            (Subject::Cluster, _) if evidence.concerns(Component::Cluster) => {
                report.add(draft(Component::Cluster, ""))
            }
            _ => {}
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
            .facts((drain.engines > 0).then(|| measurement("engines left", drain.engines)))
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
