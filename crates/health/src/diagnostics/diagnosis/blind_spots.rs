//! Finds the volumes that the reporting node cannot judge, because it is the sick part itself.

use super::{Component, Evidence, ReplicaEvidence, Report, StripeEvidence};
use holdfast_api::types::Cause;
use holdfast_cluster::peer::Topic;
use holdfast_types::NodeId;

/// Why the catalogue of a node with a hung store may be out of date.
pub(super) const STORE_HANGS: &str = "this node's metadata store hangs";
const STORE_FAILED: &str = "this node's metadata store has failed";
/// Why a node cannot tell whether an intact volume can be attached.
const NO_GROUP: &str = "this node has no working metadata group, which an attach needs";
/// Why a node cannot see engines that may well be serving.
const CUT_OFF: &str = "this node is cut off from running nodes";
/// Why a serving engine does not prove that its clients get answers.
const WAITS_UNKNOWN: &str = "a partitioned node has not said whether its clients wait";
const WAITS_LATE: &str = "a node has not said in time whether its clients wait";
const SPACE_LATE: &str = "a node has not said in time whether its disks have space";

/// Why the health of `volume` is unknown, if it is.
pub(super) fn reason(report: &Report<'_>, volume: &StripeEvidence) -> Option<&'static str> {
    let evidence = report.evidence;
    // A waiting client is current evidence on any node, and so is another node's serving engine.
    let is_served = volume.engine.is_some() && volume.not_serving.is_none();
    if evidence.long_waits.contains_key(&volume.id) {
        return None;
    }
    // An engine that follows no catalogue may serve an attachment that the others have ended.
    let is_own = volume.engine == Some(evidence.me);
    if is_served && is_own && evidence.has_store_failed {
        return Some(STORE_FAILED);
    }
    if is_served && !(is_own && evidence.is_store_hung) {
        let mut serving = volume.engine.iter().chain(&volume.relays);
        let hides_waits =
            |it: &NodeId| evidence.unknown_waits.contains(it) && report.is_partitioned(*it);
        return serving.any(hides_waits).then_some(WAITS_UNKNOWN);
    }
    if evidence.is_store_hung {
        return Some(STORE_HANGS);
    }
    // The volume may have been attached since, or a running node may have given it up.
    let is_elsewhere = |node: NodeId| node != evidence.me && evidence.is_up(node);
    if evidence.has_store_failed && volume.engine.is_none_or(is_elsewhere) {
        return Some(STORE_FAILED);
    }
    if evidence.stale.is_some()
        && volume.engine.is_none()
        && volume.in_sync() >= volume.replicas_wanted
    {
        return Some(NO_GROUP);
    }
    let is_hidden =
        |node| !evidence.is_up(node) && !report.blames(Component::Node(node), &[Cause::NodeDown]);
    let lacks_witness = match volume.engine {
        // The others may have moved the engine since this node lost the metadata group.
        Some(engine) => is_hidden(engine) || evidence.stale.is_some() && is_elsewhere(engine),
        None => volume.nodes().any(is_hidden),
    };
    (lacks_witness && report.is_partitioned(evidence.me)).then_some(CUT_OFF)
}

/// Why `volume` may be unhealthy even if the rules find nothing. What they do find still holds.
pub(super) fn late_answer(evidence: &Evidence, volume: &StripeEvidence) -> Option<&'static str> {
    if volume.engine.iter().chain(&volume.relays).any(|it| evidence.is_late(*it, Topic::Waits)) {
        return Some(WAITS_LATE);
    }
    let is_late = |it: &ReplicaEvidence| evidence.is_late(it.node, Topic::Spaces);
    let roomy = volume.voters().filter(|it| !is_late(it) && !it.lacks_space(evidence)).count();
    let may_lack_space = volume.voters().any(is_late) && roomy * 2 <= volume.voters().count();
    (volume.is_writable && may_lack_space).then_some(SPACE_LATE)
}

/// A sentence to append to a verdict on a silent engine, if this node is in a minority. Such a node
/// cannot tell its own isolation from the loss of the others, which must still raise the alarm.
pub(super) fn caveat(evidence: &Evidence) -> &'static str {
    let voters = || evidence.nodes.values().filter(|node| node.is_voter);
    let is_in_minority = voters().filter(|node| node.down.is_some()).count() * 2 > voters().count();
    match is_in_minority || evidence.stale.is_some() {
        true => {
            " This node has no working metadata group, so it cannot know whether the others still \
             serve the volume. Ask another node."
        }
        false => "",
    }
}
