//! Decides how the node responds to what a disk's check has found. This module performs no I/O.

use holdfast_cluster::peer::NodeReport;
use holdfast_meta::{Catalogue, ReplicaMember};
use holdfast_types::{DriveId, NodeId};
use std::collections::BTreeMap;

/// A file system's size counts as changed when it differs by one part in this many. The size of a
/// ZFS dataset changes with every write to its pool, and each change is a metadata log entry.
const RESIZE_DIVISOR: u64 = 64;

/// The events that follow a fault, for each way in which the monitor responds to it.
const LOST_DATA: &str = "it has lost data and is now out of service; `holdfast volume show` gives \
    the remedy for each of its volumes";
const DISPENSABLE: &str = "it is now out of service, and its volumes keep a quorum on other disks; \
    if no other disk can take its replicas, add one (holdfast disk add)";
const STILL_SERVING: &str = "it keeps serving from its open files; before the node restarts, \
    restore those files, or copy any volume that has no quorum without this disk";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Response {
    /// Takes the disk out of service, with this event.
    Retire(&'static str),
    /// Reports this fault, and keeps the disk's files open.
    KeepServing(String),
}

/// The response to a fault with this `cause`. `reported` is the fault that an earlier check has published.
pub(super) fn respond(
    cause: &str,
    reported: Option<&str>,
    has_lost_data: bool,
    is_dispensable: bool,
) -> Option<Response> {
    if has_lost_data || is_dispensable {
        return Some(Response::Retire(if has_lost_data { LOST_DATA } else { DISPENSABLE }));
    }
    let fault = format!("{cause}; {STILL_SERVING}");
    (reported? != fault).then_some(Response::KeepServing(fault))
}

/// Whether the disk has voters, and each of their volumes keeps a quorum of healthy voters without
/// it. Otherwise its open files may be the last way to read a volume.
pub(super) fn is_dispensable(
    catalogue: &Catalogue,
    reports: &BTreeMap<NodeId, NodeReport>,
    drive: DriveId,
) -> bool {
    let is_healthy = |copy: &&ReplicaMember| {
        let holds = |report: &NodeReport| {
            report.disks.iter().any(|held| held.disk == copy.disk && held.failure.is_none())
                && report.replica(copy.replica).is_some_and(|held| !held.suspect)
        };
        copy.disk.drive() != drive && reports.get(&copy.node).is_some_and(holds)
    };
    let stripes = drive.parts().flat_map(|part| catalogue.stripes_on_disk(part));
    let sets = stripes.map(|stripe| &stripe.get().set.members);
    let mut sets =
        sets.filter(|voters| voters.iter().any(|copy| copy.disk.drive() == drive)).peekable();
    sets.peek().is_some()
        && sets.all(|voters| 2 * voters.iter().filter(is_healthy).count() > voters.len())
}

pub(super) fn is_resized(before_bytes: u64, now_bytes: u64, is_device: bool) -> bool {
    now_bytes.abs_diff(before_bytes) > if is_device { 0 } else { before_bytes / RESIZE_DIVISOR }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{copy, one_volume};

    #[test]
    fn a_disk_serves_on_unless_it_has_lost_data_or_is_dispensable() {
        let serving = format!("gone; {STILL_SERVING}");
        for (reported, has_lost_data, is_dispensable, response) in [
            (None, false, false, None),
            (None, true, false, Some(Response::Retire(LOST_DATA))),
            (Some("gone"), false, true, Some(Response::Retire(DISPENSABLE))),
            (Some("gone"), false, false, Some(Response::KeepServing(serving.clone()))),
            (Some(&*serving), false, false, None),
        ] {
            assert_eq!(respond("gone", reported, has_lost_data, is_dispensable), response);
        }
    }

    #[test]
    fn a_disk_is_not_dispensable_without_evidence_or_without_voters() {
        for drive in [1, 9].map(|n| copy(n).disk.drive()) {
            assert!(!is_dispensable(&one_volume(), &BTreeMap::new(), drive));
        }
    }

    #[test]
    fn only_a_file_system_has_a_tolerance() {
        let cases = [(6401, true), (6500, false), (6501, false), (6299, false)];
        assert_eq!(cases.map(|(now, it)| is_resized(6400, now, it)), [true, false, true, true]);
    }
}
