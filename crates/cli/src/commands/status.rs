//! `holdfast status`

use super::{
    backup::summary, counted, disk::disks_with, node::nodes, show, volume_tables::volumes,
};
use crate::{args::CallArgs, failure::Failure};
use holdfast_api::types::{
    Cause, Condition, ConditionSource, DiskFullness, HealthState, Status, SubjectKind, Transfer,
    VolumePhase, VolumeState, VolumeStatus,
};
use holdfast_types::{size, text::printable};
use std::collections::BTreeSet;

/// The most names that the verdict lists for one kind of problem.
const NAMED_MAX: usize = 5;

/// Follows a verdict that is not healthy.
const EXPLAIN_HINT: &str = "Run `holdfast explain [VOLUME]` for the cause and what to do.";
/// The same on a restricted node, which refuses that command.
const RESTRICTED_HINT: &str = "Run `holdfast explain [VOLUME]` on a storage node for the cause.";

/// Fetches and prints the cluster's status.
pub(crate) async fn run(call: &CallArgs) -> Result<(), Failure> {
    let client = call.client().await?;
    let status = client.status().await?;
    let transfers = summary::transfers(&client, &status.volumes, call.output).await;
    show(&status, call.output, |status| table(status, &transfers))?;
    let recovered = status.volumes.iter().filter(|it| super::labels::is_unconfirmed(it));
    super::labels::remark_unconfirmed(recovered.map(|it| &it.name));
    Ok(())
}

fn table(status: &Status, transfers: &[Transfer]) -> String {
    let (cluster, security) = (&status.cluster, &status.security);
    let name = match &cluster.id {
        Some(id) => format!("cluster {id}"),
        None => "no cluster yet: this node is still starting".to_owned(),
    };
    let leader = cluster.leader.as_ref().map(|leader| format!("led by {leader}"));
    let mut out = format!(
        "{}\n\n{name}, {}\n",
        verdict(status),
        leader.as_deref().unwrap_or("without a leader")
    );
    out += &format!("reported by {} ({}), holdfast {}\n", status.name, status.node, status.version);
    out.extend(status.feature_level.as_ref().map(super::cluster::feature_level));
    let note = |label: &str, it: &Condition| {
        format!("{label}: {} {}\n", printable(&it.summary), printable(&it.remedy))
    };
    let of_volumes = status.volumes.iter().flat_map(|volume| &volume.conditions);
    out.extend(of_volumes.filter(|it| it.cause == Cause::Upgrade).map(|it| note("UPGRADE", it)));
    let found = status.conditions.as_deref().unwrap_or_default();
    out.extend(found.iter().filter(|it| it.cause == Cause::Orphans).map(|it| note("UNLISTED", it)));
    // A node with `--nbd-plain` accepts TLS too.
    let tls = holdfast_node::uri::TlsPolicy { is_secure: security.secure, nbd_plain: false };
    for listener in &status.listeners {
        let listener =
            listener.strip_prefix("nbd://").map_or(listener.clone(), |it| tls.nbd_over_tcp(it));
        out += &format!("listening at {listener}\n");
    }
    if security.secure {
        out += &format!("secure, with keys of generation {}\n", security.generation);
    }
    if !security.waits_for.is_empty() {
        out += &format!("a key change is waiting for {}\n", security.waits_for.join(", "));
    }
    out.extend(security.warnings.iter().map(|it| format!("NOT SECURE: {it}\n")));
    let expiring = security.expiry_warnings.iter().take(NAMED_MAX);
    out.extend(expiring.map(|it| format!("WARNING: {it}\n")));
    if let more @ 1.. = security.expiry_warnings.len().saturating_sub(NAMED_MAX) {
        out += &format!(
            "WARNING: {more} more; see `holdfast token list` and `holdfast client list`\n"
        );
    }
    out.extend(cluster.stale.iter().map(|stale| format!("MAY BE OUT OF DATE: {stale}\n")));
    out += &format!("\n{}\n{}", nodes(&status.nodes), disks_with(&status.disks, found));
    for disk in status.disks.iter().filter(|it| it.recovery.as_ref().is_some_and(|it| it.suspect)) {
        let cause = "at the last start, its write-ahead log may have lost acknowledged writes";
        out += &format!("{} on {}: SUSPECT: {cause}\n", printable(&disk.path), disk.node);
    }
    out += &format!("\n{}", volumes(&status.volumes, transfers, false));
    out.extend(trash(&status.internal_volumes));
    out
}

