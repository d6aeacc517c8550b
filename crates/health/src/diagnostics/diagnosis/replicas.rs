//! Rules for a volume's availability and redundancy, from which its health follows.

use super::{
    Component, Draft, Evidence, FULL_BELOW_BYTES, ReplicaEvidence, Report, StripeEvidence,
    blind_spots, ephemeral, measurement,
    measurements::time,
    tasks::{has_paused, see_volume},
};
use holdfast_api::types::{Cause, DiskFullness, Measurement, ReplicaState, Severity};
use holdfast_cluster::peer::{ObstacleKind, Subject, TaskKind};
use holdfast_meta::{Doubt, planner::Refusal};
use holdfast_types::{NodeId, advice, size};

pub(super) fn in_sync(volume: &StripeEvidence) -> Measurement {
    let (have, wanted) = (volume.in_sync(), volume.replicas_wanted);
    measurement("replicas in sync", format!("{have} ({wanted} desired)"))
}

impl StripeEvidence {
    pub(super) fn in_sync(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.is_in_sync()).count()
    }

    /// Whether less than a majority of the desired replicas is in sync.
    pub(super) fn lacks_majority(&self) -> bool {
        self.in_sync() * 2 <= self.replicas_wanted
    }

    /// Whether the volume should have several replicas, and only one is in sync.
    fn runs_on_one_copy(&self) -> bool {
        self.in_sync() == 1 && self.replicas_wanted > 1
    }

    /// Whether the volume has current data, but its writes wait for more replicas.
    fn is_below_minimum(&self) -> bool {
        self.is_writable && (1..self.min_replicas).contains(&self.in_sync())
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &ReplicaEvidence> {
        self.replicas.iter().filter(|replica| replica.voter)
    }

    fn lacks_quorum(&self) -> bool {
        self.voters().filter(|replica| replica.is_available()).count() * 2 < self.voters().count()
    }

    /// The nodes and disks of the replicas that are not in sync.
    fn suspects(&self) -> impl Iterator<Item = Component> {
        self.replicas.iter().filter(|it| !it.is_in_sync()).flat_map(ReplicaEvidence::components)
    }

    fn severity_of_missing_replica(&self) -> Severity {
        if self.lacks_majority() { Severity::Critical } else { Severity::Warning }
    }
}

impl ReplicaEvidence {
    pub(super) fn is_in_sync(&self) -> bool {
        self.voter && self.state.is_current()
    }

    /// Whether the replica is being brought in sync. That includes a learner that already streams.
    pub(crate) fn is_rebuilding(&self) -> bool {
        use ReplicaState::{CatchingUp, Creating, Idle, Joining, Streaming};
        !self.is_in_sync()
            && matches!(self.state, Creating | Joining | CatchingUp | Streaming | Idle)
    }

    fn components(&self) -> [Component; 2] {
        [Component::Node(self.node), Component::Disk(self.drive)]
    }

    pub(super) fn lacks_space(&self, evidence: &Evidence) -> bool {
        let available = evidence.disks.get(&self.drive).and_then(|disk| disk.available_bytes);
        self.is_part_full || available.is_some_and(|bytes| bytes < FULL_BELOW_BYTES)
    }

    fn is_available(&self) -> bool {
        self.is_in_sync()
            || self.is_rebuilding()
            || matches!(self.state, ReplicaState::Slow | ReplicaState::AtRisk)
    }
}

/// A critical condition of a volume that blames no single component.
#[track_caller]
fn critical(cause: Cause, summary: String) -> Draft {
    Draft::new(cause, Severity::Critical, Component::Cluster, summary)
}

