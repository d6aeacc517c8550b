//! The rules that turn evidence into conditions, as a pure function. `docs/troubleshooting.md` lists
//! them. Every report of health runs all of them, and most of those about performance find
//! something only in evidence with probes.
//!
//! A slow component is never found by a threshold alone. It must also stand out from its peers or
//! account for the requests' latency, after the delays that a busy CPU causes have been deducted.

mod availability;
mod backups;
mod blind_spots;
mod conditions;
mod dependencies;
mod duplicates;
mod ephemeral;
mod evidence;
mod latency;
mod load;
mod measurements;
mod orphans;
mod paths;
mod replicas;
mod report;
mod slow_disks;
mod tasks;
#[cfg(test)]
mod tests;
mod throttling;
mod tie_breakers;
mod upgrades;
mod waiting;

pub(crate) use availability::FULL_BELOW_BYTES;
pub(crate) use conditions::Conditions;
pub(crate) use ephemeral::{EphemeralEvidence, backup_target_of};
pub(crate) use evidence::{
    BackupEvidence, DiskEvidence, DrainEvidence, Evidence, Focus, Neighbour, NodeEvidence,
    RebuildEvidence, ReplicaEvidence, StripeEvidence,
};
pub(crate) use upgrades::{ChangeEvidence, UpgradeChange};

use holdfast_api::types::{Cause, Condition, Explanation};
use report::{Component, Draft, Report, measurement};

/// Later rules leave out or mark the symptoms of what earlier rules have found.
fn apply_rules(report: &mut Report<'_>) {
    let evidence = report.evidence;
    latency::cpu(report);
    availability::nodes(report);
    availability::seeds(report);
    availability::access_files(report);
    dependencies::nodes(report);
    duplicates::nodes(report);
    availability::disks(report);
    tasks::stalled(report);
    tasks::drains(report);
    tie_breakers::disks(report);
    latency::disks(report);
    slow_disks::disks(report);
    latency::round_trips(report);
    for volume in &evidence.volumes {
        if let Some(reason) = blind_spots::reason(report, volume) {
            report.unknown.insert(volume.id.volume(), reason);
            continue;
        }
        if let Some(reason) = blind_spots::late_answer(evidence, volume) {
            report.unknown.insert(volume.id.volume(), reason);
        }
        latency::bandwidth(report, volume);
        replicas::volume(report, volume);
        waiting::volume(report, volume);
        waiting::restricted_users(report, volume);
        waiting::missed_users(report, volume);
        tasks::share(report, volume);
        load::volume(report, volume);
        throttling::volume(report, volume);
        throttling::zones(report, volume);
    }
    ephemeral::volumes(report);
    upgrades::changes(report);
    orphans::nodes(report);
    load::connections(report);
    load::map_caches(report);
    if let Some(volume) = evidence.subject_volume() {
        load::competition(report, volume);
        load::client(report, volume);
    }
    evidence.backups.iter().for_each(|volume| backups::volume(report, volume));
}

/// Explains the focus of `evidence`.
pub(crate) fn diagnose(evidence: &Evidence) -> Explanation {
    let conditions = Conditions::of(evidence);
    let findings = conditions.causes(evidence.subject_volume().is_none());
    let windows = evidence.probes().map(|(_, probe)| probe.window_us / 1000);
    Explanation {
        volume: evidence.subject_volume().map(|volume| volume.name.clone()),
        summary: summary(evidence, &conditions, &findings),
        findings,
        measurements: measurements::all(evidence, &conditions),
        window_ms: windows.max().unwrap_or(0),
    }
}

fn summary(evidence: &Evidence, conditions: &Conditions, findings: &[Condition]) -> String {
    let first = findings.first();
    if let Some(problem) = first.filter(|finding| finding.is_problem()) {
        return problem.summary.clone();
    }
    let Some(volume) = evidence.subject_volume() else {
        return "No problem was found in the cluster.".to_owned();
    };
    if let Some(unknown) = conditions.why_unknown(volume.id.volume()) {
        return unknown;
    }
    let is_idle = evidence.trace(volume).map(|trace| trace.io.requests() == 0);
    let is_held = findings.iter().any(|it| matches!(it.cause, Cause::Restore | Cause::Snapshot));
    let state = match (volume.engine, is_idle) {
        (None, _) if is_held => "healthy",
        // Only a deleted volume is shown under its id.
        (None, _) if volume.name == volume.id.volume().to_string() => {
            "healthy, but it was deleted and cannot be attached"
        }
        (None, _) => "healthy and detached, and nothing prevents attaching it",
        (Some(_), Some(true)) => "healthy and idle",
        (Some(_), _) => "healthy",
    };
    match first {
        Some(note) => format!("Volume {} is {state}. {}", volume.name, note.summary),
        None => format!("Volume {} is {state}.", volume.name),
    }
}