/// Says how many of the `internal` volumes are in the trash, and what their replicas hold.
fn trash(internal: &[VolumeStatus]) -> Option<String> {
    let is_deleted = |it: &&VolumeStatus| matches!(it.state, VolumeState::InTrash(_));
    let deleted = Vec::from_iter(internal.iter().filter(is_deleted));
    let used = || deleted.iter().flat_map(|it| &it.replicas).map(|it| it.used_bytes);
    let bound = if used().all(|it| it.is_some()) { "" } else { "at least " };
    (!deleted.is_empty()).then(|| {
        format!(
            "\nThe trash holds {}, with {bound}{} on all disks; see `holdfast volume list --deleted`.\n",
            counted(deleted.len() as u64, "volume"),
            size::show(used().flatten().sum::<u64>())
        )
    })
}

/// Its first line says that the cluster is healthy, or what is wrong with it.
fn verdict(status: &Status) -> String {
    let problems = match status.conditions {
        Some(_) => by_category(status, conditions(status)),
        None => problems_of_earlier_release(status),
    };
    if !problems.is_empty() {
        let hint = if status.is_restricted() { RESTRICTED_HINT } else { EXPLAIN_HINT };
        return format!("NOT HEALTHY: {}\n{hint}{}", problems.join("; "), causes(status));
    }
    format!(
        "healthy: {}, {}, {}",
        counted(status.nodes.len() as u64, "node"),
        counted(status.disks.len() as u64, "disk"),
        counted(status.volumes.len() as u64, "volume")
    )
}

fn conditions(status: &Status) -> impl Iterator<Item = &Condition> {
    // Add each volume's own conditions, because the cluster's list may be truncated.
    status.conditions.iter().flatten().chain(status.volumes.iter().flat_map(|it| &it.conditions))
}

/// A paragraph for each network fault, and each failure that has consequences, which are
/// indented under it.
fn causes(status: &Status) -> String {
    let paragraph = |it: &Condition| {
        let source = Some(ConditionSource { subject: it.subject.clone(), cause: it.cause });
        let lines = by_category(status, conditions(status).filter(|it| it.follows == source));
        // The first line names only one end of a failed link.
        (!lines.is_empty() || it.cause == Cause::NetworkPartition).then(|| {
            let summary = format!("\n\n{}", printable(&it.summary));
            [vec![summary], lines].concat().join("\n  ")
        })
    };
    let all = status.conditions.iter().flatten();
    all.filter(|it| it.subject.kind != SubjectKind::Volume).filter_map(paragraph).collect()
}

fn by_category<'a>(status: &Status, all: impl Iterator<Item = &'a Condition>) -> Vec<String> {
    let mut groups: Vec<(&str, BTreeSet<String>)> = Vec::new();
    for condition in all.filter(|it| it.is_problem()) {
        let subject = &condition.subject;
        let mut disks = status.disks.iter().filter(|_| subject.kind == SubjectKind::Disk);
        let disk = disks.find(|it| it.id == subject.name);
        let name =
            disk.map_or_else(|| subject.name.clone(), |it| format!("{} on {}", it.path, it.node));
        match groups.iter_mut().find(|(category, _)| *category == condition.category) {
            Some((_, names)) => _ = names.insert(name),
            None => groups.push((&condition.category, [name].into())),
        }
    }
    let line = |(category, names): (&str, BTreeSet<String>)| match listed(&Vec::from_iter(names)) {
        names if names.is_empty() => category.to_owned(),
        names => format!("{category}: {}", printable(&names)),
    };
    groups.into_iter().map(line).collect()
}

/// A node before release 0.6 has no conditions, so this only points to the rows of the tables.
fn problems_of_earlier_release(status: &Status) -> Vec<String> {
    let nodes = status.nodes.iter().filter(|it| !it.online || it.metadata_fault.is_some());
    let disks =
        status.disks.iter().filter(|it| it.failure.is_some() || it.fullness != DiskFullness::Room);
    let volumes = status.volumes.iter().filter(|it| it.phase == VolumePhase::Active).filter(|it| {
        it.health.state != HealthState::Healthy
            || it.attached.is_some() && it.state != VolumeState::Serving
            || !it.backups.errors.is_empty()
    });
    let names =
        nodes.map(|it| &it.name).chain(disks.map(|it| &it.path)).chain(volumes.map(|it| &it.name));
    let names: Vec<_> = names.map(|name| printable(name).to_string()).collect();
    let rows = (!names.is_empty()).then(|| format!("see {} below", listed(&names)));
    status.cluster.stale.clone().into_iter().chain(rows).collect()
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