/// Finds why a volume is not served, or lacks replicas.
pub(super) fn volume(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (evidence, name) = (report.evidence, &volume.name);
    if !volume.missing_stripes.is_empty() {
        return missing_stripes(report, volume);
    }
    if ephemeral::lost_volume(report, volume) {
        return;
    }
    let lacks_key = key(report, volume);
    let recover = advice::recover(name);
    let diverged = || volume.replicas.iter().filter(|it| it.doubt == Some(Doubt::Diverged));
    if diverged().next().is_some() {
        let summary =
            format!("Volume {name} cannot be served, because its replicas have diverged.");
        let nodes = evidence.names(diverged().map(|it| it.node));
        let draft = critical(Cause::ReplicaQuorum, summary)
            .fact("acknowledged writes that the others lack", nodes)
            .remedy(format!(
                "The volume has continued from a machine or a disk that was rolled back. Run \
                 `{recover}`, and choose the history to keep."
            ));
        return report.add_for(volume, draft);
    }
    let lacks_quorum = volume.lacks_quorum();
    if lacks_quorum {
        let summary = format!("Volume {name} has too few replicas available to serve I/O.");
        let draft = critical(Cause::ReplicaQuorum, summary)
            .follows(report.failure_at(volume.suspects()))
            .facts(volume.voters().map(|replica| replica_state(evidence, replica)))
            .remedy(ephemeral::quorum_remedy(evidence, volume).unwrap_or_else(|| {
                format!(
                    "Bring back the nodes or disks of the unavailable replicas, and I/O resumes by \
                 itself. If they are permanently lost, `{recover}` shows what can be recovered."
                )
            }));
        report.add_for(volume, draft);
    } else {
        copies(report, volume);
    }
    space(report, volume);
    if !lacks_key {
        not_serving(report, volume);
    }
    if volume.awaits_revert {
        let summary = format!("Volume {name} cannot be attached until it has been reverted.");
        let is_stuck = lacks_quorum || has_paused(evidence, volume.id.volume(), TaskKind::Snapshot);
        let wait = "Wait for the revert to finish; `holdfast events` reports it.";
        let draft = Draft::new(Cause::Snapshot, Severity::Info, Component::Cluster, summary)
            .category("volumes that are being reverted")
            .facts([in_sync(volume)])
            .remedy(if is_stuck { see_volume(name) } else { wait.to_owned() });
        report.add_for(volume, draft);
    }
    if volume.in_sync() < volume.replicas_wanted {
        let others = volume.replicas.iter().filter(|replica| !replica.is_in_sync());
        others.for_each(|replica| out_of_sync(report, volume, replica));
        placement(report, volume);
    }
}

/// Reports an attached volume whose engine does not answer requests.
fn not_serving(report: &mut Report<'_>, volume: &StripeEvidence) {
    let (Some(engine), Some(state)) = (volume.engine, &volume.not_serving) else { return };
    let (evidence, name, component) = (report.evidence, &volume.name, Component::Node(engine));
    let (node, caveat) = (evidence.name(engine), blind_spots::caveat(evidence));
    let attach = advice::take_over(name, &volume.shown_id, &volume.attachment);
    let (summary, remedy) = match evidence.is_up(engine) {
        false if report.is_partitioned(engine) => (
            format!(
                "Volume {name} is attached to {node}, which is running but does not respond, so it \
                 is unknown whether the volume is being served."
            ),
            format!(
                "Repair the network of {node}. Run `{attach}` only if the clients on {node} hang, \
                 because it disconnects them."
            ),
        ),
        false => (
            format!("Volume {name} is attached to {node}, which does not respond.{caveat}"),
            format!("Bring {node} back, or run `{attach}`."),
        ),
        true => (
            format!("Volume {name} is attached to {node}, but is not being served."),
            format!("If this persists, read `holdfast events` and the log of {node}."),
        ),
    };
    let awaits_replicas = volume.lacks_quorum() || volume.is_below_minimum();
    let suspects = volume.suspects().filter(|_| awaits_replicas);
    let draft = Draft::new(Cause::NotServing, Severity::Critical, component, summary)
        .follows(report.failure_at([component].into_iter().chain(suspects)));
    report.add_for(volume, draft.symptom(awaits_replicas).fact("state", state).remedy(remedy));
}

/// Reports a volume that has fewer replicas in sync than its minimum, or only one.
fn copies(report: &mut Report<'_>, volume: &StripeEvidence) {
    let StripeEvidence { name, min_replicas: minimum, .. } = volume;
    let restore = "Bring back the other replicas, free space on their disks, or add a node for a \
                   new one.";
    let (cause, summary, remedy) = if volume.is_below_minimum() {
        let lower = advice::resume_writes(name, &volume.in_sync(), &volume.shown_id, minimum);
        (
            Cause::ReplicaQuorum,
            format!(
                "Writes to volume {name} wait, because fewer than {minimum} replicas are in sync."
            ),
            format!(
                "{restore} Writes then resume. To accept the risk of fewer copies instead, run \
                 `{lower}`."
            ),
        )
    } else if volume.runs_on_one_copy() {
        (
            Cause::Replica,
            format!("Volume {name} has only one current copy, so one more failure can lose data."),
            format!("{restore} Until then, do not stop the node of the last copy."),
        )
    } else {
        return;
    };
    let draft = critical(cause, summary).follows(report.failure_at(volume.suspects()));
    report.add_for(volume, draft.facts([in_sync(volume)]).remedy(remedy));
}

