//! Formats volumes and their replicas for a terminal.

use super::{backup::summary, counted, duration};
use crate::table::Table;
use holdfast_api::types::{
    FillStatus, HealthState, Placement, ScrubStatus, StrayVolume, Transfer, VolumePhase, VolumeQos,
    VolumeStatus, ZoneRule,
};
use holdfast_types::size;
use std::fmt::Write;

/// A row for each orphaned volume.
pub(super) fn orphans_table(orphans: &[StrayVolume]) -> String {
    let mut table = Table::new(&["VOLUME", "SIZE", "REPLICAS", "FOUND ON", "ID"], &[1, 2]);
    for orphan in orphans {
        table.row([
            orphan.name.clone().unwrap_or_default(),
            size::show(orphan.size_bytes),
            orphan.replicas.map(|replicas| replicas.to_string()).unwrap_or_default(),
            orphan.nodes.join(", "),
            orphan.id.clone(),
        ]);
    }
    table.to_string()
}

/// A row for each volume; `wide` adds its epoch and LSNs.
pub(super) fn volumes(volumes: &[VolumeStatus], transfers: &[Transfer], wide: bool) -> String {
    let headings = [
        "VOLUME",
        "SIZE",
        "USED",
        "STATE",
        "NODE",
        "IN SYNC",
        "CONNECTIONS",
        "HEALTH",
        "BACKUPS",
        "EPOCH",
        "COMMITTED",
        "APPLIED",
        "USED BY",
    ];
    let mut table = Table::new(&headings, &[1, 2, 5, 6, 9, 10, 11]);
    let if_wide = |cell: String| if wide { cell } else { String::new() };
    for volume in volumes {
        table.row([
            volume.name.clone(),
            size::show(volume.size_bytes),
            used_bytes(volume).map(size::show).unwrap_or_default(),
            state(volume),
            volume.attached.as_ref().map(|attached| attached.node.clone()).unwrap_or_default(),
            match (volume.replicas_in_sync(), usize::from(volume.replicas_wanted)) {
                (count, wanted) if count > wanted => format!("{count} ({wanted} desired)"),
                (count, wanted) => format!("{count}/{wanted}"),
            },
            volume.sessions.to_string(),
            volume.health.state.as_str().to_owned(),
            summary::cell(volume, transfers),
            if_wide(volume.epoch.to_string()),
            if_wide(volume.commit_lsn.to_string()),
            if_wide(volume.applied_lsn.to_string()),
            remote_users(volume).unwrap_or_default(),
        ]);
    }
    if !wide {
        for heading in ["EPOCH", "COMMITTED", "APPLIED"] {
            table.drop_if_empty(heading);
        }
    }
    table.drop_if_empty("BACKUPS");
    table.drop_if_empty("USED BY");
    table.to_string()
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
    let mut parts = Vec::new();
    if !tags.is_empty() {
        parts.push(format!("disks tagged {tags}"));
    }
    if placement.zones == ZoneRule::Hard {
        parts.push("one replica per zone".to_owned());
    }
    if placement.local {
        parts.push("one replica on the attached node".to_owned());
    }
    parts.extend(placement.spread_group.iter().map(|name| format!("spread group {name}")));
    parts.extend(placement.reserve.then(|| "space reserved".to_owned()));
    if let Some(problem) = &placement.problem {
        parts.push(format!("NOT SATISFIED: {problem}"));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// The lines for a volume's limits, weight and throttled time, where it has any.
fn qos_lines(qos: &VolumeQos) -> String {
    let line = |label: &str, parts: &[Option<String>]| {
        let parts: Vec<&str> = parts.iter().flatten().map(String::as_str).collect();
        if parts.is_empty() { String::new() } else { format!("{label:<11}{}\n", parts.join(", ")) }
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

/// One volume and its replicas; `wide` adds the epoch, the generation and LSNs.
pub(super) fn volume(volume: &VolumeStatus, transfers: &[Transfer], wide: bool) -> String {
    let mut out = String::new();
    let attached = match &volume.attached {
        None => "nowhere".to_owned(),
        Some(attached) => {
            let uri = attached.uri.as_ref().map(|uri| format!(" at {uri}")).unwrap_or_default();
            let read_only = if attached.read_only { ", read-only" } else { "" };
            let iscsi = attached.iscsi.as_ref().map(|url| format!("\n           and {url}"));
            let nvme = attached.nvme.iter().flat_map(crate::banner::nvme_connect);
            let nvme: String = nvme.map(|line| format!("\n           {line}")).collect();
            let credentials = match uri.contains("nbds://") {
                true => {
                    "\n           clients need a certificate for NBD (holdfast client create), or a secret for iSCSI or NVMe"
                }
                false => "",
            };
            let iscsi = iscsi.unwrap_or_default();
            format!("on {}{uri}{read_only}{iscsi}{nvme}{credentials}", attached.node)
        }
    };
    let (size, block) = (size::show(volume.size_bytes), volume.logical_block_bytes);
    // Writing to a String cannot fail.
    let _ = writeln!(out, "volume     {} ({})", volume.name, volume.id);
    let _ = writeln!(out, "size       {size} ({} bytes) in blocks of {block}", volume.size_bytes);
    if let Some(count) = volume.stripes {
        let _ = writeln!(out, "stripes    {count}");
    }
    if let Some(bytes) = used_bytes(volume) {
        let _ = writeln!(out, "used       {} per replica, including snapshots", size::show(bytes));
    }
    let _ = writeln!(out, "state      {}", state(volume));
    if volume.deletion_protection {
        out += "locked     against deletion\n";
    }
    if let Some(origin) = &volume.origin {
        let snapshot = origin.snapshot.as_ref().map(|name| format!("@{name}")).unwrap_or_default();
        let _ = writeln!(out, "origin     {}{snapshot}", origin.volume);
    }
    for (key, value) in &volume.labels {
        let _ = writeln!(out, "label      {key}={value}");
    }
    if volume.snapshots > 0 {
        let _ = writeln!(out, "snapshots  {}", volume.snapshots);
    }
    out += &summary::lines(volume, transfers);
    if let Some(key) = &volume.wrapped_by {
        let _ = writeln!(out, "encrypted  its key is wrapped by {key}");
    }
    let health = &volume.health;
    if health.state != HealthState::Unknown || !health.reason.is_empty() {
        let reason = if health.reason.is_empty() { "" } else { ": " };
        let _ = writeln!(out, "health     {}{reason}{}", health.state.as_str(), health.reason);
    }
    for condition in volume.conditions.iter().filter(|it| it.is_problem() && it.health().is_none())
    {
        let _ = writeln!(out, "warning    {}", condition.summary);
    }
    for (replica, fill) in volume.replicas.iter().filter_map(|one| Some((one, one.fill.as_ref()?)))
    {
        let _ = writeln!(out, "rebuilding {}: {}", replica.node, describe_rebuild(fill));
    }
    out += &qos_lines(&volume.qos);
    if let Some(rules) = describe_placement(&volume.placement) {
        let _ = writeln!(out, "placement  {rules}");
    }
    for (replica, to) in volume.replicas.iter().filter_map(|r| Some((r, r.moves_to.as_ref()?))) {
        let to = if *to == replica.node { "another disk of that node" } else { to };
        let _ = writeln!(out, "moving     the replica on {} to {to}", replica.node);
    }
    if let Some(scrub) = &volume.scrub {
        let _ = writeln!(out, "scrub      {}", describe_scrub(scrub));
    }
    let _ = writeln!(out, "attached   {attached}");
    if volume.attached.is_some() && volume.attachment > 0 {
        let _ = writeln!(out, "attachment {}", volume.attachment);
    }
    if let Some(to) = &volume.moves_to {
        let _ = writeln!(out, "engine     moving to {to}, while clients stay connected");
    }
    if let Some(attached) = volume.attached.as_ref().filter(|attached| attached.shared) {
        let users: Vec<&str> = attached.users.keys().map(String::as_str).collect();
        let _ = writeln!(out, "shared     by {}", users.join(", "));
    } else if let Some(user) = remote_users(volume) {
        let _ = writeln!(out, "in use     by {user}");
    }
    for (node, uri) in volume.attached.iter().flat_map(|attached| &attached.readers) {
        let uri = uri.as_ref().map(|uri| format!(" at {uri}")).unwrap_or_default();
        let _ = writeln!(out, "read-only  on {node}{uri}");
    }
    if !volume.relays.is_empty() {
        let _ = writeln!(out, "relayed    by {}", volume.relays.join(", "));
    }
    let in_sync = volume.replicas_in_sync();
    let (wanted, minimum) = (volume.replicas_wanted, volume.min_replicas);
    let count = match in_sync > wanted.into() {
        true => format!("{in_sync} in sync, being reduced to {wanted}"),
        false => format!("{in_sync} of {wanted} in sync"),
    };
    let _ = writeln!(out, "replicas   {count} (minimum {minimum})");
    if wide {
        let _ = writeln!(out, "generation {}", volume.generation);
        let _ = writeln!(
            out,
            "log        epoch {}, committed LSN {}, applied LSN {}",
            volume.epoch, volume.commit_lsn, volume.applied_lsn
        );
    }
    let (connections, requests) =
        (counted(volume.sessions, "connection"), counted(volume.in_flight, "request"));
    let _ = writeln!(out, "I/O        {connections} to the engine, {requests} in flight");
    for relay in &volume.relays {
        let _ =
            writeln!(out, "           {relay} relays over one connection, even without clients");
    }
    for client in &volume.clients {
        let (machine, count) = (&client.machine, counted(client.connections, "connection"));
        let present = duration(client.present_s);
        let through = client.through.as_ref().map(|node| format!(" through {node}"));
        let through = through.unwrap_or_default();
        let _ =
            writeln!(out, "client     {count} from {machine}{through}, the first {present} ago");
    }
    for note in &volume.notes {
        let _ = writeln!(out, "note       {note}");
    }
    let headings = [
        "STRIPE",
        "REPLICA ON",
        "ROLE",
        "STATE",
        "USED",
        "LAG",
        "DISK",
        "ID",
        "LAST LSN",
        "APPLIED LSN",
    ];
    let mut table = Table::new(&headings, &[0, 4, 5, 8, 9]);
    let number = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    for replica in &volume.replicas {
        table.row([
            number(replica.stripe.map(u64::from)),
            replica.node.clone(),
            if replica.voter { "voter" } else { "learner" }.to_owned(),
            replica.state.to_string(),
            replica.used_bytes.map(size::show).unwrap_or_default(),
            number(replica.lag),
            replica.disk.clone(),
            replica.id.clone(),
            number(replica.last_lsn),
            number(replica.applied_lsn),
        ]);
    }
    if !wide {
        table.drop_last_columns(2);
    }
    table.drop_if_empty("STRIPE");
    let _ = write!(out, "\n{table}");
    out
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
