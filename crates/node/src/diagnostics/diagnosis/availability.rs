//! Rules for what is down, failed, full or missing.

use super::{
    Draft, Evidence, Place, ReplicaEvidence, Report, VolumeEvidence, measurement,
    measurements::{bytes, time},
};
use crate::peer::ProbeReport;
use holdfast_api::types::{Cause, HealthState, Measurement, Severity};
use holdfast_types::NodeId;
use std::collections::BTreeSet;

/// A disk with less available space refuses writes of ordinary size.
const FULL_BELOW_BYTES: u64 = 4 << 20;
/// The state of a volume whose engine cannot start without its key contains these words.
const WAITING_FOR_KEY: &str = "waiting for its key";

/// Finds nodes that are down, network partitions, and the loss of the metadata quorum.
pub(super) fn nodes(report: &mut Report<'_>) {
    let evidence = report.evidence;
    // A node is running if it has responded, or answers the pings of one that has.
    let is_running = |node: NodeId| {
        evidence.is_up(node) || evidence.probes().any(|(_, probe)| answers(probe, node))
    };
    let voters = || evidence.nodes.iter().filter(|(_, node)| node.is_voter).map(|(id, _)| *id);
    let lost: Vec<NodeId> = voters().filter(|voter| !is_running(*voter)).collect();
    // A node that is cut off from the leader knows of none, although the others have a quorum.
    let is_cut_off = voters().any(|voter| !evidence.is_up(voter) && is_running(voter));
    let has_quorum =
        (evidence.stale.is_none() || is_cut_off) && lost.len() * 2 < voters().count().max(1);
    for (&id, node) in &evidence.nodes {
        let (place, name) = (Place::Node(id), &node.name);
        let breaks_quorum = !has_quorum && node.is_voter;
        if let Some(error) = node.down.as_ref().filter(|_| !is_running(id))
            && (evidence.concerns(place) || breaks_quorum)
        {
            let severity =
                if breaks_quorum { Severity::Critical } else { report.severity_of_failure(place) };
            let summary = match evidence.probes().any(|(_, probe)| probe.reachable.contains(&id)) {
                true => format!("Node {name} barely responds; it may be overloaded or swapping."),
                false => format!("Node {name} is down, or no other node can reach it."),
            };
            let silence = node.silent_ms.map(|ms| time(ms.saturating_mul(1000)));
            let draft = Draft::new(Cause::NodeDown, severity, place, summary)
                .fact(format!("query from {}", evidence.name(evidence.me)), error)
                .facts(silence.map(|time| measurement("silent for at least", time)))
                .facts(evidence.subject_volume().map(in_sync))
                .remedy(format!(
                    "Check that the machine is up, that its Holdfast process is running, and that \
                     its network works. Its replicas catch up when it returns, and are otherwise \
                     rebuilt elsewhere after `--replace-after`. If it is permanently lost, then \
                     run `holdfast node remove {name} --force`."
                ));
            report.add(draft);
        }
        if let Some(fault) = node.metadata_fault.as_ref().filter(|_| evidence.concerns(place)) {
            let summary = format!("Node {name} cannot take part in the metadata group.");
            let draft = Draft::new(Cause::MetadataQuorum, Severity::Warning, place, summary)
                .fact("reason", fault)
                .remedy(format!("Repair the data directory of {name}, or free space for it."));
            report.add(draft);
        }
    }
    partitions(report, is_running);
    if !has_quorum {
        let summary = "The metadata group has no quorum, so volumes cannot be attached, changed \
                       or repaired.";
        let voter_count = voters().count();
        let draft =
            Draft::new(Cause::MetadataQuorum, Severity::Critical, Place::Cluster, summary.into())
                .fact("voters running", format!("{} of {voter_count}", voter_count - lost.len()))
                .facts(evidence.stale.as_ref().map(|reason| measurement("reason", reason)))
                .remedy(
                    "Restart or reconnect voters until a majority of them is running. Attached \
                     volumes keep serving while they have a quorum of replicas. If the voters are \
                     permanently lost, see `holdfast cluster recover --help`.",
                );
        report.add(draft);
    }
}

/// Whether `node` has answered a ping during `probe`.
fn answers(probe: &ProbeReport, node: NodeId) -> bool {
    probe.round_trips.iter().any(|(peer, _)| *peer == node)
}

