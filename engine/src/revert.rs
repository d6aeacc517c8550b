//! Reverts all stripes of a volume or none, even if the catalogue and its intent are lost (ADR 0098).
//!
//! A *marker* is a snapshot whose label names the target. No stripe reverts before all have the marker,
//! and none deletes it before all have reverted. A marker on every stripe therefore means that the revert
//! must be repeated, and a marker on only some means that the stripes agree.

use holdfast_types::{
    SnapshotId,
    mutant::{Mutant, active},
};
use holdfast_wire::snapshot::SnapshotReport;
use std::collections::{BTreeMap, BTreeSet};

/// The first byte of a marker's label, which the target's id follows.
const LABEL_VERSION: u8 = holdfast_replica::REVERT_MARKER_VERSION;

/// What the engines of all stripes must commit before the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevertStep {
    /// Creates a marker with this label.
    Mark(SnapshotId, Vec<u8>),
    /// Reverts to this snapshot.
    Revert(SnapshotId),
    /// Deletes a marker.
    Unmark(SnapshotId),
}

/// The steps of a revert to `target`. `marker` is an unused id.
#[must_use]
pub fn steps(target: SnapshotId, marker: SnapshotId) -> Vec<RevertStep> {
    if target.place().count == 1 || active(Mutant::RevertUnmarked) {
        return vec![RevertStep::Revert(target)];
    }
    let (marker, label) =
        (marker.on(target.place()), [&[LABEL_VERSION][..], &target.to_bytes()].concat());
    vec![RevertStep::Mark(marker, label), RevertStep::Revert(target), RevertStep::Unmark(marker)]
}

/// The steps that end an interrupted revert, given the snapshots of all stripes. No client may use the
/// volume before they are done.
#[must_use]
pub fn remaining_steps(held: &[SnapshotReport]) -> Vec<RevertStep> {
    let ids: BTreeSet<_> = held.iter().map(|it| it.id).collect();
    let is_everywhere = |id: SnapshotId| id.stripes().all(|part| ids.contains(&part));
    let target = |label: &[u8]| {
        label.strip_prefix(&[LABEL_VERSION])?.try_into().ok().map(SnapshotId::from_bytes)
    };
    let markers: BTreeMap<_, _> =
        held.iter().filter_map(|it| Some((it.id.whole(), target(&it.label)?))).collect();
    let steps = markers.into_iter().flat_map(|(marker, target)| {
        let has_begun = is_everywhere(marker) && is_everywhere(target);
        has_begun
            .then_some(RevertStep::Revert(target))
            .into_iter()
            .chain([RevertStep::Unmark(marker)])
    });
    steps.collect()
}
