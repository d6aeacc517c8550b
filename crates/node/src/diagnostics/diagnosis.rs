//! The diagnosis: a pure function from evidence to findings. `docs/troubleshooting.md` lists its
//! rules.
//!
//! A slow component is never found by a threshold alone. It must also stand out from its peers or
//! account for the requests' latency, after the delays that a busy CPU causes have been deducted.

mod availability;
mod backups;
mod drills;
mod evidence;
mod latency;
mod load;
mod measurements;
#[cfg(test)]
mod tests;
mod throttling;

pub(crate) use evidence::{
    DiskEvidence, Evidence, Neighbour, NodeEvidence, RebuildEvidence, ReplicaEvidence, Subject,
    VolumeEvidence,
};

use holdfast_api::types::{Cause, Explanation, Finding, HealthState, Measurement, Severity};
use holdfast_types::{DiskId, NodeId};
use std::cmp::Reverse;

/// The most volumes that a finding names.
const VOLUMES_NAMED_MAX: usize = 10;

/// Explains the subject of `evidence`.
pub(crate) fn diagnose(evidence: &Evidence) -> Explanation {
    let mut report = Report { evidence, findings: Vec::new() };
    // Later rules leave out the symptoms of what earlier rules have found.
    latency::cpu(&mut report);
    availability::nodes(&mut report);
    availability::disks(&mut report);
    latency::disks(&mut report);
    latency::round_trips(&mut report);
    for volume in &evidence.volumes {
        latency::bandwidth(&mut report, volume);
        availability::volume(&mut report, volume);
        load::volume(&mut report, volume);
        throttling::volume(&mut report, volume);
    }
    load::connections(&mut report);
    if let Some(volume) = evidence.subject_volume() {
        backups::volume(&mut report, volume);
        load::competition(&mut report, volume);
        load::client(&mut report, volume);
    }
    backups::targets(&mut report);
    drills::failures(&mut report);
    let mut findings = report.findings;
    // A limit or a client that leaves capacity unused matters more than the extent of that capacity.
    let is_of_capacity = |cause| !matches!(cause, Cause::Throttled | Cause::Client);
    findings.sort_by_key(|it| (Reverse(it.severity), is_of_capacity(it.cause), it.cause));
    let windows = evidence.probes().map(|(_, probe)| probe.window_us / 1000);
    Explanation {
        volume: evidence.subject_volume().map(|volume| volume.name.clone()),
        summary: summary(evidence, &findings),
        findings,
        measurements: measurements::all(evidence),
        window_ms: windows.max().unwrap_or(0),
    }
}

fn summary(evidence: &Evidence, findings: &[Finding]) -> String {
    let first = findings.first();
    if let Some(problem) = first.filter(|finding| finding.severity > Severity::Info) {
        return problem.summary.clone();
    }
    let Some(volume) = evidence.subject_volume() else {
        return "No problem was found in the cluster.".to_owned();
    };
    let is_idle = evidence.trace(volume).map(|trace| trace.io.requests() == 0);
    let state = match (volume.engine, is_idle) {
        (None, _) => "healthy and detached, and nothing prevents attaching it",
        (Some(_), Some(true)) => "healthy and idle",
        (Some(_), _) => "healthy",
    };
    match first {
        Some(note) => format!("Volume {} is {state}. {}", volume.name, note.summary),
        None => format!("Volume {} is {state}.", volume.name),
    }
}

/// Where a cause lies.
#[derive(Clone, Copy)]
enum Place {
    Cluster,
    Node(NodeId),
    Disk(DiskId),
}

/// A finding that is being written.
struct Draft {
    cause: Cause,
    severity: Severity,
    place: Place,
    summary: String,
    evidence: Vec<Measurement>,
    remedy: String,
}

impl Draft {
    fn new(cause: Cause, severity: Severity, place: Place, summary: String) -> Self {
        Self { cause, severity, place, summary, evidence: Vec::new(), remedy: String::new() }
    }

    fn fact(mut self, label: impl Into<String>, value: impl ToString) -> Self {
        self.evidence.push(measurement(label, value));
        self
    }

    fn facts(mut self, facts: impl IntoIterator<Item = Measurement>) -> Self {
        self.evidence.extend(facts);
        self
    }

    fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }
}

fn measurement(label: impl Into<String>, value: impl ToString) -> Measurement {
    Measurement { label: label.into(), value: value.to_string() }
}

/// The findings so far.
struct Report<'a> {
    evidence: &'a Evidence,
    findings: Vec<Finding>,
}

impl Report<'_> {
    /// Adds a finding about a node or a disk, which affects all volumes that use it.
    fn add(&mut self, draft: Draft) {
        let evidence = self.evidence;
        let affected: Vec<_> = evidence.volumes.iter().filter(|it| it.uses(draft.place)).collect();
        self.insert(draft, &affected);
    }

    /// Adds a finding about one volume. Volumes with the same cause and place share a finding.
    fn add_for(&mut self, volume: &VolumeEvidence, draft: Draft) {
        self.insert(draft, &[volume]);
    }

    fn insert(&mut self, draft: Draft, affected: &[&VolumeEvidence]) {
        let Draft { cause, severity, place, summary, evidence, remedy } = draft;
        let (node, disk) = self.names(place);
        let is_same = |it: &Finding| {
            (it.cause, it.severity, &it.node, &it.disk) == (cause, severity, &node, &disk)
        };
        let is_cluster = self.evidence.subject_volume().is_none();
        let at = self.findings.iter().position(is_same).filter(|_| is_cluster);
        let at = at.unwrap_or_else(|| {
            let volumes = Vec::new();
            let finding =
                Finding { cause, severity, node, disk, summary, evidence, remedy, volumes };
            self.findings.push(finding);
            self.findings.len() - 1
        });
        let named = &mut self.findings[at].volumes;
        for volume in affected.iter().filter(|_| is_cluster) {
            if named.len() < VOLUMES_NAMED_MAX && !named.contains(&volume.name) {
                named.push(volume.name.clone());
            }
        }
    }

    fn names(&self, place: Place) -> (Option<String>, Option<String>) {
        match place {
            Place::Cluster => (None, None),
            Place::Node(node) => (Some(self.evidence.name(node)), None),
            Place::Disk(id) => {
                let node = self.evidence.disks.get(&id).map(|disk| self.evidence.name(disk.node));
                (node, Some(id.to_string()))
            }
        }
    }

    /// Whether a problem with one of `causes` has been found at `place`.
    fn blames(&self, place: Place, causes: &[Cause]) -> bool {
        let names = self.names(place);
        self.problems()
            .any(|it| causes.contains(&it.cause) && (&it.node, &it.disk) == (&names.0, &names.1))
    }

    fn problems(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.severity > Severity::Info)
    }

    /// A failure at `place` is critical if a volume that uses it is unavailable or in danger.
    fn severity_of_failure(&self, place: Place) -> Severity {
        let mut affected = self.evidence.volumes.iter().filter(|volume| volume.uses(place));
        match affected
            .any(|it| it.not_serving.is_some() || it.health.state == HealthState::InDanger)
        {
            true => Severity::Critical,
            false => Severity::Warning,
        }
    }
}
