//! Rules for nodes and disks that are down, failed, full or missing.

use super::{
    Component, Draft, Evidence, Report, StripeEvidence, conditions::VOLUMES_NAMED_MAX, ephemeral,
    measurement, measurements::time, paths, replicas::in_sync,
};
use holdfast_api::types::{Cause, DiskFullness, Severity};
use holdfast_cluster::peer::{ProbeReport, Vitals};
use holdfast_local::disks::ephemeral::is_superseded;
use holdfast_types::{DriveId, NodeId, advice, size};
use std::collections::BTreeSet;

/// A disk with less available space refuses writes of ordinary size.
pub(crate) const FULL_BELOW_BYTES: u64 = 4 << 20;

const NO_QUORUM: &str =
    "The metadata group has no quorum, so volumes cannot be attached, changed or repaired.";

/// Finds nodes that are down, network partitions, and the loss of the metadata quorum.
pub(super) fn nodes(report: &mut Report<'_>) {
    let evidence = report.evidence;
    // A node is running if it has responded, or answers the pings of one that has. Without probes,
    // it also counts as running if it renews its leases with any other node.
    let is_running = |node: NodeId| {
        evidence.is_up(node)
            || paths::faults(evidence)
                .any(|(_, it)| it.to == node && (it.is_lasting || it.symptom.proves_life()))
            || evidence.probes().any(|(_, probe)| answers(probe, node))
            || misses(evidence, evidence.me, node)
                && unprobed(evidence).any(|(_, it)| it.reachable.contains(&node))
    };
    let voters = || evidence.nodes.iter().filter(|(_, node)| node.is_voter).map(|(id, _)| *id);
    let lost: Vec<NodeId> = voters().filter(|voter| !is_running(*voter)).collect();
    // A node that is cut off from the leader sees no leader, although the others have a quorum.
    let is_cut_off = voters().any(|voter| !evidence.is_up(voter) && is_running(voter))
        || paths::faults(evidence).any(|(_, it)| it.to == evidence.me && it.is_lasting)
        || paths::faults(evidence).any(|(from, it)| from == evidence.me && it.detour.is_some());
    let has_quorum =
        (evidence.stale.is_none() || is_cut_off) && lost.len() * 2 < voters().count().max(1);
    for (&id, node) in &evidence.nodes {
        let (component, name) = (Component::Node(id), &node.name);
        let breaks_quorum = !has_quorum && node.is_voter;
        if let Some(error) = node.down.as_ref().filter(|_| !is_running(id))
            && (evidence.concerns(component) || breaks_quorum)
        {
            let usual = report.severity_of_failure(component);
            let severity = if breaks_quorum { Severity::Critical } else { usual };
            let summary = match evidence.probes().any(|(_, probe)| probe.reachable.contains(&id)) {
                true => format!("Node {name} barely responds; it may be overloaded or swapping."),
                false => format!("Node {name} is down, or no other node can reach it."),
            };
            let silence = node.silent_ms.map(|ms| time(ms.saturating_mul(1000)));
            let draft = Draft::new(Cause::NodeDown, severity, component, summary)
                .fact(format!("query from {}", evidence.name(evidence.me)), error)
                .optional_fact("silent for at least", silence)
                .facts(evidence.subject_volume().map(in_sync))
                .remedy(down_node_remedy(evidence, id));
            report.add(draft);
        }
        if let Some(fault) = node.metadata_fault.as_ref().filter(|_| evidence.concerns(component)) {
            let summary = format!(
                "Node {name} cannot take part in the metadata group, or could not after a restart."
            );
            let draft = Draft::new(Cause::MetadataQuorum, Severity::Warning, component, summary)
                .category("nodes with a metadata fault")
                .fact("reason", fault)
                .remedy(format!("Repair the data directory of {name}, or free space for it."));
            report.add(draft);
        }
    }
    paths::links(report);
    partitions(report, is_running);
    let has_voters = voters().next().is_some();
    if !has_quorum && has_voters {
        let has_fault = |id: &NodeId| evidence.nodes[id].metadata_fault.is_some();
        let remedy = match voters().any(|id| has_fault(&id)) {
            true => {
                "Repair the data directories of the voters with a metadata fault, or free space for \
                 them, and do not restart those nodes before. Start any voters that are down. Attached \
                 volumes keep serving while they have a quorum of replicas. If a majority of the voters is \
                 permanently lost, see `holdfast cluster recover --help`."
            }
            false => {
                "Restart or reconnect voters until a majority of them is running. Attached volumes \
                 keep serving while they have a quorum of replicas. If the voters are permanently \
                 lost, see `holdfast cluster recover --help`."
            }
        };
        let voter_count = voters().count();
        let (severity, summary) = (Severity::Critical, NO_QUORUM.to_owned());
        let draft = Draft::new(Cause::MetadataQuorum, severity, Component::Cluster, summary)
            .category("this node has no working metadata group")
            .fact("voters running", format!("{} of {voter_count}", voter_count - lost.len()))
            .optional_fact("reason", evidence.why_outdated())
            .remedy(remedy);
        report.add(draft);
    } else if !has_quorum || evidence.start_obstacle.is_some() {
        report.add(unfinished_start(evidence, has_voters));
    }
}