/// Finds running nodes that cannot reach each other.
fn partitions(report: &mut Report<'_>, is_running: impl Fn(NodeId) -> bool) {
    let evidence = report.evidence;
    let mut cuts = Vec::new();
    for (from, probe) in evidence.probes() {
        // A starved node misses lease renewals although the network works.
        let is_starved = |node: NodeId| report.blames(Place::Node(node), &[Cause::Cpu]);
        let cut = probe.unreachable.iter().filter(|(to, _)| {
            is_running(*to) && !answers(probe, *to) && !is_starved(from) && !is_starved(*to)
        });
        cuts.extend(cut.map(|(to, error)| (from, *to, error)));
    }
    // A link that the subject does not use still explains why a node has not responded.
    cuts.retain(|(from, to, _)| {
        evidence.concerns(Place::Node(*to))
            && (evidence.concerns(Place::Node(*from)) || !evidence.is_up(*to))
    });
    for (node, others) in common_ends(evidence, cuts.iter().map(|(from, to, _)| (*from, *to))) {
        let (place, name) = (Place::Node(node), evidence.name(node));
        let others = evidence.names(others);
        let summary =
            format!("Node {name} is running, but the network between it and {others} is cut.");
        let errors = cuts.iter().filter(|(from, to, _)| node == *from || node == *to);
        let errors = errors.map(|(from, to, error)| {
            measurement(
                format!("connection from {} to {}", evidence.name(*from), evidence.name(*to)),
                error,
            )
        });
        let draft =
            Draft::new(Cause::NetworkPartition, report.severity_of_failure(place), place, summary)
                .facts(errors)
                .facts(evidence.stale.as_ref().map(|reason| {
                    measurement(format!("metadata on {}", evidence.name(evidence.me)), reason)
                }))
                .facts(evidence.subject_volume().map(in_sync))
                .remedy(format!(
                    "Check the routes, firewalls and network policies between {name} and {others}. \
                 Each node must be able to connect to the peer address of every other node \
                 (`holdfast node list`)."
                ));
        report.add(draft);
    }
}

/// Explains bad links by as few nodes as possible, and returns each with the other ends of its
/// links. Of two equally suspect nodes, it blames the one that could not be reached, and otherwise
/// the one that does not run the subject's engine.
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
            (others(*node).len(), inbound, Some(*node) != engine)
        };
        let Some(node) = ends.max_by_key(suspicion) else { return blamed };
        blamed.push((node, others(node)));
        links.retain(|(from, to)| node != *from && node != *to);
    }
}

/// Finds disks that have failed or are full.
pub(super) fn disks(report: &mut Report<'_>) {
    let evidence = report.evidence;
    for (&id, disk) in evidence.disks.iter().filter(|(id, _)| evidence.concerns(Place::Disk(**id)))
    {
        let (place, name, node) =
            (Place::Disk(id), evidence.disk_name(id), evidence.name(disk.node));
        let is_full = disk.available_bytes.is_some_and(|bytes| bytes < FULL_BELOW_BYTES);
        if let Some(failure) = &disk.failure {
            let summary = format!("Disk {name} has failed or is missing.");
            let draft =
                Draft::new(Cause::DiskFailed, report.severity_of_failure(place), place, summary)
                    .fact("error", failure)
                    .facts(evidence.subject_volume().map(in_sync))
                    .remedy(format!(
                        "Check the kernel log on {node}, and reconnect or replace the disk. Its \
                     replicas are rebuilt as soon as another disk can take them (`holdfast disk \
                     add`). Then run `holdfast disk remove {id}`."
                    ));
            report.add(draft);
        } else if is_full || disk.is_nearly_full {
            let (severity, summary) = match is_full {
                true => (Severity::Critical, format!("Disk {name} is full, and refuses new data.")),
                false => (Severity::Warning, format!("Disk {name} is nearly full.")),
            };
            let draft = Draft::new(Cause::DiskFull, severity, place, summary)
                .facts(disk.used_percent.map(|used| measurement("used", format!("{used} %"))))
                .facts(disk.available_bytes.map(|free| measurement("available", bytes(free))))
                .facts(disk.snapshot_warning.as_ref().map(|text| measurement("snapshots", text)))
                .remedy(format!(
                    "Add a disk to {node} (`holdfast disk add`), delete volumes or snapshots, run \
                     `fstrim` on the clients, or free space on the disk's file system."
                ));
            report.add(draft);
        }
    }
}

