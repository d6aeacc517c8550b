//! Holds, which temporarily stop applying above an LSN so that replicas can be compared at that
//! LSN.

use crate::disk_store::{
    api::HOLD_MS_MAX,
    state::{
        log::LogTransition,
        replica::{Replica, ReplicaNo},
        replicas::ReplicaTable,
    },
};
use holdfast_types::{Lsn, StripeId};
use holdfast_wire::Refusal;

impl ReplicaTable {
    pub(crate) fn hold(
        &mut self,
        replica_no: ReplicaNo,
        until_ms: u64,
        now_ms: u64,
    ) -> Result<Lsn, Refusal> {
        let Some(replica) = self.get_mut(replica_no) else {
            return Err(Refusal::Unknown);
        };
        let held = replica.log.held().unwrap_or(replica.log.settled());
        replica.log.step(LogTransition::Hold(Some(held)));
        replica.held_until_ms = Some(until_ms.min(now_ms.saturating_add(HOLD_MS_MAX)));
        if !self.held.contains(&replica_no) {
            self.held.push(replica_no);
        }
        Ok(held)
    }

    pub(crate) fn end_hold(&mut self, id: StripeId) {
        if let Some(replica_no) = self.number(id)
            && let Some(replica) = self.get_mut(replica_no)
        {
            replica.end_hold();
        }
    }

    /// Ends holds whose time has passed.
    pub(crate) fn end_old_holds(&mut self, now_ms: u64) {
        let mut held = std::mem::take(&mut self.held);
        held.retain(|replica_no| {
            let Some(replica) = self.get_mut(*replica_no) else { return false };
            if replica.held_until_ms.is_some_and(|until| until <= now_ms) {
                replica.end_hold();
            }
            replica.held_until_ms.is_some()
        });
        self.held = held;
    }

    /// Ends all holds, and returns whether there were any.
    pub(crate) fn end_holds(&mut self) -> bool {
        let mut held = self.iter_mut().filter(|replica| replica.log.held().is_some());
        let any = held.next().map(Replica::end_hold).is_some();
        held.for_each(Replica::end_hold);
        any
    }
}
