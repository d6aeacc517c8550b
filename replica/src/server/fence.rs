//! Fencing, which determines the engine that a replica accepts requests from. A newer engine closes
//! an older engine's stream, and a newer session of the same engine closes its older one. Any
//! catch-up started for the old stream is aborted.

use super::{ConnId, PendingCall, ReplicaServer, ServerOutput, stream::FencePhase};
use crate::disk_store::{DiskStore, history_matches};
use holdfast_types::{Epoch, NodeId, StripeId};
use holdfast_wire::{Fence, FromReplica, Promise, Refusal, StreamSession};

impl ReplicaServer {
    pub(super) fn fence(
        &mut self,
        conn: ConnId,
        fence: &Fence,
        session: StreamSession,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let Some(stream) = self.stream(conn) else { return };
        let (stripe, replica, from) = (stream.stripe, stream.replica, stream.from);
        if fence.stripe != stripe || fence.node != from {
            return self.violation(
                conn,
                "a fence request for another replica or node",
                disk_store,
                now_ms,
            );
        }
        let before = (stream.epoch, stream.session);
        if !stream.is(FencePhase::Greeted) && (fence.epoch, session) <= before {
            return self.violation(
                conn,
                "a fence request that is not newer than the previous one",
                disk_store,
                now_ms,
            );
        }
        let report = disk_store.volume_report(stripe).filter(|report| report.replica == replica);
        let Some(report) = report else {
            return self.send(conn, FromReplica::Promised(Err(Refusal::Unknown)));
        };
        let accepts = disk_store.failure().is_none()
            && report.floored
            && report.encrypted == fence.encrypted
            && history_matches(report.history, fence.history)
            && report.promised <= fence.epoch;
        if accepts {
            let refusal = FromReplica::Promised(Err(Refusal::Fenced { promised: fence.epoch }));
            if !self.leases.lock().may_promise(stripe, fence.epoch, from) {
                return self.send(conn, refusal);
            }
            if !self.replace_owner(Some(conn), fence.epoch, session, stripe, disk_store, now_ms) {
                return self.violation(
                    conn,
                    "a fence request on a stream that is older than the active one",
                    disk_store,
                    now_ms,
                );
            }
            if !self.promise(stripe, fence.epoch, from, disk_store, now_ms) {
                return self.send(conn, refusal);
            }
            if report.promised < fence.epoch {
                let promised = fence.epoch;
                self.fenced.push(ServerOutput::EngineFenced { stripe, promised });
            }
            self.owners.insert((disk_store.disk_id(), stripe), conn);
        }
        let tag = self.calls.add(PendingCall::Fence { conn, session });
        if let Some(stream) = self.stream(conn) {
            stream.step(FencePhase::Fencing);
            (stream.epoch, stream.session) = (fence.epoch, session);
            // Drop the requests of the older session, whose replies are no longer needed.
            stream.asked.clear();
            stream.reads.clear();
            (stream.received, stream.blocks) = (report.last_lsn, report.blocks);
        }
        disk_store.fence(tag, fence);
    }

    /// Closes the streams and catch-ups that a local engine's fence supersedes. Call this directly
    /// before [`DiskStore::fence`].
    pub fn local_fence(&mut self, fence: &Fence, disk_store: &mut DiskStore, now_ms: u64) {
        let disk = self.adopted(disk_store);
        let Some(report) = disk_store.volume_report(fence.stripe) else { return };
        let accepts = disk_store.failure().is_none()
            && report.floored
            && report.encrypted == fence.encrypted
            && history_matches(report.history, fence.history)
            && report.promised <= fence.epoch
            && self.leases.lock().may_promise(fence.stripe, fence.epoch, self.node);
        if !accepts {
            return;
        }
        let session = StreamSession::default();
        self.replace_owner(None, fence.epoch, session, fence.stripe, disk_store, now_ms);
        self.owners.remove(&(disk, fence.stripe));
        self.promise(fence.stripe, fence.epoch, self.node, disk_store, now_ms);
    }

