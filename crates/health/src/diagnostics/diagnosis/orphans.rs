//! Names the volumes that are on disks but not in the catalogue (ADR 0102).

use super::{Component, Draft, Report};
use holdfast_api::types::{Cause, Severity};

pub(super) fn nodes(report: &mut Report<'_>) {
    let evidence = report.evidence;
    // Orphans are expected after `cluster recover`, and a restored disk brings back deleted volumes.
    let severity = if evidence.is_catalogue_outdated { Severity::Warning } else { Severity::Info };
    for (&id, node) in evidence.nodes.iter().filter(|_| evidence.subject_volume().is_none()) {
        let Some(vitals) = node.vitals.as_ref().filter(|it| !it.orphans.is_empty()) else {
            continue;
        };
        let (name, orphans) = (&node.name, vitals.orphans.join(", "));
        let summary =
            format!("Node {name} holds volumes that the catalogue does not list: {orphans}.");
        let draft = Draft::new(Cause::Orphans, severity, Component::Node(id), summary)
            .category("nodes with unlisted volumes")
            .remedy(
                "List them with `holdfast volume adopt`, and adopt each. Then delete those that \
                 you no longer need.",
            );
        report.add(draft);
    }
}
