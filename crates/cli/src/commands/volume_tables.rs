//! Formats volumes and their replicas for a terminal.

use super::{backup::summary, counted, duration};
use crate::{
    banner::nvme_connect,
    table::{Table, field, or_blank},
};
use holdfast_api::types::{
    FillStatus, HealthState, Placement, ScrubStatus, StrayVolume, Transfer, VolumePhase, VolumeQos,
    VolumeStatus, ZoneRule,
};
use holdfast_types::size;
use std::fmt::Display;

/// Follows the addresses of a volume in a secure cluster.
const CREDENTIALS_HINT: &str =
    "clients need a certificate for NBD (holdfast client create), or a secret for iSCSI or NVMe";

/// A row for each orphaned volume.
pub(super) fn orphans_table(orphans: &[StrayVolume]) -> String {
    Table::of(orphans)
        .text("VOLUME", |it| or_blank(&it.name))
        .size("SIZE", |it| it.size_bytes)
        .number("REPLICAS", |it| or_blank(it.replicas))
        .text("FOUND ON", |it| it.nodes.join(", "))
        .text("ID", |it| &it.id)
        .to_string()
}

/// A row for each volume; `wide` adds its epoch and LSNs.
pub(super) fn volumes(volumes: &[VolumeStatus], transfers: &[Transfer], wide: bool) -> String {
    let in_sync = |it: &VolumeStatus| match (it.replicas_in_sync(), it.replicas_wanted) {
        (count, wanted) if count > wanted.into() => format!("{count} ({wanted} desired)"),
        (count, wanted) => format!("{count}/{wanted}"),
    };
    Table::of(volumes)
        .text("VOLUME", |it| &it.name)
        .size("SIZE", |it| it.size_bytes)
        .size("USED", used_bytes)
        .text("STATE", state)
        .text("NODE", |it| or_blank(it.attached.iter().map(|attached| &attached.node)))
        .number("IN SYNC", in_sync)
        .number("CONNECTIONS", |it| it.sessions)
        .text("HEALTH", |it| it.health.state.as_str())
        .text("BACKUPS", |it| summary::cell(it, transfers))
        .unless_empty()
        .number("EPOCH", |it| it.epoch)
        .only_if(wide)
        .number("COMMITTED", |it| it.commit_lsn)
        .only_if(wide)
        .number("APPLIED", |it| it.applied_lsn)
        .only_if(wide)
        .text("USED BY", |it| or_blank(remote_users(it)))
        .unless_empty()
        .to_string()
}

/// The nodes that use a volume, if one of them has neither its engine nor a relay, like a restricted
/// node.
fn remote_users(volume: &VolumeStatus) -> Option<String> {
    let attached = volume.attached.as_ref()?;
    let is_remote = |user: &String| *user != attached.node && !volume.relays.contains(user);
    let users: Vec<&str> = attached.users.keys().map(String::as_str).collect();
    attached.users.keys().any(is_remote).then(|| users.join(","))
}

/// The disk space of the largest replica of each stripe, if any node reports one.
fn used_bytes(volume: &VolumeStatus) -> Option<u64> {
    volume.by_stripe().map(|it| it.replicas.iter().filter_map(|it| it.used_bytes).max()).sum()
}

fn state(volume: &VolumeStatus) -> String {
    match volume.phase {
        VolumePhase::Active => volume.state.to_string(),
        VolumePhase::Deleting => "deleting".to_owned(),
    }
}

/// A rebuild's progress and remaining time.
fn describe_rebuild(fill: &FillStatus) -> String {
    let (copied, speed) = (size::show(fill.copied_bytes), size::show(fill.bytes_per_s));
    let left = fill.left_s.map(|left| format!(", about {} left", duration(left)));
    format!("{} % done, {copied} copied at {speed}/s{}", fill.percent, left.unwrap_or_default())
}

/// A scrub's progress and result.
fn describe_scrub(scrub: &ScrubStatus) -> String {
    let last = match scrub.age_s {
        Some(age) => format!("done {} ago", duration(age)),
        None => "not yet run on this node".to_owned(),
    };
    let mut text = match scrub.percent {
        Some(percent) => format!("{percent} % done; previous scrub {last}"),
        None => last,
    };
    if scrub.mended > 0 {
        text += &format!(", {} bad blocks repaired", scrub.mended);
    }
    if scrub.different > 0 {
        text += &format!(", REPLICAS DIFFER in {} blocks", scrub.different);
    }
    text
}