    /// Ends all work for engines of the old history when this replica starts a new one at `epoch`.
    /// Call this directly before [`DiskStore::begin_history`]. Outstanding leases are left to the next
    /// engine's fence, since no new engine can serve before it.
    pub fn leave_history(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let replica_key = (self.adopted(disk_store), stripe);
        let Some(report) = disk_store.volume_report(stripe) else { return };
        if report.promised > epoch {
            return;
        }
        self.replace_owner(None, epoch, StreamSession(u64::MAX), stripe, disk_store, now_ms);
        self.owners.remove(&replica_key);
        self.abort_pull(replica_key, now_ms);
        disk_store.unreserve_all(stripe);
        self.leases.lock().note_copy(replica_key.0, stripe, epoch);
        if report.promised < epoch {
            self.fenced.push(ServerOutput::EngineFenced { stripe, promised: epoch });
        }
    }

    /// Sets the upper bound on a suspect replica's lost promises, so that the volume no longer
    /// blocks lease grants. Call this before [`DiskStore::set_floor`]. Call it even if the disk store
    /// cannot persist the bound, since the replica then makes no promises.
    pub fn floor(&mut self, stripe: StripeId, epoch: Epoch) {
        self.leases.lock().floor(stripe, epoch);
    }

    /// Suspends lease grants until [`Self::floor`], because this node has a replica with unknown
    /// promises on a disk that is not open. Call this before answering any renewal.
    pub fn suspend(&mut self, stripe: StripeId, now_ms: u64) {
        self.leases.lock().suspend(now_ms, stripe);
    }

    /// Drops the lease state of a volume that the metadata group reports as deleted.
    pub fn forget(&mut self, stripe: StripeId) {
        self.leases.lock().forget(stripe);
    }

    /// Returns the volumes that currently block lease grants.
    #[must_use]
    pub fn unfloored(&self) -> Vec<StripeId> {
        self.leases.lock().unfloored()
    }

    /// Ends the previous engine's catch-up and reservations, and records the promise with the lease
    /// granter. Returns `false` if a replica on another shard has made a conflicting promise
    /// meanwhile.
    fn promise(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        to: NodeId,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) -> bool {
        self.abort_pull((disk_store.disk_id(), stripe), now_ms);
        disk_store.unreserve_all(stripe);
        let mut leases = self.leases.lock();
        let may_promise = leases.may_promise(stripe, epoch, to);
        if may_promise {
            leases.promise(now_ms, stripe, epoch, to);
            leases.note_copy(disk_store.disk_id(), stripe, epoch);
        }
        may_promise
    }

    /// Closes the replica's current stream, unless that is `by` itself. Returns `false`, and closes
    /// nothing, if the current stream is at least as new.
    fn replace_owner(
        &mut self,
        by: Option<ConnId>,
        epoch: Epoch,
        session: StreamSession,
        stripe: StripeId,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) -> bool {
        let owner = self.owners.get(&(disk_store.disk_id(), stripe)).copied();
        let Some(owner) = owner.filter(|owner| Some(*owner) != by) else { return true };
        let Some(old) = self.stream(owner) else { return true };
        if (old.epoch, old.session) >= (epoch, session) {
            return false;
        }
        if old.epoch < epoch {
            // Tell the old engine now, instead of with its next lease grant.
            let refused = FromReplica::Refused(old.session, Refusal::Fenced { promised: epoch });
            self.send(owner, refused);
        }
        self.close_with(owner, "a newer stream has replaced this one", disk_store, now_ms);
        true
    }

    /// Forwards the disk store's answer to a fence, adding the remaining lease time.
    pub(super) fn promised(
        &mut self,
        conn: ConnId,
        session: StreamSession,
        result: Result<Promise, Refusal>,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let Some(stream) = self.stream(conn) else { return };
        if stream.session != session || !stream.is(FencePhase::Fencing) {
            return;
        }
        let result = match result {
            Ok(mut promise) => {
                stream.step(FencePhase::Promised);
                let (stripe, epoch, from) = (stream.stripe, stream.epoch, stream.from);
                // Compute the remaining time now, because it has decreased since the fence arrived.
                promise.lease_owed_ms = self.leases.lock().owed_ms(now_ms, stripe, epoch, from);
                Ok(promise)
            }
            Err(refusal) => {
                stream.step(FencePhase::Greeted);
                Err(refusal)
            }
        };
        let promised = result.is_ok();
        self.send(conn, FromReplica::Promised(result));
        if promised {
            self.send_credits(conn, disk_store, now_ms, true);
        }
    }
}