/// Reports a volume whose writes cannot reach a majority of its voters for lack of space.
fn space(report: &mut Report<'_>, volume: &StripeEvidence) {
    let evidence = report.evidence;
    let lacks_space = |it: &ReplicaEvidence| {
        let shortfall = (Subject::Disk(it.drive), TaskKind::Reservation);
        it.lacks_space(evidence)
            && (!volume.is_reserved || evidence.history.tasks.contains_key(&shortfall))
    };
    let full = || volume.voters().filter(|it| lacks_space(it));
    let usable = volume.voters().filter(|it| it.is_available() && !lacks_space(it)).count();
    if !volume.is_writable || full().next().is_none() || usable * 2 > volume.voters().count() {
        return;
    }
    let summary =
        format!("Volume {} has no space for new data, so writes fail or wait.", volume.name);
    let draft = critical(Cause::NoSpace, summary)
        .category("volumes without space")
        .follows(report.failure_at(full().flat_map(ReplicaEvidence::components)))
        .fact("nodes with a full disk", evidence.names(full().map(|replica| replica.node)))
        .remedy("Add disks (`holdfast disk add`), delete volumes or snapshots, or run `fstrim` on the clients.");
    report.add_for(volume, draft);
}

fn replica_state(evidence: &Evidence, replica: &ReplicaEvidence) -> Measurement {
    let role = if replica.voter { "" } else { " (learner)" };
    let node = evidence.name(replica.node);
    measurement(format!("replica on {node}"), format!("{}{role}", replica.state))
}

/// Returns whether a missing key keeps the volume from being served.
fn key(report: &mut Report<'_>, volume: &StripeEvidence) -> bool {
    let (evidence, name) = (report.evidence, &volume.name);
    let failed = volume.keys.iter().filter_map(|(node, error)| Some((*node, error.as_ref()?)));
    let mut failed: Vec<(NodeId, &String)> = failed.collect();
    if failed.is_empty() {
        let waiting =
            volume.not_serving.as_ref().filter(|_| volume.obstacle == Some(ObstacleKind::Key));
        failed.extend(volume.engine.zip(waiting));
    }
    let Some((first, _)) = failed.first() else { return false };
    let blocks = failed.len() >= volume.keys.len();
    let severity = if blocks { Severity::Critical } else { Severity::Warning };
    let component = if failed.len() == 1 { Component::Node(*first) } else { Component::Cluster };
    let nodes = evidence.names(failed.iter().map(|(node, _)| *node));
    let summary =
        format!("Volume {name} cannot be served on {nodes}, where its key is unavailable.");
    let errors = failed.iter().map(|(node, error)| measurement(evidence.name(*node), error));
    let draft = Draft::new(Cause::KeyUnavailable, severity, component, summary).facts(errors).remedy(
        "Give the node the wrapping key that `holdfast volume show` names (`--wrapping-key`), or \
         restore its access to the key server. Alternatively, attach the volume to a node that has \
         the key.",
    );
    let draft = match volume.engine {
        None => draft.category("volumes without their key"),
        Some(_) => draft,
    };
    report.add_for(volume, draft);
    blocks
}

