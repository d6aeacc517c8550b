//! The rule for failed restore drills.

use super::{Draft, Place, Report, VolumeEvidence};
use holdfast_api::types::{Cause, Severity};

pub(super) fn volume(report: &mut Report<'_>, volume: &VolumeEvidence) {
    let name = &volume.name;
    for (target, error) in &volume.backups.drill_errors {
        let summary = format!(
            "The last restore drill of volume {name} failed, so its newest backup in {target} may \
             not be restorable."
        );
        let remedy = format!(
            "Follow the error's advice, then run `holdfast backup drill run {name} --from {target}`."
        );
        let draft = Draft::new(Cause::Drill, Severity::Critical, Place::Cluster, summary);
        report.add_for(volume, draft.fact("error", error.as_str()).remedy(remedy));
    }
}
