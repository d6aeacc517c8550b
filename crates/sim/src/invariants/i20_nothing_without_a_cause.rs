//! I20: a demotion, a rebuild, a failover, a warning or a condition needs a fault that explains it.

use super::{Invariant::I20NothingWithoutACause, Violation};
use crate::counters::Counts;
use holdfast_engine::core::{EngineCore, LinkState};

/// Returns the violation for a reaction in a run that has injected no fault.
#[must_use]
pub fn unexplained(what: &str) -> Violation {
    Violation { invariant: I20NothingWithoutACause, what: format!("without a fault, {what}") }
}

/// The events that only a fault or an operator may cause, each with its count.
fn reactions(counts: &Counts) -> [(&'static str, u64); 8] {
    [
        ("a replica set changes", counts.set_shrunk + counts.set_grown),
        ("a replica has to catch up", counts.catch_ups),
        ("a replica is rebuilt", counts.replicas_added + counts.replicas_moved),
        ("a replica is dropped", counts.replicas_dropped),
        ("a volume fails over", counts.epochs + counts.engines_moved + counts.engines_fenced),
        ("a peer times out", counts.peers_silent),
        ("a disk is taken out of service", counts.disks_failed),
        ("a block is repaired", counts.blocks_repaired),
    ]
}

/// Checks that the cluster has not reacted to anything in a period without faults.
pub fn check_counts(before: &Counts, now: &Counts) -> Result<(), Violation> {
    let changed = reactions(before).into_iter().zip(reactions(now)).find(|(old, new)| old != new);
    changed.map_or(Ok(()), |((what, _), _)| Err(unexplained(what)))
}

/// Checks that an engine reports nothing about its members from which a node derives a condition.
pub fn check_members(engine: &EngineCore) -> Result<(), Violation> {
    match engine.status().find(|it| it.slow || it.link != LinkState::Streaming) {
        Some(member) => Err(unexplained(&format!("{} reports {member:?}", engine.stripe()))),
        None => Ok(()),
    }
}
