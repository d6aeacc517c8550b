//! Asks a replica of each stripe how two snapshots differ, and merges the answers.

use super::{Cluster, SnapshotCallError};
use crate::peer::QueryError;
use futures_util::future::try_join_all;
use holdfast_types::{BlockMask, SLOT_BYTES, SlotNo, SnapshotId, StripeId, StripePlace, VolumeId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotRequest};

/// Runs of changed slots, each as its first slot and its length, and where the next page starts.
type Page = (Vec<(SlotNo, u64)>, Option<SlotNo>);

impl Cluster {
    async fn ask_stripe(
        &self,
        stripe: StripeId,
        request: SnapshotRequest,
    ) -> Result<SnapshotReply, SnapshotCallError> {
        let catalogue = self.catalogue();
        let stripe = catalogue.stripe(stripe).ok_or(SnapshotCallError::NoSnapshot)?;
        self.snapshot_request_any(stripe, &request).await
    }

    /// One page of the slots in which `target` differs from `base`, or from an empty volume.
    pub async fn changed_slots(
        &self,
        volume: VolumeId,
        base: Option<SnapshotId>,
        target: SnapshotId,
        from: SlotNo,
    ) -> Result<Page, SnapshotCallError> {
        let ask = |stripe: StripeId| async move {
            let (base, target) = (base.map(|it| it.on(stripe.place())), target.on(stripe.place()));
            match self.ask_stripe(stripe, SnapshotRequest::Changes { base, target, from }).await? {
                SnapshotReply::Changes { runs, next } => Ok((runs, next)),
                _ => Err(QueryError::Unexpected.into()),
            }
        };
        try_join_all(volume.stripes().map(ask)).await.map(merge)
    }

    /// The blocks of each of `slots` in which the two snapshots differ.
    pub async fn changed_blocks(
        &self,
        volume: VolumeId,
        base: SnapshotId,
        target: SnapshotId,
        slots: Vec<SlotNo>,
    ) -> Result<Vec<BlockMask>, SnapshotCallError> {
        let mut masks = vec![0; slots.len()];
        for stripe in volume.stripes() {
            let place = stripe.place();
            let is_own = |at: &usize| {
                StripePlace::at(slots[*at].get() * SLOT_BYTES as u64, place.count) == place
            };
            let own: Vec<_> = (0..slots.len()).filter(is_own).collect();
            if own.is_empty() {
                continue;
            }
            let slots = own.iter().map(|at| slots[*at]).collect();
            let (base, target) = (base.on(place), target.on(place));
            let request = SnapshotRequest::ChangedBlocks { base, target, slots };
            match self.ask_stripe(stripe, request).await? {
                SnapshotReply::ChangedBlocks(found) if found.len() == own.len() => {
                    own.into_iter().zip(found).for_each(|(at, mask)| masks[at] = mask)
                }
                _ => return Err(QueryError::Unexpected.into()),
            }
        }
        Ok(masks)
    }
}

/// Joins the stripes' pages, as far as the shortest reaches.
fn merge(pages: Vec<Page>) -> Page {
    let next = pages.iter().filter_map(|(_, next)| *next).min();
    let left = |first: SlotNo| next.map_or(u64::MAX, |next| next.get().saturating_sub(first.get()));
    let runs = pages.into_iter().flat_map(|(runs, _)| runs);
    let runs = runs.map(|(first, count)| (first, count.min(left(first))));
    let mut runs: Vec<_> = runs.filter(|(_, count)| *count > 0).collect();
    runs.sort_unstable();
    runs.dedup_by(|(first, count), (start, length)| {
        let distance = first.get() - start.get();
        let continues = distance <= *length;
        if continues {
            *length = distance.saturating_add(*count).max(*length);
        }
        continues
    });
    (runs, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_joined_up_to_the_end_of_the_shortest() {
        let page = |runs: &[(u64, u64)], next: Option<u64>| {
            (runs.iter().map(|it| (SlotNo::new(it.0), it.1)).collect(), next.map(SlotNo::new))
        };
        let pages = vec![
            page(&[(90, 2), (184, 9), (400, 1)], None),
            page(&[(92, 3)], Some(190)),
            page(&[], Some(999)),
        ];
        assert_eq!(merge(pages), page(&[(90, 5), (184, 6)], Some(190)));
    }
}
