//! The rule for failed restore drills.

use super::{Draft, Place, Report, VolumeEvidence};
use holdfast_api::types::{Cause, Severity};

pub(super) fn failures(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let all = evidence
        .backups
        .iter()
        .flat_map(|(name, (it, _))| it.drill_errors.iter().map(move |error| (name, error)));
    for (name, (target, error)) in all {
        let volume = VolumeEvidence { name: name.clone(), ..VolumeEvidence::default() };
        let summary = format!(
            "The last restore drill of volume {name} failed, so its newest backup in {target} may \
             not be restorable."
        );
        let remedy = format!(
            "Follow the error's advice, then run `holdfast backup drill run {name} --from {target}`."
        );
        let draft = Draft::new(Cause::Drill, Severity::Warning, Place::Cluster, summary);
        report.add_for(&volume, draft.fact("error", error.as_str()).remedy(remedy));
    }
}