fn unfinished_start(evidence: &Evidence, has_voters: bool) -> Draft {
    let summary = match has_voters {
        true => "This node is still starting, so it refuses changes.",
        false => "This node is still starting, and is not part of a cluster yet.",
    };
    Draft::new(Cause::MetadataQuorum, Severity::Critical, Component::Cluster, summary.to_owned())
        .category("this node has not finished starting")
        .optional_fact("reason", evidence.why_outdated())
        .remedy("Remove the obstacle that the reason names. The node keeps trying to join.")
}

fn down_node_remedy(evidence: &Evidence, node: NodeId) -> String {
    let has_replicas = evidence.disks.values().any(|it| it.node == node && it.replicas > 0);
    let (effect, replace) = match evidence.nodes[&node].is_tie_breaker && !has_replicas {
        true if !evidence.nodes[&node].is_voter => ("It is a tie-breaker, but has no vote.", ""),
        true => (
            "It is a tie-breaker and holds no volume data, but the metadata group lacks its vote, so \
             the next failure of a voter can stop I/O.",
            ", and start another machine with `--role tie-breaker`",
        ),
        false => (
            "Its replicas catch up when it returns, and are otherwise rebuilt elsewhere after \
             `--replace-after`.",
            "",
        ),
    };
    let remove = advice::remove_lost_node(&node);
    format!(
        "Check that the machine is up, that its Holdfast process is running, and that its network \
         works. {effect} If it and its disks are permanently lost, then run `{remove}`{replace}."
    )
}

/// Whether `node` has answered a ping during `probe`.
fn answers(probe: &ProbeReport, node: NodeId) -> bool {
    probe.round_trips.iter().any(|(peer, _)| *peer == node)
}

/// The vitals of the nodes that have no probe result.
fn unprobed(evidence: &Evidence) -> impl Iterator<Item = (NodeId, &Vitals)> {
    let nodes = evidence.nodes.iter().filter(|(_, node)| node.probe.is_none());
    nodes.filter_map(|(id, node)| Some((*id, node.vitals.as_ref()?)))
}

/// Whether `from` has heard nothing from `to` for some seconds.
fn misses(evidence: &Evidence, from: NodeId, to: NodeId) -> bool {
    let vitals = evidence.nodes.get(&from).and_then(|node| node.vitals.as_ref());
    vitals.is_some_and(|it| it.unreachable.iter().any(|(peer, _)| *peer == to))
}

/// Finds seeds that have never joined. A seed's address may be spelt differently from its node's
/// advertised address, so this compares counts instead of addresses.
pub(super) fn seeds(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let joined: BTreeSet<&str> =
        evidence.nodes.values().map(|node| node.address.as_str()).collect();
    let lists = evidence.nodes.values().filter_map(|node| Some(&node.vitals.as_ref()?.seeds));
    let Some(seeds) = lists.max_by_key(|seeds| seeds.len()) else { return };
    let missing = seeds.len().saturating_sub(joined.len() + evidence.omitted_nodes);
    if missing == 0
        || evidence.subject_volume().is_some_and(|it| it.replicas.len() >= it.replicas_wanted)
    {
        return;
    }
    let unknown: Vec<_> =
        seeds.iter().map(String::as_str).filter(|it| !joined.contains(it)).collect();
    let summary =
        format!("The cluster is incomplete: {missing} of its {} seeds never joined.", seeds.len());
    let draft = Draft::new(Cause::SeedMissing, Severity::Warning, Component::Cluster, summary)
        .category("a seed has never joined")
        .fact("seeds that no node advertises", unknown.join(", "))
        .remedy(
            "Start the missing node, and read its log if it does not join. If the address is not \
             needed, remove it from `--seed` on every node.",
        );
    report.add(draft);
}

