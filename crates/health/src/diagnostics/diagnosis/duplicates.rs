//! Names the restricted nodes whose identity two running machines have (ADR 0124).

use super::{Component, Draft, Report};
use holdfast_api::types::{Cause, Severity};
use holdfast_cluster::peer::Subject;

pub(super) fn nodes(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let duplicates = evidence.duplicate_nodes.iter();
    for (&id, (name, from)) in duplicates.filter(|_| evidence.subject_volume().is_none()) {
        let summary = format!(
            "Two machines have the identity of node {name}, because its data directory or its token was copied. \
             The second one is not served."
        );
        // The served machine works, so the condition blames no component.
        let draft = Draft::new(Cause::DuplicateNode, Severity::Warning, Component::Cluster, summary)
            .category("nodes whose identity a second machine has copied")
            .fact("the second machine connects from or through", from)
            .remedy(
                "Stop the copy, delete its data directory, and give it its own name and token. If \
                 the refused machine is the one to keep, stop the other one, and then restart its node.",
            );
        report.add_about(Subject::Node(id), name, draft);
    }
}
