//! Collects batches into segments, within a bounded buffer.

use super::{Batch, Shipment};
use crate::{BLOCK, clock::STEP_MS, log::CHANGES_MAX};
use holdfast_types::mutant::{Mutant, active_in_process};
use std::sync::atomic::Ordering::SeqCst;
use tokio::sync::{OwnedSemaphorePermit, SemaphorePermit, mpsc};

/// A segment is closed this long after it began. With the feed's interval and the upload, a write is
/// then in the target within about five seconds.
const SEGMENT_MS: u64 = 3_500;
/// A segment is also closed at the node's free budget divided by this, because each volume has an
/// open segment and a queued one beyond the budget.
const SEGMENT_DIVISOR: usize = 8;
/// The range of that size.
const SEGMENT_BYTES: (usize, usize) = (2 << 20, 32 << 20);
/// A volume without a backlog may exceed the budget by this many equal parts of it, so that the
/// backlogs of others do not end its protection.
const ASSURED_PARTS: u64 = 3;
/// An idle volume ships an empty segment this often, which shows that nothing was written.
const IDLE_MS: u64 = 60_000;

/// The contents of one log object.
pub(super) struct Segment {
    pub(super) batch: Batch,
    /// The bytes that the segment takes from the volume's buffer budget.
    pub(super) bytes: u64,
    /// The sum of the steps that the wall clock has made since the shipper started.
    pub(super) stepped_ms: i64,
    _permit: Option<OwnedSemaphorePermit>,
}

struct Gatherer<'a> {
    shipment: &'a Shipment,
    /// The budget bounds this channel.
    segments: mpsc::UnboundedSender<Segment>,
    /// Whether segments are dropped until the backlog is uploaded. Keeping some would only make runs
    /// that are too short for a base.
    dropping: bool,
    stepped_ms: i64,
}

pub(super) async fn run(
    shipment: &Shipment,
    mut feed: mpsc::Receiver<Batch>,
    segments: mpsc::UnboundedSender<Segment>,
) {
    let mut gatherer = Gatherer { shipment, segments, dropping: false, stepped_ms: 0 };
    let mut open: Option<Batch> = None;
    let (mut closed_ms, mut changed_ms, mut time_ms) = (None, None, 0);
    let mut clock_offset_ms = None;
    let mut open_permit: Option<SemaphorePermit<'_>> = None;
    while let Some(mut batch) = feed.recv().await {
        let now_ms = shipment.host.monotonic_ms();
        let previous_ms = clock_offset_ms.replace(batch.clock_offset_ms);
        let step_ms = previous_ms.map_or(0, |it| batch.clock_offset_ms - it);
        if step_ms.unsigned_abs() > STEP_MS {
            open.take().into_iter().for_each(|segment| gatherer.queue(segment));
            shipment.state.lock().follow_step(step_ms);
            gatherer.stepped_ms += step_ms;
            (closed_ms, changed_ms, time_ms) = (None, None, 0);
        }
        let changes = &mut batch.changes;
        changes.retain(|it| it.data.is_some() || !active_in_process(Mutant::DiscardNotShipped));
        // Times must ascend with the LSNs, even if the clock is set back by less than a step.
        for change in changes {
            time_ms = time_ms.max(change.time_ms);
            change.time_ms = time_ms;
        }
        time_ms = time_ms.max(batch.until_ms);
        batch.until_ms = time_ms;
        let mut segment = match open.take() {
            Some(segment) if segment.last_lsn == batch.after_lsn => append(segment, batch),
            before_gap => {
                before_gap.into_iter().for_each(|segment| gatherer.queue(segment));
                batch
            }
        };
        let has_records = segment.last_lsn > segment.after_lsn;
        changed_ms = changed_ms.or(Some(now_ms)).filter(|_| has_records);
        let free_bytes = shipment.budget.node.available_permits() << 10;
        let bytes_max = (free_bytes / SEGMENT_DIVISOR).clamp(SEGMENT_BYTES.0, SEGMENT_BYTES.1);
        drop(open_permit.take());
        open_permit = shipment.budget.open.try_acquire_many((segment.data.len() >> 10) as u32).ok();
        let is_due = segment.data.len() >= bytes_max
            || open_permit.is_none()
            || segment.changes.len() >= CHANGES_MAX / 16
            || changed_ms.is_some_and(|since_ms| now_ms >= since_ms + SEGMENT_MS)
            || segment.stopped;
        let is_wanted =
            closed_ms.is_none_or(|at_ms| now_ms >= at_ms + IDLE_MS) || gatherer.dropping;
        // Defer flushes and idle segments during a backlog, or they would pile up while the store
        // is unreachable.
        let has_backlog = shipment.state.lock().queued_bytes > 0;
        // Keep the segment open until a batch supplies a timestamp, which a new run needs.
        if time_ms > 0
            && (is_due || !has_backlog && (shipment.flush.swap(false, SeqCst) || is_wanted))
        {
            let Batch { last_lsn, until_ms, size_bytes, stopped, .. } = segment;
            gatherer.queue(segment);
            drop(open_permit.take());
            if stopped {
                return;
            }
            segment =
                Batch { after_lsn: last_lsn, last_lsn, until_ms, size_bytes, ..Batch::default() };
            (closed_ms, changed_ms) = (Some(now_ms), None);
        }
        shipment.state.lock().open_since_ms = segment.changes.first().map(|it| it.time_ms);
        open = Some(segment);
    }
    open.into_iter().filter(|it| it.last_lsn > it.after_lsn).for_each(|it| gatherer.queue(it));
}