/// Finds nodes that refuse all new clients of a protocol, because its access file is unusable.
pub(super) fn access_files(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for (&id, node) in evidence.concerned_nodes() {
        let component = Component::Node(id);
        for (protocol, error) in node.vitals.iter().flat_map(|it| &it.unusable_files) {
            let summary = format!(
                "Node {} refuses new {protocol} connections, because it cannot use its access file.",
                node.name
            );
            let draft = Draft::new(Cause::AccessFile, Severity::Warning, component, summary)
            .category(&format!("nodes that refuse {protocol} clients"))
            .fact("error", error)
            .remedy(
                "Correct the file. The node reads it for each connection, and needs no restart.",
            );
            report.add(draft);
        }
    }
}

/// Finds running nodes that cannot reach each other.
fn partitions(report: &mut Report<'_>, is_running: impl Fn(NodeId) -> bool) {
    let evidence = report.evidence;
    let mut cuts = Vec::new();
    for (from, probe) in evidence.probes() {
        // Skip CPU-starved nodes, which miss lease renewals although the network works.
        let cut = probe.unreachable.iter().filter(|(to, _)| {
            let is_starved = report.is_starved(from) || report.is_starved(*to);
            is_running(*to) && !answers(probe, *to) && !is_starved
        });
        cuts.extend(cut.map(|(to, error)| (from, *to, error)));
    }
    for (from, vitals) in unprobed(evidence) {
        // Between responding nodes, the loss must be mutual: a restarted node looks unreachable to
        // the others until they reconnect, but reports no unreachable peers itself.
        let cut = vitals.unreachable.iter().filter(|(to, _)| {
            is_running(*to) && (!evidence.is_up(*to) || misses(evidence, *to, from))
        });
        cuts.extend(cut.map(|(to, error)| (from, *to, error)));
    }
    // A link that the subject does not use still explains why a node has not responded.
    cuts.retain(|(from, to, _)| {
        evidence.concerns(Component::Node(*to))
            && (evidence.concerns(Component::Node(*from)) || !evidence.is_up(*to))
    });
    cuts.retain(|(from, to, _)| !report.is_partitioned(*from) && !report.is_partitioned(*to));
    for (node, others) in common_ends(evidence, cuts.iter().map(|(from, to, _)| (*from, *to))) {
        let (component, name) = (Component::Node(node), evidence.name(node));
        let others = evidence.names(others);
        let summary =
            format!("Node {name} is running, but the network between it and {others} is cut.");
        let errors = cuts.iter().filter(|(from, to, _)| node == *from || node == *to);
        let errors = errors.map(|(from, to, error)| {
            let (from, to) = (evidence.name(*from), evidence.name(*to));
            measurement(format!("connection from {from} to {to}"), error)
        });
        let severity = report.severity_of_failure(component);
        let draft = Draft::new(Cause::NetworkPartition, severity, component, summary)
            .facts(errors)
            .facts(paths::stale_metadata(evidence))
            .facts(evidence.subject_volume().map(in_sync))
            .remedy(paths::cut_remedy(&name, &others));
        report.add(draft);
    }
}

/// Explains bad links by as few nodes as possible, and returns each with the other ends of its
/// links. Of two equally suspect nodes, it blames an idle compute node, then the one that could not
/// be reached, then the one that does not run the subject's engine, and then the one to which this
/// node's path fails.
pub(super) fn common_ends(
    evidence: &Evidence,
    links: impl Iterator<Item = (NodeId, NodeId)>,
) -> Vec<(NodeId, BTreeSet<NodeId>)> {
    let (mut links, mut blamed): (Vec<_>, _) = (links.collect(), Vec::new());
    let engine = evidence.subject_volume().and_then(|volume| volume.engine);
    loop {
        let others = |node: NodeId| -> BTreeSet<NodeId> {
            let touching = links.iter().filter(|(from, to)| node == *from || node == *to);
            touching.map(|(from, to)| if node == *from { *to } else { *from }).collect()
        };
        let ends = links.iter().flat_map(|(from, to)| [*from, *to]);
        let suspicion = |node: &NodeId| {
            let inbound = links.iter().filter(|(_, to)| to == node).count();
            let own = evidence.nodes.get(&evidence.me);
            let is_far_end = own.is_some_and(|me| me.path_faults.iter().any(|it| it.to == *node));
            let is_idle = evidence.idle_nodes.contains_key(node);
            (others(*node).len(), is_idle, inbound, Some(*node) != engine, is_far_end)
        };
        let Some(node) = ends.max_by_key(suspicion) else { return blamed };
        blamed.push((node, others(node)));
        links.retain(|(from, to)| node != *from && node != *to);
    }
}

