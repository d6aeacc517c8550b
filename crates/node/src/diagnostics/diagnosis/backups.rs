//! Rules for what a volume's restore or its role as a standby prevents or slows down.

use super::{Draft, Place, Report, VolumeEvidence};
use holdfast_api::types::{Cause, Severity};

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
