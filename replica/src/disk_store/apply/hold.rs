//! Holds, which temporarily stop applying above an LSN so that replicas can be compared at that
//! LSN.

use crate::disk_store::{
    log::LogTransition,
    rebuild::calls::HOLD_MS_MAX,
    replica::{Replica, VolIx},
    replicas::ReplicaTable,
};
use holdfast_types::{Lsn, VolumeId};
use holdfast_wire::Refusal;

impl ReplicaTable {
    pub(crate) fn hold(&mut self, at: VolIx, until_ms: u64, now_ms: u64) -> Result<Lsn, Refusal> {
        let Some(volume) = self.get_mut(at) else {
            return Err(Refusal::Unknown);
        };
        let held = volume.log.held().unwrap_or(volume.log.settled());
        volume.log.step(LogTransition::Hold(Some(held)));
        volume.held_until_ms = Some(until_ms.min(now_ms.saturating_add(HOLD_MS_MAX)));
        if !self.held.contains(&at) {
            self.held.push(at);
        }
        Ok(held)
    }

    pub(crate) fn end_hold(&mut self, id: VolumeId) {
        if let Some(at) = self.number(id)
            && let Some(volume) = self.get_mut(at)
        {
            volume.end_hold();
        }
    }

    /// Ends holds whose time has passed.
    pub(crate) fn end_old_holds(&mut self, now_ms: u64) {
        let mut held = std::mem::take(&mut self.held);
        held.retain(|at| {
            let Some(volume) = self.get_mut(*at) else { return false };
            if volume.held_until_ms.is_some_and(|until| until <= now_ms) {
                volume.end_hold();
            }
            volume.held_until_ms.is_some()
        });
        self.held = held;
    }

    /// Ends all holds, and returns whether there were any.
    pub(crate) fn end_holds(&mut self) -> bool {
        let mut held = self.iter_mut().filter(|v| v.log.held().is_some());
        let any = held.next().map(Replica::end_hold).is_some();
        held.for_each(Replica::end_hold);
        any
    }
}
