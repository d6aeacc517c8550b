//! Rules for ephemeral disks: the volumes that depend on them, and the remedies after a wipe (ADR 0135).

use super::{
    Component, Draft, Evidence, ReplicaEvidence, Report, StripeEvidence,
    conditions::VOLUMES_NAMED_MAX,
};
use holdfast_api::types::{Cause, Severity};
use holdfast_cluster::peer::Subject;
use holdfast_meta::{LifecyclePhase, TargetName, Volume};
use holdfast_types::{DriveId, VolumeId, advice};

/// A volume that is only on ephemeral disks, and has no backup.
#[derive(Clone, Debug, Default)]
pub(crate) struct EphemeralEvidence {
    pub(crate) id: VolumeId,
    pub(crate) name: String,
    /// Whether its placement rules ask for ephemeral disks.
    pub(crate) is_intended: bool,
    /// A backup target that the cluster can write to.
    pub(crate) target: Option<String>,
}

/// A target from which `volume` can be restored. The base of a protected volume counts.
pub(crate) fn backup_target_of(volume: &Volume) -> Option<String> {
    let is_protected = |target: &TargetName| {
        volume.backups.protection.as_ref().is_some_and(|it| it.target == *target)
            && volume.backup_listing(target).is_some_and(|it| !it.is_empty)
    };
    let mut targets = volume.backups.targets.keys();
    let target = targets.find(|it| volume.last_backup_ms(it).is_some() || is_protected(it));
    target.map(ToString::to_string)
}

pub(super) fn volumes(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for EphemeralEvidence { id, name, is_intended, target } in &evidence.only_ephemeral {
        let summary = format!(
            "Volume {name} is only on ephemeral disks and has no backup, so it is lost if their \
             machines stop."
        );
        let back_up = match target {
            Some(target) => format!("Run `{}`", advice::back_up(name, target, id)),
            None => "Add a backup target (`holdfast backup target add`), back the volume up".into(),
        };
        let (severity, alternatives) = match is_intended {
            true => (Severity::Info, "Disposable data needs none of that."),
            false => (
                Severity::Warning,
                "Alternatively, tag durable disks (`holdfast disk tag`), and make the volume require \
                 that tag (`holdfast volume place`). If its data is disposable, make it require the \
                 tag `ephemeral`, which turns this warning into a note.",
            ),
        };
        let remedy = format!(
            "{back_up}, and give it a backup schedule or continuous protection. {alternatives}"
        );
        let draft = Draft::new(Cause::EphemeralDisks, severity, Component::Cluster, summary)
            .category("volumes only on ephemeral disks, without a backup")
            .fact("backups", "none")
            .remedy(remedy);
        report.add_about(Subject::Volume(*id), name, draft);
    }
}

impl ReplicaEvidence {
    pub(super) fn is_wiped(&self, evidence: &Evidence) -> bool {
        evidence.disks.get(&self.drive).is_some_and(|it| it.is_wiped)
    }
}

/// Reports a volume of which a stripe has no replica left, and returns whether it did.
pub(super) fn lost_volume(report: &mut Report<'_>, volume: &StripeEvidence) -> bool {
    let (evidence, name, id) = (report.evidence, &volume.name, &volume.shown_id);
    if volume.replicas.is_empty() || !volume.replicas.iter().all(|it| it.is_wiped(evidence)) {
        return false;
    }
    let record = evidence.catalogue.volume(volume.id.volume());
    let detach = volume.attachment.map(|_| advice::detach(name, id, &volume.attachment));
    let detach = detach.map(|it| format!("`{it}` and then ")).unwrap_or_default();
    let delete = match record {
        Some(it) if it.is_in_trash() => {
            format!("Purge it with `{}`.", advice::purge(id, &it.stay_in_trash()))
        }
        Some(it) if it.is_retained() => "Delete its snapshots.".to_owned(),
        _ => format!(
            "Delete it with {detach}`{}`, and delete its snapshots.",
            advice::delete(name, id)
        ),
    };
    let target = record.and_then(backup_target_of);
    // `explain` shows one remedy for each category.
    let category = if target.is_some() {
        "lost volumes with a backup"
    } else {
        "lost volumes without a backup"
    };
    let remedy = match target {
        Some(target) => format!(
            "{delete} Then restore it from target {target} (`holdfast backup restore`), where \
             `{}` shows its backups.",
            advice::list_backups(name)
        ),
        None => format!("The cluster knows no backup from which to restore it. {delete}"),
    };
    let summary =
        format!("Volume {name} has lost its data, because its ephemeral disks were wiped.");
    let drives = volume.replicas.iter().map(|it| it.drive);
    let draft = Draft::new(Cause::ReplicaQuorum, Severity::Critical, Component::Cluster, summary)
        .category(category)
        .follows(report.failure_at(drives.clone().map(Component::Disk)))
        .fact("wiped disks", Vec::from_iter(drives.map(|it| evidence.disk_name(it))).join(", "))
        .remedy(remedy);
    report.add_for(volume, draft);
    true
}

/// The remedy for a volume that keeps some replicas, but whose quorum cannot return.
pub(super) fn quorum_remedy(evidence: &Evidence, volume: &StripeEvidence) -> Option<String> {
    let wiped = volume.voters().filter(|it| it.is_wiped(evidence)).count();
    (2 * wiped > volume.voters().count()).then(|| {
        format!(
            "Most of its replicas were on ephemeral disks that were wiped. `{}` shows how to \
             continue from a remaining one.",
            advice::recover(&volume.name)
        )
    })
}

/// The remedy for a wiped disk. It names the deleted volumes there, which have no condition of their own.
pub(super) fn disk_remedy(evidence: &Evidence, drive: DriveId) -> String {
    let deleted = evidence.catalogue.volumes_on_drive(drive);
    let deleted = deleted.filter(|it| it.phase == LifecyclePhase::Active && it.is_retained());
    let release = |it: &Volume| match it.stay_in_trash() {
        None => {
            format!(" The deleted volume {} needs it until its snapshots are deleted.", it.name)
        }
        stay => format!(
            " If the deleted volume {} is not rebuilt, run `{}`.",
            it.name,
            advice::purge(&it.id, &stay)
        ),
    };
    format!(
        "Its node formats it as a new disk, and replicas that have a quorum elsewhere are rebuilt. \
         This entry disappears when no volume needs it. If it stays, follow the remedies of its \
         volumes, and read `holdfast events`.{}",
        String::from_iter(deleted.take(VOLUMES_NAMED_MAX).map(release))
    )
}