/// Reports a replica that is not in sync, as a symptom if the cause has already been found.
fn out_of_sync(report: &mut Report<'_>, volume: &StripeEvidence, replica: &ReplicaEvidence) {
    let (evidence, name) = (report.evidence, &volume.name);
    let (component, node) = (Component::Node(replica.node), evidence.name(replica.node));
    let of_node = [Cause::NodeDown, Cause::NetworkPartition, Cause::SlowNetwork, Cause::Cpu];
    let of_disk = [Cause::DiskFailed, Cause::DiskFull, Cause::SlowDisk];
    let engine_is_cut_off = volume.engine.is_some_and(|node| report.is_partitioned(node));
    let is_explained = report.blames(component, &of_node)
        || report.blames(Component::Disk(replica.drive), &of_disk)
        || (engine_is_cut_off && replica.state == ReplicaState::Down);
    let mut rebuilds = evidence.rebuilds.iter();
    let rebuild = rebuilds.find(|it| (it.stripe, it.node) == (volume.id, replica.node));
    let severity = volume.severity_of_missing_replica();
    let is_rebuilding = replica.is_rebuilding() && !replica.lacks_space(evidence);
    let draft = if is_rebuilding && let Some((cause, remedy)) = stoppage(report, volume, replica) {
        let summary = format!("The rebuild of the replica of volume {name} on {node} {cause}.");
        Draft::new(Cause::Replica, severity, component, summary)
            .symptom(is_explained || volume.lacks_quorum() || volume.not_serving.is_some())
            .remedy(remedy)
    } else if is_rebuilding {
        let summary = format!("The replica of volume {name} on {node} is being rebuilt.");
        let remedy = if volume.runs_on_one_copy() {
            "Keep the node of the only current copy running until the rebuild ends, and check with \
             `holdfast top` that it makes progress."
        } else {
            "No action is needed. The rebuild shares disks and the network with clients, so I/O may \
             be slower until it ends. `holdfast top` shows its progress."
        };
        let progress = rebuild.map(|it| it.progress);
        let rate =
            progress.map(|it| format!("{} % at {}/s", it.percent, size::show(it.bytes_per_s)));
        let left = progress.and_then(|it| it.left_s).map(|s| time(s.saturating_mul(1_000_000)));
        Draft::new(Cause::Rebuild, severity, component, summary)
            .symptom(is_explained && rebuild.is_none())
            .optional_fact("source", rebuild.and_then(|it| Some(evidence.name(it.source?))))
            .optional_fact("progress", rate)
            .optional_fact("time left", left)
            .remedy(remedy)
    } else if replica.state == ReplicaState::Slow {
        let summary =
            format!("The replica of volume {name} on {node} cannot keep up with the writes.");
        Draft::new(Cause::ReplicaBehind, severity, component, summary).symptom(engine_is_cut_off).remedy(format!(
            "Repair the disk or the network of {node}, or limit the writes (`{qos}`). Meanwhile \
             the replica is a learner where possible, and is replaced after \
             `--replace-after` if another node has space.",
            qos = advice::qos(&name, &volume.shown_id)
        ))
    } else {
        let (state, remedy) = obstacle(evidence, replica, &node);
        let summary = format!("Volume {name} lacks a replica: the replica on {node} is {state}.");
        let remedy = match volume.placement_problem.as_ref().filter(|_| !volume.lacks_quorum()) {
            Some(problem) => format!("{remedy} No disk can take it now. {}.", problem.remedy()),
            None => remedy,
        };
        Draft::new(Cause::Replica, severity, component, summary)
            .symptom(is_explained)
            .facts(refusals(evidence, volume))
            .remedy(remedy)
    };
    let draft = draft.follows(report.failure_at(replica.components()));
    report.add_for(volume, draft.facts([in_sync(volume), replica_state(evidence, replica)]));
}

/// What stops the rebuild of a replica, if anything does, and the remedy.
fn stoppage(
    report: &Report<'_>,
    volume: &StripeEvidence,
    replica: &ReplicaEvidence,
) -> Option<(&'static str, String)> {
    if !replica.voter && (volume.lacks_quorum() || volume.not_serving.is_some()) {
        let remedy = "Make the volume available again. The rebuild then continues by itself.";
        return Some(("waits until an engine serves the volume", remedy.to_owned()));
    }
    if replica.state == ReplicaState::Creating && report.is_partitioned(replica.node) {
        let remedy = "Repair the network of its node, which `holdfast status` describes.";
        return Some(("waits for a working network", remedy.to_owned()));
    }
    let evidence = report.evidence;
    if !has_paused(evidence, volume.id.volume(), TaskKind::Rebuild) {
        return None;
    }
    let node = evidence.name(replica.node);
    let is_short =
        evidence.disks.get(&replica.drive).is_some_and(|it| it.fullness != DiskFullness::Room);
    let (cause, first) = if is_short {
        ("makes no progress, and its disk is short of space", format!("Free space on {node}."))
    } else if replica.state.is_current() {
        (
            "makes no progress, because the replica does not become a voter",
            "Check with `holdfast status` that the metadata group has a quorum.".to_owned(),
        )
    } else {
        (
            "makes no progress, or keeps starting over",
            format!(
                "Look for a failed catch-up in the log of {node}, and check that it has disk space \
                 for the volume and reaches the other replicas' nodes."
            ),
        )
    };
    let replaced = "The replica is replaced after `--replace-after` if another disk can take it. \
                    If none can, add one (`holdfast disk add`).";
    Some((cause, format!("{first} {replaced}")))
}

