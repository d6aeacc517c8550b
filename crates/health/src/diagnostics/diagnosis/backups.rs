//! Rules for failing transfers, damaged backups, failed drills, restores and standbys.

use super::{
    BackupEvidence, Component, Draft, Evidence, Report, report::key_of, tasks::has_paused,
};
use holdfast_api::types::{Cause, ProtectionStatus, Severity, SubjectKind, Transfer, TransferKind};
use holdfast_cluster::peer::{Subject, TaskKind};
use holdfast_types::advice;
use std::collections::BTreeMap;

const FOLLOW_ERROR: &str =
    "Do what the error says. `holdfast backup status` shows the cluster's retries.";

pub(super) fn volume(report: &mut Report<'_>, volume: &BackupEvidence) {
    let BackupEvidence { id, name, backups, copies_snapshot, transfers } = volume;
    let evidence = report.evidence;
    let restore_or_standby = inflow(evidence, volume);
    let mut add = |draft| report.add_about(Subject::Volume(*id), name, draft);
    for (target, damage) in &backups.damage {
        let summary = format!("The backups of volume {name} in target {target} are damaged.");
        let draft = warning(Cause::BackupDamage, "volumes with damaged backups", summary);
        add(draft.fact("damage", damage).remedy(format!(
            "Run `{back_up}` for a complete backup. Then put \
             the objects back and run `{verify_backups}`, or add \
             --accept-data-loss to give up what is damaged.",
            back_up = advice::back_up(&name, &target, id),
            verify_backups = advice::verify_backups(&name, &target)
        )));
    }
    for (target, lines) in &backups.other_lines {
        let summary = format!(
            "Another copy of this cluster, such as a booted machine image, has backed volume {name} \
             up to target {target}."
        );
        let draft = warning(Cause::BackupDiverged, "volumes that another copy backs up", summary);
        add(draft.fact("its stored volume", lines.join(", ")).remedy(
            "Stop the copy that should not run. Check with `holdfast backup list` that nobody needs \
             its stored volume, and then delete that; see `holdfast backup purge --help`.",
        ));
    }
    // The catalogue lacks the error of a backup that could not start, which replaces an older one.
    let running = transfers.iter().filter(|it| it.kind == TransferKind::Backup);
    let running = running.filter_map(|it| Some((&it.target, it.error.as_ref()?)));
    for (target, error) in backups.errors.iter().chain(running).collect::<BTreeMap<_, _>>() {
        let summary = format!("The backups of volume {name} to target {target} fail.");
        let draft = warning(Cause::BackupTransfer, "volumes whose backups fail", summary);
        let back_up = advice::back_up(name, target, id);
        let is_retried = |it: &Transfer| it.kind == TransferKind::Backup && it.target == *target;
        let remedy = match transfers.iter().any(is_retried) {
            true => FOLLOW_ERROR.to_owned(),
            false => format!("Do what the error says, then run `{back_up}`."),
        };
        add(draft.fact("error", error).remedy(remedy));
    }
    for (target, error) in &backups.drill_errors {
        let summary = format!(
            "The last restore drill of volume {name} failed, so its newest backup in {target} may \
             not be restorable."
        );
        let draft = warning(Cause::Drill, "volumes whose restore drill failed", summary);
        let remedy =
            format!("Follow the error's advice, then run `{}`.", advice::drill(name, target, id));
        add(draft.fact("error", error).remedy(remedy));
    }
    let failing = transfers.iter().filter_map(|it| transfer(evidence, it, *copies_snapshot));
    failing.chain(restore_or_standby).for_each(add);
}

#[track_caller]
fn warning(cause: Cause, category: &str, summary: String) -> Draft {
    Draft::new(cause, Severity::Warning, Component::Cluster, summary).category(category)
}

fn inflow(evidence: &Evidence, volume: &BackupEvidence) -> Option<Draft> {
    let BackupEvidence { id, name, backups, copies_snapshot, transfers } = volume;
    let (category, summary, remedy) = if backups.standby {
        (
            "standbys",
            format!("Volume {name} is a standby, so it cannot be attached."),
            format!("To use it, run `{promote}`.", promote = advice::promote(&name, id)),
        )
    } else if backups.restoring {
        let origin = if *copies_snapshot { "source snapshot" } else { "backup target" };
        let fails =
            transfers.iter().any(|it| it.kind == TransferKind::Restore && it.error.is_some());
        let remedy = match fails || has_paused(evidence, *id, TaskKind::Restore) {
            true => {
                "The restore makes no progress. Check its source and the error that `holdfast \
                     backup status` shows."
            }
            false => "Wait for the restore. `holdfast backup status` shows its progress.",
        };
        (
            "restores",
            format!(
                "Volume {name} is being restored, so requests for data that has not arrived wait \
                 for its {origin}."
            ),
            remedy.into(),
        )
    } else {
        return None;
    };
    let source = backups.restored_from.as_deref().unwrap_or("its own earlier backups");
    let draft = Draft::new(Cause::Restore, Severity::Info, Component::Cluster, summary);
    Some(draft.category(category).fact("source", source).remedy(remedy))
}

fn transfer(evidence: &Evidence, transfer: &Transfer, copies_snapshot: bool) -> Option<Draft> {
    let Transfer { kind, volume, target, error, .. } = transfer;
    let cannot_copy =
        || format!("Volume {volume} cannot copy its data from backup target {target}.");
    let (category, summary) = match kind {
        // This error is reported together with those that the catalogue records.
        TransferKind::Backup => return None,
        TransferKind::Protection => (
            "volumes whose protection is behind",
            format!("The protection of volume {volume} in backup target {target} is behind."),
        ),
        TransferKind::Restore if copies_snapshot => (
            "stalled restores",
            format!("Volume {volume} cannot copy its data from its source snapshot."),
        ),
        TransferKind::Restore => ("stalled restores", cannot_copy()),
        TransferKind::Standby => ("stalled standbys", cannot_copy()),
    };
    // Reads of the data that has not arrived wait.
    let severity =
        if *kind == TransferKind::Restore { Severity::Critical } else { Severity::Warning };
    let draft =
        Draft::new(Cause::BackupTransfer, severity, Component::Cluster, summary).category(category);
    if let Some(error) = error {
        return Some(draft.fact("error", error).remedy(FOLLOW_ERROR));
    }
    // A new engine does not know how far its predecessor was behind, so only an upload ends the alarm.
    if *kind == TransferKind::Protection && transfer.node.is_some() && transfer.until_ms.is_none() {
        let key = key_of(SubjectKind::Volume, volume, Cause::BackupTransfer, "", category);
        if evidence.history.onsets.contains_key(&key) {
            let draft = draft.fact("lag", "unknown until the engine has reached the target");
            let remedy = "Check that the engine's node runs and can reach the target.";
            return Some(draft.remedy(remedy));
        }
    }
    let is_late = |lag_ms: &u64| {
        *kind == TransferKind::Protection && *lag_ms > ProtectionStatus::CURRENT_LAG_MS
    };
    let lag = format!("{} s", transfer.lag_ms.filter(is_late)? / 1000);
    Some(draft.fact("lag", lag).remedy(
        "If `holdfast backup status` lists a base backup, wait for it. Otherwise, check the \
         bandwidth between the engine's node and the target.",
    ))
}
