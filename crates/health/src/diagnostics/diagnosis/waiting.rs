//! The rule that a volume whose clients have long been waiting is not healthy (ADR 0107).

use super::{Component, Draft, Evidence, Report, StripeEvidence, measurement, measurements::time};
use holdfast_api::types::{Cause, Measurement, Severity};
use holdfast_types::advice;

pub(super) fn volume(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (evidence, name) = (report.evidence, &volume.name);
    // A volume that is not being served has a critical condition already.
    if volume.not_serving.is_some() || !evidence.long_waits.contains_key(&volume.id) {
        return;
    }
    let disks = || volume.replicas.iter().map(|replica| Component::Disk(replica.drive));
    // A list of causes omits the symptoms, so only a critical cause may stand for this condition.
    let source = report.failure_at(volume.nodes().map(Component::Node).chain(disks()));
    let source = source.filter(|it| report.is_critical(it));
    volume.replicas.iter().for_each(|replica| report.escalate_slow_disk(replica.drive));
    let is_explained = source.is_some() || disks().any(|it| report.blames(it, &[Cause::SlowDisk]));
    let summary = format!("Volume {name} leaves client requests unanswered.");
    let is_restoring =
        evidence.backups.iter().any(|it| it.id == volume.id.volume() && it.backups.restoring);
    let target = if is_restoring { "the target that it is being restored from, " } else { "" };
    // The node at which a request waits may be healthy, so the condition blames none.
    let draft = Draft::new(Cause::NotServing, Severity::Critical, Component::Cluster, summary)
        .category("volumes with waiting requests")
        .symptom(is_explained)
        .follows(source)
        .facts(oldest_requests(evidence, volume))
        .remedy(format!(
            "Check {target}the disks of its replicas and the network between its nodes, which \
             `{explain}` measures. The requests complete after the repair.",
            explain = advice::explain(&name)
        ));
    report.add_for(volume, draft);
}

/// Reports a serving volume whose restricted nodes do not reach its engine.
pub(super) fn restricted_users(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (evidence, id) = (report.evidence, volume.id.volume());
    let Some(engine) = volume.engine else { return };
    // A node that has missed a failover gets no probes either, so only the engine's report counts.
    let Some(users) = evidence.cut_off_users.get(&(id, engine)) else { return };
    if volume.not_serving.is_some() || volume.id != id.first_stripe() {
        return;
    }
    let names: Vec<&str> = users.iter().map(|it| it.1.as_str()).collect();
    let (names, host) = (names.join(", "), evidence.name(engine));
    let source =
        report.failure_at(users.iter().map(|it| it.0).chain([engine]).map(Component::Node));
    let summary = format!("Volume {} cannot be reached from {names}.", volume.name);
    let draft = Draft::new(Cause::NotServing, Severity::Critical, Component::Cluster, summary)
        .category("volumes that restricted nodes cannot reach")
        .symptom(source.is_some())
        .follows(source)
        .facts(users.iter().map(|(_, name, ms)| {
            measurement(format!("time without a probe from {name}"), time(ms.saturating_mul(1000)))
        }))
        .remedy(format!(
            "Check that Holdfast runs on {names}, and check the routes, firewalls and MTU from \
             there to {host}. Detach the volume if it is no longer used there."
        ));
    report.add_for(volume, draft);
}

/// Reports a serving volume whose engine refuses some of the nodes that use it.
pub(super) fn missed_users(report: &mut Report<'_>, volume: &StripeEvidence) {
    let Some(engine) = volume.engine else { return };
    if volume.missed_users.is_empty() || volume.not_serving.is_some() {
        return;
    }
    let names: Vec<&str> = volume.missed_users.iter().map(|it| it.1.as_str()).collect();
    let (names, host) = (names.join(", "), report.evidence.name(engine));
    let summary = format!(
        "Volume {} is not served on {names}, because its engine's node {host} applies no changes \
         of the catalogue.",
        volume.name
    );
    let draft = Draft::new(Cause::NotServing, Severity::Critical, Component::Cluster, summary)
        .category("volumes that some of their nodes cannot use")
        .fact("nodes that the engine refuses", names)
        .remedy(format!(
            "Repair the data directory of {host}, or free space for it. Alternatively, disconnect \
             the volume's clients from {host}, and the engine fails over to another node."
        ));
    report.add_for(volume, draft);
}

/// The age of the volume's oldest request on each node at which clients have long been waiting.
pub(super) fn oldest_requests(evidence: &Evidence, volume: &StripeEvidence) -> Vec<Measurement> {
    let waits = evidence.long_waits.get(&volume.id).into_iter().flatten();
    let facts = waits.map(|(node, waited_ms)| {
        let label = format!("oldest request on {}", evidence.name(*node));
        measurement(label, time(waited_ms.saturating_mul(1000)))
    });
    facts.collect()
}
