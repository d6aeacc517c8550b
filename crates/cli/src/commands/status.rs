//! `holdfast status`

use super::{backup::summary, counted, disk::disks, node::nodes, show, volume_tables::volumes};
use crate::{
    args::{ApiArgs, Output},
    failure::Failure,
};
use holdfast_api::types::{DiskFullness, HealthState, Status, Transfer, VolumePhase};
use holdfast_types::text::printable;
use std::{fmt::Write, process::ExitCode};

/// The most names that the verdict lists for one kind of problem.
const NAMED_MAX: usize = 5;

/// Follows a verdict that is not healthy.
const EXPLAIN_HINT: &str = "Run `holdfast explain [VOLUME]` for the cause and what to do.";

/// Asks for everything and shows it.
pub(crate) async fn run(api: &ApiArgs, output: Output) -> Result<ExitCode, Failure> {
    let client = api.client().await?;
    let status = client.status().await?;
    let transfers = summary::transfers(&client, &status.volumes, output).await;
    show(&status, output, |status| table(status, &transfers))?;
    let recovered = status.volumes.iter().filter(|it| super::labels::is_unconfirmed(it));
    super::labels::remark_unconfirmed(recovered.map(|it| &it.name));
    Ok(ExitCode::SUCCESS)
}

fn table(status: &Status, transfers: &[Transfer]) -> String {
    let cluster = &status.cluster;
    let mut out = match &cluster.id {
        Some(id) => format!("{}\n\ncluster {id}", verdict(status, transfers)),
        None => format!("{}\n\nno cluster yet", verdict(status, transfers)),
    };
    // Writing to a String cannot fail.
    let _ = match &cluster.leader {
        Some(leader) => writeln!(out, ", led by {leader}"),
        None => writeln!(out, ", without a leader"),
    };
    let _ =
        writeln!(out, "reported by {} ({}), holdfast {}", status.name, status.node, status.version);
    out.extend(status.feature_level.as_ref().map(super::cluster::feature_level));
    for listener in &status.listeners {
        let _ = writeln!(out, "listening at {listener}");
    }
    let security = &status.security;
    if security.secure {
        let _ = writeln!(out, "secure, with keys of generation {}", security.generation);
    }
    if !security.waits_for.is_empty() {
        let _ = writeln!(out, "a key change is waiting for {}", security.waits_for.join(", "));
    }
    for warning in &security.warnings {
        let _ = writeln!(out, "NOT SECURE: {warning}");
    }
    for warning in security.expiry_warnings.iter().take(NAMED_MAX) {
        let _ = writeln!(out, "WARNING: {warning}");
    }
    if let more @ 1.. = security.expiry_warnings.len().saturating_sub(NAMED_MAX) {
        let _ = writeln!(
            out,
            "WARNING: {more} more; see `holdfast token list` and `holdfast client list`"
        );
    }
    if let Some(stale) = &cluster.stale {
        let _ = writeln!(out, "MAY BE OUT OF DATE: {stale}");
    }
    let _ = write!(out, "\n{}", nodes(&status.nodes));
    let _ = write!(out, "\n{}", disks(&status.disks));
    for disk in &status.disks {
        if disk.recovery.as_ref().is_some_and(|recovery| recovery.suspect) {
            let _ = writeln!(
                out,
                "{} on {}: SUSPECT: at the last start, its write-ahead log may have lost acknowledged writes",
                printable(&disk.path),
                disk.node
            );
        }
    }
    let _ = write!(out, "\n{}", volumes(&status.volumes, transfers, false));
    out
}

/// One line that says that the cluster is healthy, or what is wrong with it.
fn verdict(status: &Status, transfers: &[Transfer]) -> String {
    let mut problems = Vec::new();
    if status.cluster.stale.is_some() {
        problems.push("this node has no working metadata group".to_owned());
    }
    for (kind, names) in affected(status, transfers) {
        problems.push(format!("{kind}: {}", listed(&names)));
    }
    if !problems.is_empty() {
        return format!("NOT HEALTHY: {}\n{EXPLAIN_HINT}", problems.join("; "));
    }
    format!(
        "healthy: {}, {}, {}",
        counted(status.nodes.len() as u64, "node"),
        counted(status.disks.len() as u64, "disk"),
        counted(status.volumes.len() as u64, "volume")
    )
}

/// The names of the nodes, disks and volumes that have a problem, grouped by problem.
fn affected(status: &Status, transfers: &[Transfer]) -> Vec<(&'static str, Vec<String>)> {
    let mut groups: Vec<(&'static str, Vec<String>)> = Vec::new();
    let mut add =
        |kind: &'static str, name: String| match groups.iter().position(|group| group.0 == kind) {
            Some(at) => groups[at].1.push(name),
            None => groups.push((kind, vec![name])),
        };
    for node in &status.nodes {
        if !node.online {
            add("offline nodes", node.name.clone());
        } else if node.metadata_fault.is_some() {
            add("nodes with a metadata fault", node.name.clone());
        }
    }
    for disk in &status.disks {
        let kind = match disk.fullness {
            _ if disk.failure.is_some() => "failed disks",
            DiskFullness::Full => "full disks",
            DiskFullness::NearlyFull => "nearly full disks",
            DiskFullness::Room => continue,
        };
        add(kind, format!("{} on {}", printable(&disk.path), disk.node));
    }
    for volume in &status.volumes {
        let is_served = volume.attached.is_none() || volume.state == "serving";
        let kind = match (&volume.phase, volume.health.state) {
            (VolumePhase::Deleting, _) => continue,
            _ if !is_served => "attached volumes that are not serving",
            (_, HealthState::InDanger) => "volumes in danger",
            (_, HealthState::Degraded) => "degraded volumes",
            (_, HealthState::Rebuilding) => "rebuilding volumes",
            (_, HealthState::Unknown) => "volumes of unknown health",
            (_, HealthState::Healthy) => continue,
        };
        add(kind, volume.name.clone());
    }
    for volume in &status.volumes {
        summary::problems(volume, transfers).iter().for_each(|kind| add(kind, volume.name.clone()));
    }
    groups.sort_by_key(|(kind, _)| *kind == summary::DAMAGED);
    groups
}

pub(super) fn listed(names: &[String]) -> String {
    if names.len() <= NAMED_MAX {
        return names.join(", ");
    }
    format!("{} and {} more", names[..NAMED_MAX].join(", "), names.len() - NAMED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_of_names_are_cut() {
        let names = ["a", "b", "c", "d", "e", "f", "g"].map(str::to_owned);
        assert_eq!(listed(&names[..5]), "a, b, c, d, e");
        assert_eq!(listed(&names), "a, b, c, d, e and 2 more");
    }
}
