//! I10: every queue, buffer, retry and window has a named limit. A full one applies backpressure
//! only to its own client, and eventually drains.

use super::{Invariant::I10Bounded, Violation, ensure};

/// The maximum number of disk operations that a replica has in flight. Reads are bounded by their
/// callers. The rest are a few log writes, one apply pass and one checkpoint.
pub const DISK_OPERATIONS_MAX: usize = 4096;

/// Checks the disk's queue depth.
pub fn check_in_flight(operations: usize) -> Result<(), Violation> {
    ensure(I10Bounded, operations <= DISK_OPERATIONS_MAX, || {
        format!("{operations} disk operations are in flight")
    })
}

/// Checks the payload that is logged but not yet applied against its limit.
pub fn check_unapplied(bytes: u64, limit: u64) -> Result<(), Violation> {
    ensure(I10Bounded, bytes <= limit, || {
        format!("{bytes} bytes are logged and not applied; the limit is {limit}")
    })
}

/// Checks that a disk is marked as failed only after a real fault, not for lack of space or because
/// of reordering.
pub fn check_disk_failure(
    node: usize,
    failed: bool,
    error: &dyn std::fmt::Display,
) -> Result<(), Violation> {
    ensure(I10Bounded, failed, || format!("node {node} marks a working disk as failed: {error}"))
}

/// Returns the violation for a replica's reply that the engine cannot accept.
#[must_use]
pub fn invalid_reply(node: usize, why: &str) -> Violation {
    let what = format!("the engine on node {node} rejects a member's reply: {why}");
    Violation { invariant: I10Bounded, what }
}

/// Returns the violation for an operation that makes no progress.
#[must_use]
pub fn stalled(what: &str) -> Violation {
    Violation { invariant: I10Bounded, what: format!("no progress: {what}") }
}
