//! What a condition must say about each form of a fault. This does no I/O.

use super::truth::node_name;
use crate::operate::sickness::{SickPart, Sickness, Variant};
use crate::operate::site::{items, text};
use serde_json::Value;

type Words = &'static [&'static str];

/// The words of which the summary needs one, and those of which the remedy does.
fn words(part: SickPart) -> Option<(Words, Words)> {
    Some(match (part.kind, part.variant) {
        (_, Variant::Mild) => return None,
        // A probe cannot tell a late packet from a lost one, so only the remedy can point to the load.
        (_, Variant::Congested) => (&["network", "link"], &["congest", "load"]),
        (_, Variant::RefusingAudit) => (&["read-only"], &["file system"]),
        (_, Variant::HungAudit) => (&["hangs"], &["file system"]),
        // The disk still completes some operations.
        (_, Variant::OnlyReads) => (&["slow", "stalled"], &["device"]),
        (Sickness::HungLink, _) => (&["is cut"], &["routes"]),
        (Sickness::OneWayLink, _) => (&["is cut", "new connections"], &["firewall"]),
        // An idle guest may have no connection that still works.
        (Sickness::NewConnections, _) if part.is_of_guest() => {
            (&["is cut", "new connections"], &["firewall"])
        }
        (Sickness::NewConnections, _) => (&["new connections"], &["firewall"]),
        (Sickness::LargePackets | Sickness::LostQuorum, _) => (&["large packets"], &["MTU"]),
        (Sickness::IsolatedNode, _) => (&["is cut", "reach it"], &["network"]),
        (Sickness::HungDisk, _) => (&["stalled"], &["device"]),
        (Sickness::SlowDisk, _) => (&["slow", "stalled"], &["device"]),
        (Sickness::FailedDisk, _) => (&["failed"], &["kernel log"]),
        (Sickness::FullDisk, _) => (&["full"], &["space"]),
        (Sickness::FullDataDirectory, _) => {
            (&["full", "metadata group"], &["space", "file system"])
        }
        (Sickness::StalledLog, _) => (&["hangs"], &["output"]),
        (kind, _) if kind.freezes_files() => (&["hangs"], &["file system"]),
        (kind, _) if kind.is_of_process() => (&["is down"], &["running"]),
        _ => return None,
    })
}

/// Whether a condition that names the sick part also describes its fault, and has a remedy for that.
pub(super) fn fits(part: SickPart, condition: &Value) -> bool {
    let has = |field, any: Words| any.iter().any(|it| text(&condition[field]).contains(it));
    let direction = format!("from {} to {}", node_name(part.engine), node_name(part.node));
    let has_direction = part.kind != Sickness::OneWayLink
        || part.is_of_guest()
        || items(&condition["evidence"]).iter().any(|it| it.to_string().contains(&direction));
    has_direction
        && words(part)
            .is_none_or(|(summary, remedy)| has("summary", summary) && has("remedy", remedy))
}
