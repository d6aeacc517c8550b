//! I14: a snapshot equals the committed state at its LSN on every replica. A replica that has
//! applied that LSN has the snapshot, unless its deletion is committed.

use super::{Invariant::I14SnapshotsAreExact, Violation, ensure};
use crate::model::{Image, ReferenceLog};
use holdfast_engine::core::SnapshotPoint;
use holdfast_replica::{SlotDigest, VolumeReport};
use holdfast_types::{BlockMask, Epoch, Lsn, SLOT_BLOCKS, SlotNo, SnapshotId};
use holdfast_wire::snapshot::SnapshotReport;

/// Returns a violation with this description.
#[must_use]
pub fn violated(what: String) -> Violation {
    Violation { invariant: I14SnapshotsAreExact, what }
}

/// Checks the snapshots that a replica lists.
pub fn check_listed(
    node: usize,
    log: &ReferenceLog,
    replica: &VolumeReport,
    listed: &[SnapshotReport],
) -> Result<(), Violation> {
    let (stripe, applied) = (replica.stripe, replica.applied_lsn);
    for report in listed {
        let model = log.snapshot(report.id);
        let is_right = model.is_some_and(|model| {
            (model.lsn, model.image.blocks.len() as u64) == (report.lsn, report.blocks)
                && model.label[..] == report.label
                && model.deleted.is_none_or(|deleted| deleted > applied)
        });
        ensure(I14SnapshotsAreExact, is_right, || {
            let model = model.map(|it| (it.lsn, it.image.blocks.len(), it.deleted));
            let SnapshotReport { id, lsn, blocks, .. } = report;
            format!(
                "{stripe} on node {node} has applied LSN {applied} and lists {id} at LSN {lsn} with \
                 {blocks} blocks; its committed LSN, size and deletion are {model:?}"
            )
        })?;
    }
    for (id, model) in log.live_snapshots().filter(|(_, model)| model.lsn <= applied) {
        ensure(I14SnapshotsAreExact, listed.iter().any(|report| report.id == id), || {
            let lsn = model.lsn;
            format!(
                "{stripe} on node {node} has applied LSN {applied}, and lacks {id} of LSN {lsn}"
            )
        })?;
    }
    Ok(())
}

/// Checks the content of a snapshot, or of an unchanged clone, as a replica has read it.
pub fn check_content(what: &str, image: &Image, found: &[SlotDigest]) -> Result<(), Violation> {
    let expected = image.digests();
    let differ = expected.iter().zip(found).find(|(expected, found)| expected != found);
    ensure(I14SnapshotsAreExact, expected == found, || match differ {
        Some((expected, found)) => format!("{what}: {found:?} instead of {expected:?}"),
        None => format!("{what}: {} slots instead of {}", found.len(), expected.len()),
    })
}

/// Checks that a list of changes names every slot below `end` in which two snapshots differ.
pub fn check_changes(
    what: &str,
    (base, target): (&Image, &Image),
    runs: &[(SlotNo, u64)],
    end: Option<SlotNo>,
) -> Result<(), Violation> {
    let end = end.map_or(base.slots().max(target.slots()), SlotNo::get);
    let is_listed =
        |slot| runs.iter().any(|(first, count)| (first.get()..first.get() + count).contains(&slot));
    let missed =
        (0..end).find(|slot| base.digest(*slot) != target.digest(*slot) && !is_listed(*slot));
    ensure(I14SnapshotsAreExact, missed.is_none(), || format!("{what}: {runs:?} lacks {missed:?}"))
}

/// Checks that the masks of the target's slots name every block in which two snapshots differ.
pub fn check_changed_blocks(
    what: &str,
    (base, target): (&Image, &Image),
    masks: &[BlockMask],
) -> Result<(), Violation> {
    let is_listed = |at: usize| masks[at / SLOT_BLOCKS] & 1 << (at % SLOT_BLOCKS) != 0;
    let differs = |at: usize| base.blocks.get(at).copied().flatten() != target.blocks[at];
    let missed = (0..target.blocks.len()).find(|at| differs(*at) && !is_listed(*at));
    ensure(I14SnapshotsAreExact, missed.is_none(), || {
        format!("{what}: no mask has block {missed:?}")
    })
}

/// Checks an engine's answer to a create. `committed` was the commit LSN at the request, and
/// `pause` names the engine's last record when it confirmed the pause.
pub fn check_created(
    log: &ReferenceLog,
    id: SnapshotId,
    point: SnapshotPoint,
    committed: Lsn,
    pause: Option<(Epoch, Lsn)>,
) -> Result<(), Violation> {
    let model = log.snapshot(id).map(|model| (model.lsn, model.image.blocks.len() as u64));
    let is_right = model == Some((point.lsn, point.blocks)) && point.lsn > committed;
    ensure(I14SnapshotsAreExact, is_right, || {
        format!("{id} was requested after LSN {committed}, reported at {point:?}, and is {model:?}")
    })?;
    let is_broken =
        pause.is_some_and(|(epoch, lsn)| log.has_written_between(epoch, lsn, point.lsn));
    ensure(I14SnapshotsAreExact, !is_broken, || {
        format!("{id} at LSN {} contains a write that follows its pause at {pause:?}", point.lsn)
    })
}
