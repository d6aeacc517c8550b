//! Names the disks that still hold replicas although their node has become a tie-breaker. The planner
//! gives such a disk no new replica, but moves none away without a drain.

use super::{Component, Draft, Report};
use holdfast_api::types::{Cause, Severity};
use holdfast_cluster::peer::Subject;
use holdfast_types::advice;

pub(super) fn disks(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for (&id, disk) in evidence.disks.iter().filter(|(_, it)| it.replicas > 0) {
        let component = Component::Disk(id);
        let is_misplaced = evidence.nodes.get(&disk.node).is_some_and(|it| it.is_tie_breaker);
        let drains = [Subject::Disk(id), Subject::Node(disk.node)];
        let is_draining = drains.iter().any(|it| evidence.drains.contains_key(it));
        if is_misplaced && !is_draining && evidence.concerns(component) {
            let (name, drain) = (evidence.disk_name(id), advice::drain_disk(&id));
            let summary = format!("Disk {name} holds replicas, but its node is a tie-breaker.");
            let restart = "restart the node with `--role storage` and its disks";
            let remedy = match disk.is_unopened {
                true => format!("The node has not opened this disk, so first {restart}."),
                false => format!(
                    "Move them with `{drain}`. If no other node can take a volume's replica, lower \
                     its number of replicas. To keep them, {restart}."
                ),
            };
            let draft = Draft::new(Cause::Placement, Severity::Warning, component, summary)
                .category("disks of tie-breakers with replicas")
                .fact("replicas", disk.replicas)
                .remedy(remedy);
            report.add(draft);
        }
    }
}
