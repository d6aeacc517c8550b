//! I11: a replica that is being moved votes until the desired number of other replicas do.

use super::{Invariant::I11MovesKeepCopies, Violation, ensure};
use holdfast_types::StripeId;

/// Checks a proposal that removes a healthy member and leaves `left` members.
pub fn check_left(stripe: StripeId, left: usize, wanted: usize) -> Result<(), Violation> {
    ensure(I11MovesKeepCopies, left >= wanted, || {
        format!("{stripe}: removing a healthy member leaves {left} of {wanted} desired replicas")
    })
}

/// Checks that the members of a proposed set are on distinct nodes. Losing a node must cost at most
/// one vote.
pub fn check_distinct_nodes(
    stripe: StripeId,
    members: usize,
    nodes: usize,
) -> Result<(), Violation> {
    ensure(I11MovesKeepCopies, nodes >= members, || {
        format!("{stripe}: {members} members would vote on only {nodes} nodes")
    })
}