fn append(mut segment: Batch, mut batch: Batch) -> Batch {
    let shift = (segment.data.len() as u64 / BLOCK) as u32;
    batch.changes.iter_mut().flat_map(|it| &mut it.data).for_each(|first| *first += shift);
    segment.changes.append(&mut batch.changes);
    segment.data.append(&mut batch.data);
    Batch { after_lsn: segment.after_lsn, changes: segment.changes, data: segment.data, ..batch }
}

impl Gatherer<'_> {
    /// Queues a segment, or drops it. The uploader notices the loss by the LSNs.
    fn queue(&mut self, mut batch: Batch) {
        let budget = &self.shipment.budget;
        batch.data.shrink_to_fit();
        let bytes = (batch.data.len() + size_of_val(&batch.changes[..]) + 1024) as u64;
        let since_ms = batch.changes.first().map(|change| change.time_ms);
        // One commit can be larger than the whole budget of a small node.
        let charged_kib = (bytes.min(budget.node_bytes / 2) >> 10) as u32;
        let permit = budget.node.clone().try_acquire_many_owned(charged_kib).ok();
        let is_assured = batch.stopped || bytes <= ASSURED_PARTS * budget.equal_part_bytes();
        let mut state = self.shipment.state.lock();
        let fits = permit.is_some() && state.queued_bytes + bytes <= budget.volume_bytes;
        self.dropping = match state.queued_bytes {
            0 => permit.is_none() && !is_assured,
            _ => self.dropping || !fits,
        };
        state.open_since_ms = None;
        if self.dropping {
            state.lost_since_ms = state.lost_since_ms.or(since_ms);
            return;
        }
        state.queued_bytes += bytes;
        state.queued_since_ms.push_back(since_ms);
        // Ignore a closed channel. The uploader only ends early with an error, which ends this loop
        // too.
        let stepped_ms = self.stepped_ms;
        let _ = self.segments.send(Segment { batch, bytes, stepped_ms, _permit: permit });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Owner, ShippingBudget, SystemHost};
    use holdfast_types::{ClusterId, HistoryId, VolumeId};
    use std::sync::Arc;

    #[test]
    fn the_first_segments_of_many_volumes_stay_within_the_budget() {
        let budget = ShippingBudget::new(4 << 20, 4 << 20);
        let owner = Owner { cluster: ClusterId::from_u128(1), volume: VolumeId::from_u128(2) };
        let shipments = [(); 64].map(|()| {
            Shipment::new(owner, HistoryId::from_u128(3), 1, Arc::new(SystemHost), budget.clone())
        });
        let (segments, _queue) = mpsc::unbounded_channel();
        let is_queued = |shipment: &Shipment, bytes: usize| {
            let mut gatherer =
                Gatherer { shipment, segments: segments.clone(), dropping: false, stepped_ms: 0 };
            gatherer.queue(Batch { data: vec![0; bytes], ..Batch::default() });
            !gatherer.dropping
        };
        assert!(is_queued(&shipments[0], 8 << 20), "one large commit is kept");
        assert_eq!(shipments[1..].iter().filter(|it| is_queued(it, 1 << 20)).count(), 1);
        assert!(is_queued(&shipments[63], 64 << 10), "a light writer stays protected");
    }
}
