//! Measures what a deletion would free, after applying the records that would change the result.

use super::tasks::{LEAVES_PER_TURN, SnapshotHandler, Stop, stop_at};
use crate::store::{Deletion, Measurement};
use holdfast_types::{BLOCK_BYTES, BlockNo, Lsn, StripeId};

/// The longest wait for an apply pass. On a busier disk, the result leaves out the newest writes.
const APPLY_WAIT_MS: u64 = 4000;

/// A measurement in progress.
#[derive(Debug)]
pub(crate) struct Preview {
    deletion: Deletion,
    deadline_ms: u64,
    measurement: Option<Measurement>,
    /// The LSN that each volume has yet to apply.
    unapplied: Vec<(StripeId, Lsn)>,
}

impl Preview {
    pub(crate) fn new(deletion: Deletion, now_ms: u64) -> Box<Self> {
        let deadline_ms = now_ms + APPLY_WAIT_MS;
        Box::new(Self { deletion, deadline_ms, measurement: None, unapplied: Vec::new() })
    }
}

impl SnapshotHandler<'_> {
    /// Returns the freed bytes, or `None` if the measurement needs another turn.
    pub(crate) fn preview(&mut self, task: &mut Preview, now_ms: u64) -> Result<Option<u64>, Stop> {
        let may_wait = now_ms < task.deadline_ms && !self.health.has_failed();
        let Some(measurement) = &mut task.measurement else {
            for &(stripe, snapshot) in &task.deletion.snapshots {
                if self.replicas.serving(stripe).is_ok() {
                    self.listed(stripe, snapshot)?;
                }
            }
            self.await_apply_if(may_wait && self.replicas.has_due_snapshot_ops())?;
            let planned = self.storage.store.plan_measurement(&task.deletion);
            task.unapplied =
                planned.heads().filter_map(|it| Some((it, self.log_ends(it)?.1))).collect();
            task.measurement = Some(planned);
            return Ok(None);
        };
        task.unapplied.retain(|(it, last)| self.log_ends(*it).is_some_and(|now| now.0 < *last));
        self.await_apply_if(may_wait && !task.unapplied.is_empty())?;
        let blocks = self.storage.store.measure(&task.deletion, measurement, LEAVES_PER_TURN);
        Ok(blocks.map_err(stop_at(BlockNo::new(0)))?.map(|blocks| blocks * BLOCK_BYTES as u64))
    }

    /// Returns a replica's applied and last LSN.
    fn log_ends(&self, stripe: StripeId) -> Option<(Lsn, Lsn)> {
        let log = &self.replicas.get(self.replicas.serving(stripe).ok()?)?.log;
        Some((log.applied(), log.last()))
    }

    fn await_apply_if(&mut self, waits: bool) -> Result<(), Stop> {
        self.tasks.awaits_writes |= waits;
        if waits { Err(Stop::Waits) } else { Ok(()) }
    }
}
