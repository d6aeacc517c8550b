//! The preconditions that the command line checks itself, just before a change. They stop advice whose
//! reason has passed (ADR 0117).

use crate::failure::Failure;
use holdfast_api::types::{Cause, VolumeState, VolumeStatus};

fn failed(reason: &str) -> Result<(), Failure> {
    Err(format!("precondition failed: {reason}").into())
}

/// `--if-unserved`, for an attach to the node `to`.
pub(super) fn unserved(volume: &VolumeStatus, to: Option<&str>) -> Result<(), Failure> {
    let is_served = volume.state == VolumeState::Serving
        && !volume.conditions.iter().any(|it| it.cause == Cause::NotServing);
    match &volume.attached {
        Some(at) if is_served && Some(at.home.as_str()) != to => {
            failed(&format!("volume {} is being served on {}", volume.name, at.node))
        }
        _ => Ok(()),
    }
}

/// `--if-min-replicas` and `--if-below-minimum`.
pub(super) fn minimum(
    volume: &VolumeStatus,
    expected: Option<u8>,
    must_be_below: bool,
) -> Result<(), Failure> {
    let (name, held) = (&volume.name, volume.min_replicas);
    if let Some(expected) = expected.filter(|it| *it != held) {
        return failed(&format!("the minimum of volume {name} is {held}, expected {expected}"));
    }
    let in_sync = |stripe| {
        let own = volume.replicas.iter().filter(|it| it.stripe == stripe);
        own.filter(|it| it.voter && it.state.is_current()).count()
    };
    let is_below = volume.replicas.iter().any(|it| in_sync(it.stripe) < usize::from(held));
    if must_be_below && !is_below {
        return failed(&format!("volume {name} has its minimum of {held} replicas in sync"));
    }
    Ok(())
}