fn in_sync(volume: &VolumeEvidence) -> Measurement {
    let count = volume.replicas.iter().filter(|replica| replica.is_in_sync()).count();
    measurement("replicas in sync", format!("{count} of {}", volume.replicas_wanted))
}

impl ReplicaEvidence {
    pub(super) fn is_in_sync(&self) -> bool {
        self.voter && matches!(self.state.as_str(), "streaming" | "idle")
    }

    /// Whether it is being brought in sync. That includes a learner that already streams.
    fn is_rebuilding(&self) -> bool {
        let states = ["creating", "joining", "catching-up", "streaming", "idle"];
        !self.is_in_sync() && states.contains(&self.state.as_str())
    }

    fn is_available(&self) -> bool {
        self.is_in_sync() || self.is_rebuilding() || matches!(&*self.state, "slow" | "at-risk")
    }
}

/// Finds why a volume is not served, or lacks replicas.
pub(super) fn volume(report: &mut Report<'_>, volume: &VolumeEvidence) {
    let (evidence, name) = (report.evidence, &volume.name);
    let lacks_key = key(report, volume);
    let voters = || volume.replicas.iter().filter(|replica| replica.voter);
    let available = voters().filter(|replica| replica.is_available()).count();
    let lacks_quorum = available * 2 < voters().count();
    if lacks_quorum {
        let summary = format!("Volume {name} has too few replicas available to serve I/O.");
        let draft = Draft::new(Cause::ReplicaQuorum, Severity::Critical, Place::Cluster, summary)
            .facts(voters().map(|replica| replica_state(evidence, replica)))
            .remedy(format!(
                "Bring back the nodes or disks of the unavailable replicas, and I/O resumes by \
                 itself. If they are permanently lost, `holdfast volume recover {name}` shows what \
                 can be recovered."
            ));
        report.add_for(volume, draft);
    }
    let engine_is_down = volume.engine.is_some_and(|node| !evidence.is_up(node));
    if let Some(state) = volume.not_serving.as_ref().filter(|_| !lacks_key && !lacks_quorum) {
        let (summary, remedy) = match volume.engine.map(|node| evidence.name(node)) {
            Some(node) if engine_is_down => (
                format!("Volume {name} is attached to {node}, which does not respond."),
                format!("Bring {node} back, or run `holdfast volume attach {name} --node NODE`."),
            ),
            Some(node) => (
                format!("Volume {name} is attached to {node}, but is not served yet."),
                format!("If this persists, read `holdfast events` and the log of {node}."),
            ),
            None => (
                format!("Volume {name} cannot be attached yet."),
                "Wait for the operation to finish; `holdfast events` reports it.".to_owned(),
            ),
        };
        let place = volume.engine.map_or(Place::Cluster, Place::Node);
        let draft = Draft::new(Cause::NotServing, Severity::Critical, place, summary);
        report.add_for(volume, draft.fact("state", state).remedy(remedy));
    }
    if volume.health.state != HealthState::Healthy {
        volume.replicas.iter().for_each(|replica| out_of_sync(report, volume, replica));
        placement(report, volume);
    }
}

fn replica_state(evidence: &Evidence, replica: &ReplicaEvidence) -> Measurement {
    let role = if replica.voter { "" } else { " (learner)" };
    measurement(
        format!("replica on {}", evidence.name(replica.node)),
        format!("{}{role}", replica.state),
    )
}

