//! Rules for failing transfers, damaged backups, and what a restore or a standby prevents.

use super::{Draft, Place, Report, VolumeEvidence};
use holdfast_api::types::{Cause, ProtectionStatus, Severity, Transfer, TransferKind};

pub(super) fn volume(report: &mut Report<'_>, volume: &VolumeEvidence) {
    let (name, backups) = (&volume.name, &volume.backups);
    let (summary, remedy) = if backups.standby {
        (
            format!("Volume {name} is a standby, so it cannot be attached."),
            format!("To use it, run `holdfast standby promote {name}`."),
        )
    } else if backups.restoring {
        (
            format!(
                "Volume {name} is being restored, so requests for data that has not arrived wait \
                 for its backup target."
            ),
            "Wait for the restore. `holdfast backup status` shows its progress and errors.".into(),
        )
    } else {
        return;
    };
    let source = backups.restored_from.as_deref().unwrap_or("its own earlier backups");
    let draft = Draft::new(Cause::Restore, Severity::Warning, Place::Cluster, summary);
    report.add_for(volume, draft.fact("source", source).remedy(remedy));
}

/// Explains everything that `holdfast status` reports about backups.
pub(super) fn targets(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for (name, (backups, transfers)) in &evidence.backups {
        let volume = VolumeEvidence { name: name.clone(), ..VolumeEvidence::default() };
        for (target, damage) in &backups.damage {
            let summary = format!("The backups of volume {name} in target {target} are damaged.");
            let draft = Draft::new(Cause::BackupDamage, Severity::Warning, Place::Cluster, summary);
            let remedy = format!(
                "Run `holdfast backup create {name} --to {target}` for a complete backup. Then put \
                 the objects back and run `holdfast backup verify {name} --from {target}`, or add \
                 --accept-data-loss to give up what is damaged."
            );
            report.add_for(&volume, draft.fact("damage", damage).remedy(remedy));
        }
        for (target, error) in backups.errors.iter().filter(|_| !backups.standby) {
            let summary = format!("The backups of volume {name} to target {target} fail.");
            report.add_for(&volume, failing(summary, error));
        }
        transfers.iter().filter_map(transfer).for_each(|draft| report.add_for(&volume, draft));
    }
}

fn failing(summary: String, error: &str) -> Draft {
    let draft = Draft::new(Cause::BackupTransfer, Severity::Warning, Place::Cluster, summary);
    draft
        .fact("error", error)
        .remedy("Do what the error says. `holdfast backup status` shows the cluster's retries.")
}

fn transfer(transfer: &Transfer) -> Option<Draft> {
    let Transfer { kind, volume, target, error, .. } = transfer;
    let summary = match kind {
        // The catalogue has this error too.
        TransferKind::Backup => return None,
        TransferKind::Protection => {
            format!("The protection of volume {volume} in backup target {target} is behind.")
        }
        TransferKind::Restore | TransferKind::Standby => {
            format!("Volume {volume} cannot copy its data from backup target {target}.")
        }
    };
    if let Some(error) = error {
        return Some(failing(summary, error));
    }
    let is_late = |lag_ms: &u64| {
        *kind == TransferKind::Protection && *lag_ms > ProtectionStatus::CURRENT_LAG_MS
    };
    let lag = format!("{} s", transfer.lag_ms.filter(is_late)? / 1000);
    let draft = Draft::new(Cause::BackupTransfer, Severity::Warning, Place::Cluster, summary);
    Some(draft.fact("lag", lag).remedy(
        "If `holdfast backup status` lists a base backup, wait for it. Otherwise, check the \
         bandwidth between the engine's node and the target.",
    ))
}
