//! I11: a replica that is to go elsewhere counts until as many others do as are wanted.

use super::{Invariant::I11MovesKeepCopies, Violation, ensure};
use holdfast_types::VolumeId;

/// A set is proposed that lacks a member with which nothing is wrong: it has `left`.
pub fn check_left(volume: VolumeId, left: usize, wanted: usize) -> Result<(), Violation> {
    ensure(I11MovesKeepCopies, left >= wanted, || {
        format!("{volume}: a good member goes though {left} are left and {wanted} wanted")
    })
}

/// A set of so many `members` on so many `nodes` is proposed. Losing a node must cost one vote at most.
pub fn check_apart(volume: VolumeId, members: usize, nodes: usize) -> Result<(), Violation> {
    ensure(I11MovesKeepCopies, nodes >= members, || {
        format!("{volume}: {members} members would vote on only {nodes} nodes")
    })
}
