//! The snapshot intents that a volume's engine carries out by itself (ADR 0053). Creation is not
//! among them, because the requesting node coordinates it.

use crate::AttachMode;
use holdfast_meta::{Catalogue, Command, FoundSnapshot, Inflow, SnapshotChange, SnapshotLabel};
use holdfast_types::{BLOCK_BYTES, Epoch, SnapshotId, StripeId, VolumeId};
use holdfast_wire::snapshot::{CLONE_EPOCH, SnapshotReport};
use std::collections::BTreeSet;

const _: () = assert!(CLONE_EPOCH.get() == holdfast_meta::CLONE_EPOCH.get());

/// The maximum number of snapshots in one command. With the largest labels, that is half of a
/// command's size limit.
const BATCH_SNAPSHOTS: usize = 32;

/// The next step for a volume's engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotWork {
    /// List the snapshots of a replica that knows all committed records, and propose
    /// [`check_commands`].
    Check,
    /// Log the deletion of these snapshots, and then propose [`SnapshotChange::Forget`].
    Delete(Vec<SnapshotId>),
    /// Log the revert if a quorum has free space, and then propose [`SnapshotChange::EndRevert`].
    Revert(SnapshotId),
}

/// The next step for the engine that runs with `epoch` in mode `access`, if there is one.
///
/// The catalogue may be stale. A deletion is final, and repeating a revert changes nothing, because
/// clients need a later epoch.
#[must_use]
pub fn snapshot_work(
    catalogue: &Catalogue,
    volume: VolumeId,
    epoch: Epoch,
    access: AttachMode,
) -> Option<SnapshotWork> {
    // Only the current engine may act. A stale engine could otherwise delete a snapshot whose
    // creation a later engine has yet to log.
    let volume = catalogue.volume(volume).filter(|volume| volume.epoch == epoch)?;
    if volume.snapshots_unchecked {
        return Some(SnapshotWork::Check);
    }
    // Deletions come first, because they free the space that a revert may need.
    let deleted: Vec<_> = catalogue.deletable_snapshots(volume.id).take(BATCH_SNAPSHOTS).collect();
    if !deleted.is_empty() {
        return Some(SnapshotWork::Delete(deleted));
    }
    // Revert only in a maintenance attach, because the engine of an attachment that has just ended
    // may still have clients.
    volume.revert.filter(|_| access == AttachMode::Maintenance).map(SnapshotWork::Revert)
}

/// The commands that make the catalogue list the snapshots that a replica `holds`, to be proposed
/// in order. The catalogue must have been read before the replica.
#[must_use]
pub fn check_commands(
    catalogue: &Catalogue,
    stripe: StripeId,
    epoch: Epoch,
    holds: &[SnapshotReport],
) -> Vec<Command> {
    let held: BTreeSet<_> = holds.iter().map(|report| report.id).collect();
    let ready = catalogue.snapshots_of(stripe.volume()).filter(|it| it.lsn().is_some());
    let mut lost: Vec<_> =
        ready.map(|it| it.id.on(stripe.place())).filter(|id| !held.contains(id)).collect();
    let unknown = holds.iter().filter(|report| catalogue.snapshot(report.id.whole()).is_none());
    let found: Vec<_> =
        unknown.filter(|it| Inflow::from_marker(&it.label).is_none()).map(found).collect();
    let count = found.len().div_ceil(BATCH_SNAPSHOTS).max(1);
    let mut batches = found.chunks(BATCH_SNAPSHOTS);
    let command = |number| {
        let found = batches.next().unwrap_or_default().to_vec();
        // The lost snapshots go first, so that found ones can have their names.
        let (lost, complete) = (std::mem::take(&mut lost), number == count);
        Command::Snapshot(SnapshotChange::Checked { stripe, epoch, found, lost, complete })
    };
    (1..=count).map(command).collect()
}

fn found(report: &SnapshotReport) -> FoundSnapshot {
    // A snapshot without a name would be deleted, so one with an unreadable label gets a generated
    // name.
    let unreadable = || SnapshotLabel {
        name: format!("found-{}", report.id).parse().ok(),
        ..SnapshotLabel::default()
    };
    FoundSnapshot {
        id: report.id,
        lsn: report.lsn,
        size_bytes: report.blocks.saturating_mul(BLOCK_BYTES as u64),
        label: SnapshotLabel::from_bytes(&report.label).unwrap_or_else(unreadable),
    }
}