/// A failed disk may still serve, and the evidence may cover only some of its volumes. The advice is
/// therefore never to give it up before the cluster has let go of it (ADR 0101).
fn failed_disk_remedy(evidence: &Evidence, drive: DriveId, node: &str) -> String {
    let has_no_other_copy = |volume: &&StripeEvidence| {
        volume.replicas.iter().any(|it| it.drive == drive && it.voter)
            && !volume.replicas.iter().any(|it| it.drive != drive && it.is_in_sync())
    };
    let shown = evidence.volumes.iter().filter(|it| it.is_shown);
    let names: BTreeSet<&str> =
        shown.filter(has_no_other_copy).map(|it| it.name.as_str()).collect();
    let more = if names.len() > VOLUMES_NAMED_MAX { " and others" } else { "" };
    let names = Vec::from_iter(names.into_iter().take(VOLUMES_NAMED_MAX)).join(", ");
    let warning = match names.is_empty() {
        true => String::new(),
        false => format!("The disk may hold the only current copy of {names}{more}. "),
    };
    format!(
        "{warning}Check the kernel log on {node}, and reconnect the disk if it is missing. \
         Replicas that have a readable copy are rebuilt as soon as another disk can take them \
         (`holdfast disk add`). Keep the disk and its contents until its volumes are healthy, and \
         then run `{remove_disk}`.",
        remove_disk = advice::remove_disk(&drive)
    )
}

/// Finds disks that have failed or are full.
pub(super) fn disks(report: &mut Report<'_>) {
    let evidence = report.evidence;
    let concerned = evidence.disks.iter().filter(|it| evidence.concerns(Component::Disk(*it.0)));
    for (&id, disk) in concerned {
        let (component, name, node) =
            (Component::Disk(id), evidence.disk_name(id), evidence.name(disk.node));
        let is_full = disk.available_bytes.is_some_and(|bytes| bytes < FULL_BELOW_BYTES);
        if let Some(failure) = &disk.failure {
            let (state, remedy) = match disk.is_wiped {
                true => ("is ephemeral, and was wiped", ephemeral::disk_remedy(evidence, id)),
                false => ("has failed or is missing", failed_disk_remedy(evidence, id, &node)),
            };
            let summary = format!("Disk {name} {state}.");
            let severity = match is_superseded(&evidence.catalogue, id) {
                true => Severity::Info,
                false => report.severity_of_failure(component),
            };
            let draft = Draft::new(Cause::DiskFailed, severity, component, summary)
                .fact("error", failure)
                .facts(evidence.subject_volume().map(in_sync))
                .remedy(remedy);
            report.add(draft);
        } else if is_full || disk.fullness != DiskFullness::Room {
            let (severity, category, state) = match disk.fullness {
                _ if is_full => (Severity::Critical, "full disks", "full, and refuses new data"),
                DiskFullness::Full => (Severity::Warning, "full disks", "above its full threshold"),
                _ => (Severity::Warning, "nearly full disks", "nearly full"),
            };
            let first = match disk.trash_bytes {
                Some(_) => {
                    "Purge volumes from the trash (`holdfast volume list --deleted`, `holdfast \
                     volume purge`). If that is not enough, add"
                }
                None => "Add",
            };
            let summary = format!("Disk {name} is {state}.");
            let draft = Draft::new(Cause::DiskFull, severity, component, summary)
                .category(category)
                .optional_fact("used", disk.used_percent.map(|used| format!("{used} %")))
                .optional_fact("available", disk.available_bytes.map(size::show))
                .optional_fact("snapshots", disk.snapshot_warning.as_ref())
                .optional_fact("in the trash", disk.trash_bytes.map(size::show))
            .remedy(format!(
                "{first} a disk to {node} (`holdfast disk add`), delete volumes or snapshots, run \
                     `fstrim` on the clients, or free space on the disk's file system."
            ));
            report.add(draft);
        }
    }
}
