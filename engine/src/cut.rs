//! Takes a snapshot across the stripes of a volume (ADR 0098).
//!
//! Two pauses overlap. The snapshot's own pause makes it a state that a crash could have left, as it
//! does for a group. The *hold* lasts until every stripe has committed its record. The snapshot is
//! therefore also a prefix of the [commit tap](crate::core::CommitTap), so the log of continuous
//! protection can be replayed on a backup of it.

use crate::core::{PAUSE_MS_MAX, SnapshotAction, SnapshotError, SnapshotPoint};
use futures_util::future::join;
use holdfast_types::{
    SnapshotId,
    mutant::{Mutant, active},
};

/// Carries out a [`SnapshotAction::Create`] with these fields, and must run only once for `id`.
/// `hold` is an unused id. `on_all` has the engines of all stripes perform an action.
///
/// # Errors
/// An engine has failed, or a pause has expired. The caller must delete the snapshot.
pub async fn create(
    (id, label, paused): (SnapshotId, Vec<u8>, bool),
    hold: SnapshotId,
    on_all: impl AsyncFn(SnapshotAction) -> Result<SnapshotPoint, SnapshotError>,
) -> Result<SnapshotPoint, SnapshotError> {
    if active(Mutant::StripesCutApart) {
        return on_all(SnapshotAction::Create { id, label, paused: false }).await;
    }
    let hold = if active(Mutant::StripeResumesEarly) { id } else { hold };
    let pause =
        async |id| on_all(SnapshotAction::Pause { id, for_ms: PAUSE_MS_MAX }).await.map(drop);
    let created = async {
        let (held, own) =
            join(pause(hold), async { if paused { Ok(()) } else { pause(id).await } }).await;
        held.and(own)?;
        let point = on_all(SnapshotAction::Create { id, label, paused: true }).await?;
        // Repeating a pause fails if it has expired meanwhile.
        pause(hold).await.map(|()| point)
    };
    let created = created.await;
    // Only an engine that has stopped refuses these. The second does nothing after a create.
    let resume = |id| on_all(SnapshotAction::Resume { id });
    let _ = join(resume(hold), resume(id)).await;
    created
}