/// Returns whether a missing key keeps the volume from being served.
fn key(report: &mut Report<'_>, volume: &VolumeEvidence) -> bool {
    let (evidence, name) = (report.evidence, &volume.name);
    let failed = volume.keys.iter().filter_map(|(node, error)| Some((*node, error.as_ref()?)));
    let mut failed: Vec<(NodeId, &String)> = failed.collect();
    if failed.is_empty() {
        let waiting = volume.not_serving.as_ref().filter(|state| state.contains(WAITING_FOR_KEY));
        failed.extend(volume.engine.zip(waiting));
    }
    let Some((first, _)) = failed.first() else { return false };
    let blocks = failed.len() >= volume.keys.len();
    let (severity, place) = (
        if blocks { Severity::Critical } else { Severity::Warning },
        if failed.len() == 1 { Place::Node(*first) } else { Place::Cluster },
    );
    let nodes = evidence.names(failed.iter().map(|(node, _)| *node));
    let summary =
        format!("Volume {name} cannot be served on {nodes}, where its key is unavailable.");
    let errors = failed.iter().map(|(node, error)| measurement(evidence.name(*node), error));
    let draft = Draft::new(Cause::KeyUnavailable, severity, place, summary).facts(errors).remedy(
        "Give the node the wrapping key that `holdfast volume show` names (`--wrapping-key`), or \
         restore its access to the key server. Alternatively, attach the volume to a node that has \
         the key.",
    );
    report.add_for(volume, draft);
    blocks
}

/// Reports a replica that is not in sync, unless the cause has already been found.
fn out_of_sync(report: &mut Report<'_>, volume: &VolumeEvidence, replica: &ReplicaEvidence) {
    let (evidence, name, node) =
        (report.evidence, &volume.name, report.evidence.name(replica.node));
    let place = Place::Node(replica.node);
    let of_node = [Cause::NodeDown, Cause::NetworkPartition, Cause::SlowNetwork, Cause::Cpu];
    let of_disk = [Cause::DiskFailed, Cause::DiskFull, Cause::SlowDisk];
    let engine_is_cut_off = volume
        .engine
        .is_some_and(|engine| report.blames(Place::Node(engine), &[Cause::NetworkPartition]));
    let is_explained = report.blames(place, &of_node)
        || report.blames(Place::Disk(replica.disk), &of_disk)
        || (engine_is_cut_off && replica.state == "down");
    let mut rebuilds = evidence.rebuilds.iter();
    let rebuild = rebuilds.find(|it| (it.volume, it.node) == (volume.id, replica.node));
    let draft = if replica.is_rebuilding() && (rebuild.is_some() || !is_explained) {
        let summary = format!("The replica of volume {name} on {node} is being rebuilt.");
        let mut draft = Draft::new(Cause::Rebuild, Severity::Warning, place, summary)
            .facts([in_sync(volume), replica_state(evidence, replica)])
            .remedy(
                "No action is needed. The rebuild shares disks and the network with clients and \
                 yields to them, so latency may be higher until it ends. `holdfast top` shows its \
                 progress.",
            );
        if let Some(rebuild) = rebuild {
            let progress = rebuild.progress;
            let left = progress.left_s.map(|s| time(s.saturating_mul(1_000_000)));
            draft = draft
                .facts(rebuild.source.map(|source| measurement("source", evidence.name(source))))
                .fact(
                    "progress",
                    format!("{} % at {}/s", progress.percent, bytes(progress.bytes_per_s)),
                )
                .facts(left.map(|left| measurement("time left", left)));
        }
        draft
    } else if !replica.is_in_sync() && !is_explained {
        let summary = format!("The replica of volume {name} on {node} is not in sync.");
        Draft::new(Cause::Replica, report.severity_of_failure(place), place, summary)
            .facts([replica_state(evidence, replica)])
            .fact("health", &volume.health.reason)
            .remedy(format!(
                "The replica rejoins or is replaced automatically. If this persists, read \
                 `holdfast events` and the log of {node}."
            ))
    } else {
        return;
    };
    report.add_for(volume, draft);
}

/// Reports a replica that the volume should have and that no disk has taken.
fn placement(report: &mut Report<'_>, volume: &VolumeEvidence) {
    if volume.replicas.len() >= volume.replicas_wanted {
        return;
    }
    let (name, have) = (&volume.name, volume.replicas.len());
    let summary = format!(
        "Volume {name} has {have} of {} replicas, and no disk has taken another one.",
        volume.replicas_wanted
    );
    let draft = Draft::new(Cause::Placement, Severity::Warning, Place::Cluster, summary)
        .facts([in_sync(volume)])
        .facts(volume.placement_problem.as_ref().map(|problem| measurement("reason", problem)))
        .remedy(format!(
            "Add or uncordon a node, add a disk (`holdfast disk add`), or relax the volume's \
             placement rules. `holdfast volume show {name}` lists them."
        ));
    report.add_for(volume, draft);
}