/// The placement rules, if there are any.
fn describe_placement(placement: &Placement) -> Option<String> {
    let tags = placement.tags.join(", ");
    let rules = [
        (!tags.is_empty()).then(|| format!("disks tagged {tags}")),
        (placement.zones == ZoneRule::Hard).then(|| "one replica per zone".to_owned()),
        placement.local.then(|| "one replica on the attached node".to_owned()),
        placement.spread_group.as_ref().map(|name| format!("spread group {name}")),
        placement.reserve.then(|| "space reserved".to_owned()),
        placement.problem.as_ref().map(|problem| format!("NOT SATISFIED: {problem}")),
    ];
    let parts: Vec<_> = rules.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// The lines for a volume's limits, weight and throttled time, where it has any.
fn qos_lines(qos: &VolumeQos) -> String {
    let line = |label: &str, parts: &[Option<String>]| {
        let parts: Vec<&str> = parts.iter().flatten().map(String::as_str).collect();
        if parts.is_empty() { String::new() } else { field(label, parts.join(", ")) }
    };
    let iops = qos.max_iops.map(|iops| format!("{iops} IOPS"));
    let bandwidth = qos.max_bytes_per_s.map(|bytes| format!("{}/s", size::show(bytes)));
    let has_burst = qos.burst_seconds > 0 && (iops.is_some() || bandwidth.is_some());
    let burst = has_burst.then(|| format!("a burst allowance of {} s", qos.burst_seconds));
    let time = qos.throttled.unwrap_or_default();
    let waited = |ms: u64, cause| (ms >= 1000).then(|| format!("{} {cause}", duration(ms / 1000)));
    let waits =
        [waited(time.limit_ms, "by its limits"), waited(time.share_ms, "for other volumes")];
    line("limits", &[iops, bandwidth, burst])
        + &line("weight", &[qos.weight.map(|weight| weight.to_string())])
        + &line("reads", &[qos.cross_zone_reads.then(|| "may cross zones".to_owned())])
        + &line("throttled", &waits)
}

/// A line for each of the values, all with the same label.
fn each(label: &str, values: impl IntoIterator<Item: Display>) -> String {
    values.into_iter().map(|value| field(label, value)).collect()
}

/// One volume and its replicas; `wide` adds the epoch, the generation and LSNs.
pub(super) fn volume(volume: &VolumeStatus, transfers: &[Transfer], wide: bool) -> String {
    let (size, block) = (size::show(volume.size_bytes), volume.logical_block_bytes);
    let used = used_bytes(volume).map(size::show);
    let origin = volume.origin.as_ref().map(|origin| match &origin.snapshot {
        Some(snapshot) => format!("{}@{snapshot}", origin.volume),
        None => origin.volume.clone(),
    });
    let health = match (volume.health.state, volume.health.reason.as_str()) {
        (HealthState::Unknown, "") => None,
        (state, "") => Some(state.as_str().to_owned()),
        (state, reason) => Some(format!("{}: {reason}", state.as_str())),
    };
    let warnings = volume.conditions.iter().filter(|it| it.is_problem() && it.health().is_none());
    let rebuilds = volume.replicas.iter().filter_map(|it| Some((&it.node, it.fill.as_ref()?)));
    let moves = volume.replicas.iter().filter_map(|replica| {
        let to = replica.moves_to.as_ref()?;
        let to = if *to == replica.node { "another disk of that node" } else { to };
        Some(format!("the replica on {} to {to}", replica.node))
    });
    [
        field("volume", format!("{} ({})", volume.name, volume.id)),
        field("size", format!("{size} ({} bytes) in blocks of {block}", volume.size_bytes)),
        each("stripes", volume.stripes),
        each("used", used.map(|size| format!("{size} per replica, including snapshots"))),
        field("state", state(volume)),
        each("locked", volume.deletion_protection.then_some("against deletion")),
        each("origin", origin),
        each("label", volume.labels.iter().map(|(key, value)| format!("{key}={value}"))),
        each("snapshots", (volume.snapshots > 0).then_some(volume.snapshots)),
        summary::lines(volume, transfers),
        each("encrypted", volume.wrapped_by.iter().map(|it| format!("its key is wrapped by {it}"))),
        each("health", health),
        each("warning", warnings.map(|it| &it.summary)),
        each("rebuilding", rebuilds.map(|(node, it)| format!("{node}: {}", describe_rebuild(it)))),
        qos_lines(&volume.qos),
        each("placement", describe_placement(&volume.placement)),
        each("moving", moves),
        each("scrub", volume.scrub.as_ref().map(describe_scrub)),
        attachment_lines(volume),
        replication_lines(volume, wide),
        client_lines(volume),
        each("note", &volume.notes),
        format!("\n{}", replicas_table(volume, wide)),
    ]
    .concat()
}

/// The lines that say where a volume is served, and which nodes use it.
fn attachment_lines(volume: &VolumeStatus) -> String {
    let at = |uri: &Option<String>| or_blank(uri.iter().map(|uri| format!(" at {uri}")));
    let mut out = field("attached", "nowhere");
    if let Some(attached) = &volume.attached {
        let uri = at(&attached.uri);
        let read_only = if attached.read_only { ", read-only" } else { "" };
        out = field("attached", format!("on {}{uri}{read_only}", attached.node));
        out += &each("", attached.iscsi.iter().map(|url| format!("and {url}")));
        out += &each("", attached.nvme.iter().flat_map(nvme_connect));
        out += &each("", uri.contains("nbds://").then_some(CREDENTIALS_HINT));
        out += &each("attachment", (volume.attachment > 0).then_some(volume.attachment));
    }
    if let Some(to) = &volume.moves_to {
        out += &field("engine", format!("moving to {to}, while clients stay connected"));
    }
    if let Some(attached) = volume.attached.as_ref().filter(|attached| attached.shared) {
        let users: Vec<&str> = attached.users.keys().map(String::as_str).collect();
        out += &field("shared", format!("by {}", users.join(", ")));
    } else if let Some(user) = remote_users(volume) {
        out += &field("in use", format!("by {user}"));
    }
    let readers = volume.attached.iter().flat_map(|attached| &attached.readers);
    out += &each("read-only", readers.map(|(node, uri)| format!("on {node}{}", at(uri))));
    let relays = (!volume.relays.is_empty()).then(|| format!("by {}", volume.relays.join(", ")));
    out + &each("relayed", relays)
}

fn replication_lines(volume: &VolumeStatus, wide: bool) -> String {
    let VolumeStatus { epoch, commit_lsn, applied_lsn, min_replicas, .. } = volume;
    let (in_sync, wanted) = (volume.replicas_in_sync(), volume.replicas_wanted);
    let count = match in_sync > wanted.into() {
        true => format!("{in_sync} in sync, being reduced to {wanted}"),
        false => format!("{in_sync} of {wanted} in sync"),
    };
    let log = format!("epoch {epoch}, committed LSN {commit_lsn}, applied LSN {applied_lsn}");
    field("replicas", format!("{count} (minimum {min_replicas})"))
        + &each("generation", wide.then_some(volume.generation))
        + &each("log", wide.then_some(log))
}

fn client_lines(volume: &VolumeStatus) -> String {
    let connections = counted(volume.sessions, "connection");
    let requests = counted(volume.in_flight, "request");
    let relay = |node| format!("{node} relays over one connection, even without clients");
    let clients = volume.clients.iter().map(|client| {
        let (machine, count) = (&client.machine, counted(client.connections, "connection"));
        let through = or_blank(client.through.iter().map(|node| format!(" through {node}")));
        format!("{count} from {machine}{through}, the first {} ago", duration(client.present_s))
    });
    field("I/O", format!("{connections} to the engine, {requests} in flight"))
        + &each("", volume.relays.iter().map(relay))
        + &each("client", clients)
}

fn replicas_table(volume: &VolumeStatus, wide: bool) -> String {
    Table::of(&volume.replicas)
        .number("STRIPE", |it| or_blank(it.stripe))
        .unless_empty()
        .text("REPLICA ON", |it| &it.node)
        .text("ROLE", |it| if it.voter { "voter" } else { "learner" })
        .text("STATE", |it| &it.state)
        .size("USED", |it| it.used_bytes)
        .number("LAG", |it| or_blank(it.lag))
        .text("DISK", |it| &it.disk)
        .text("ID", |it| &it.id)
        .number("LAST LSN", |it| or_blank(it.last_lsn))
        .only_if(wide)
        .number("APPLIED LSN", |it| or_blank(it.applied_lsn))
        .only_if(wide)
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::types::Counters;
    use serde_json::json;

    #[test]
    fn unreachable_voters_are_not_in_sync_and_a_relay_is_not_a_client() {
        let replica = |state| json!({ "id": "", "node": "", "disk": "", "voter": true, "ready": true, "state": state });
        let status: VolumeStatus = serde_json::from_value(json!({
            "name": "db", "id": "", "size_bytes": 4096, "logical_block_bytes": 512,
            "phase": "active", "state": "serving", "epoch": 1, "generation": 1,
            "replicas_wanted": 3, "min_replicas": 1, "commit_lsn": 0, "applied_lsn": 0,
            "sessions": 1, "in_flight": 0, "counters": Counters::default(), "relays": ["node2"],
            "replicas": [replica("streaming"), replica("unreachable"), replica("lost")],
        }))
        .unwrap();
        let replicas = vec![status.replicas[0].clone(); 3];
        let surplus = VolumeStatus { replicas, replicas_wanted: 2, ..status.clone() };
        assert!(volume(&surplus, &[], false).contains("3 in sync, being reduced to 2"));
        let (one, list) = (volume(&status, &[], false), volumes(&[status], &[], false));
        assert!(list.contains(" 1/3 ") && one.contains("1 of 3 in sync"), "{list}{one}");
        assert!(one.contains("node2 relays over one connection"), "{one}");
    }
}