/// Why a replica on `node` is not catching up, and the remedy.
fn obstacle(evidence: &Evidence, replica: &ReplicaEvidence, node: &str) -> (&'static str, String) {
    let has_failed = evidence.disks.get(&replica.drive).is_some_and(|disk| disk.failure.is_some());
    let add_disk = format!(
        "The cluster replaces it when another disk can take it. If none can, add a disk to {node} \
         (`holdfast disk add`)."
    );
    let wait =
        "It rejoins when it can, or is replaced after `--replace-after` if a node has free space.";
    match replica.state {
        ReplicaState::AtRisk => ("on a disk that its node cannot reopen after a restart", add_disk),
        _ if replica.is_wiped(evidence) => ("on a wiped disk", add_disk),
        _ if has_failed => ("on a failed or missing disk", add_disk),
        _ if replica.lacks_space(evidence) => ("on a full disk", add_disk),
        ReplicaState::Lost => (
            "missing or unusable",
            format!(
                "The cluster builds a new one, on the same node if no other can take it. If no \
                 disk has space for it, add a disk to {node} (`holdfast disk add`)."
            ),
        ),
        ReplicaState::Suspect if replica.doubt.is_some() => (
            "rolled back to an earlier state",
            "It catches up when the replicas with the newer state are available. If they are lost, \
             see `holdfast volume recover --help`."
                .to_owned(),
        ),
        ReplicaState::Suspect => (
            "damaged",
            "The cluster rebuilds it if at least half of the voters are intact. Otherwise, see \
             `holdfast volume recover --help`."
                .to_owned(),
        ),
        _ => ("unavailable", wait.to_owned()),
    }
}

/// Reports a replica that the volume should have and that no disk has taken.
fn placement(report: &mut Report<'_>, volume: &StripeEvidence) {
    // Without a quorum, which has its own condition, nobody looks for a disk.
    let problem = volume.placement_problem.as_ref();
    let lasting = problem.filter(|it| it.nearest() != Some(Refusal::Unavailable));
    let awaits_quorum = volume.lacks_quorum() && lasting.is_none();
    if volume.replicas.len() >= volume.replicas_wanted || awaits_quorum {
        return;
    }
    let (name, have, wanted) = (&volume.name, volume.replicas.len(), volume.replicas_wanted);
    let severity = volume.severity_of_missing_replica();
    if let (None, Some((node, state))) = (lasting, &volume.waiting_maintenance) {
        let (component, node) = (Component::Node(*node), report.evidence.name(*node));
        let summary = format!(
            "Volume {name} has {have} of {wanted} replicas, and waits for its maintenance engine on {node}."
        );
        let draft = Draft::new(Cause::Replica, severity, component, summary)
            .follows(report.failure_at([component].into_iter().chain(volume.suspects())))
            .facts([in_sync(volume)])
            .fact("state of the engine", state)
            .remedy(format!(
                "The engine needs a majority of the replicas. If this persists, repair the faults \
                 that `holdfast status` names, or read the log of {node}."
            ));
        return report.add_for(volume, draft);
    }
    let summary = format!(
        "Volume {name} has {have} of {wanted} replicas, and no disk has taken another one."
    );
    let add_disk = "If this persists, add a node or a disk (`holdfast disk add`)";
    let (first, show) = (problem.map_or(add_disk, |it| it.remedy()), advice::show_volume(name));
    let draft = Draft::new(Cause::Placement, severity, Component::Cluster, summary)
        .facts([in_sync(volume)])
        .facts(refusals(report.evidence, volume))
        .remedy(format!("{first}. `{show}` lists the volume's placement rules."));
    report.add_for(volume, draft);
}

/// The planner's reason why no disk takes a replica, and those of the disks that are nearest to taking it.
fn refusals(evidence: &Evidence, volume: &StripeEvidence) -> Vec<Measurement> {
    const DISKS_MAX: usize = 4;
    let Some(problem) = &volume.placement_problem else { return Vec::new() };
    let known = problem.drives.iter().filter(|it| evidence.disks.contains_key(&it.0));
    let disks = known.filter(|it| it.1 != Refusal::SameNode);
    let disks =
        disks.map(|(id, why)| measurement(format!("disk {}", evidence.disk_name(*id)), why));
    [measurement("reason", problem)].into_iter().chain(disks.take(DISKS_MAX)).collect()
}

fn missing_stripes(report: &mut Report<'_>, volume: &StripeEvidence) {
    let name = &volume.name;
    let indexes: Vec<_> = volume.missing_stripes.iter().map(u8::to_string).collect();
    let summary = format!("Volume {name} cannot be served, because a part of its data is missing.");
    let remedy = "Start the nodes or add the disks that held those stripes, and run `holdfast volume \
                  adopt`. If they are permanently lost, delete the volume and restore a backup.";
    let draft = critical(Cause::ReplicaQuorum, summary).remedy(remedy);
    report.add_for(volume, draft.fact("stripes without any replica", indexes.join(", ")));
}
