//! The rule for network paths that fail their probes (ADR 0107).

use super::{
    Component, Draft, Evidence, Report, availability::common_ends, measurement, replicas::in_sync,
    waiting::oldest_requests,
};
use holdfast_api::types::{Cause, Measurement};
use holdfast_cluster::peer::{PathFault, Symptom};
use holdfast_types::{NodeId, advice};

/// A probe cannot tell a packet that is dropped from one that is queued beyond its timeout.
const CONGESTION_REMEDY: &str =
    "A congested link fails in the same way, so also check its speed, load and packet loss.";

/// All failing paths, each with the node at which it begins.
pub(super) fn faults(evidence: &Evidence) -> impl Iterator<Item = (NodeId, &PathFault)> {
    evidence.nodes.iter().flat_map(|(id, node)| node.path_faults.iter().map(move |it| (*id, it)))
}

/// Finds links that are cut, work in one direction, or drop large packets.
pub(super) fn links(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let idle = evidence.idle_nodes.iter();
    let announced = idle.flat_map(|(id, node)| node.path_faults.iter().map(move |it| (*id, it)));
    // Recent faults count towards the blame, because the paths of one node do not fail in step.
    let mut left: Vec<_> = faults(evidence)
        .chain(announced)
        .filter(|(from, it)| !report.is_starved(*from) && !report.is_starved(it.to))
        .collect();
    let blamed = common_ends(evidence, left.iter().map(|(from, it)| (*from, it.to)));
    for (node, others) in blamed {
        let own: Vec<_> =
            left.extract_if(.., |(from, it)| *from == node || it.to == node).collect();
        let component = Component::Node(node);
        let is_relevant = evidence.concerns(component) || node == evidence.me;
        if !is_relevant || !own.iter().any(|(_, it)| it.is_lasting) {
            continue;
        }
        let (name, others) = (evidence.name(node), evidence.names(others));
        let network = |state: &str| format!("the network between it and {others} {state}");
        let (problem, remedy) = match own.iter().map(|(_, it)| it.symptom).max() {
            Some(Symptom::Unresolved) => (
                format!("DNS lookups fail for the connections between it and {others}"),
                "Check the DNS records of the peer addresses (`holdfast node list`), and each name \
                 server in /etc/resolv.conf on the nodes that cannot connect."
                    .to_owned(),
            ),
            Some(Symptom::DropsLargePackets) => (
                network("drops large packets or is congested"),
                format!(
                    "Set the same MTU on the interfaces, switch ports and tunnels between {name} \
                     and {others}. Test the path with `ping -M do -s SIZE`. {CONGESTION_REMEDY}"
                ),
            ),
            Some(Symptom::BlocksNewConnections) => {
                (network("blocks new connections"), cut_remedy(&name, &others))
            }
            Some(Symptom::Cut) | None => (network("is cut"), cut_remedy(&name, &others)),
        };
        let summary = format!("Node {name} is running, but {problem}.");
        let severity = report.severity_of_failure(component);
        let subject = evidence.subject_volume();
        let waits = subject.map(|it| oldest_requests(evidence, it)).unwrap_or_default();
        let remedy = match subject.filter(|it| it.engine == Some(node) && !waits.is_empty()) {
            Some(volume) => format!(
                "{remedy} Until then, run `{}` to serve the volume from another node.",
                advice::move_engine(&volume.name, &volume.shown_id, &volume.attachment)
            ),
            None => remedy,
        };
        let draft = Draft::new(Cause::NetworkPartition, severity, component, summary)
            .facts(own.iter().map(|(from, fault)| describe(evidence, *from, fault)))
            .facts(stale_metadata(evidence))
            .facts(subject.map(in_sync))
            .facts(waits)
            .remedy(remedy);
        report.add(draft);
    }
}

/// Why this node has no working metadata group, which a cut can explain.
pub(super) fn stale_metadata(evidence: &Evidence) -> Option<Measurement> {
    Some(measurement(
        format!("metadata on {}", evidence.name(evidence.me)),
        evidence.stale.as_ref()?,
    ))
}

pub(super) fn cut_remedy(name: &str, others: &str) -> String {
    format!(
        "Check the routes, firewalls and network policies between {name} and {others}. Each node \
         must be able to connect to the peer address of every other node (`holdfast node list`). \
         {CONGESTION_REMEDY}"
    )
}

fn describe(evidence: &Evidence, from: NodeId, fault: &PathFault) -> Measurement {
    let state = match fault.symptom {
        Symptom::Cut => "no answer",
        Symptom::BlocksNewConnections => "only established connections work",
        Symptom::DropsLargePackets => "only small packets pass",
        Symptom::Unresolved => "the host name does not resolve",
    };
    let detour = fault.detour.map(|via| format!("; {} forwards metadata", evidence.name(via)));
    measurement(
        format!("connection from {} to {}", evidence.name(from), evidence.name(fault.to)),
        format!("{state}{}", detour.unwrap_or_default()),
    )
}
