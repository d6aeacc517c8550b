//! Catch-up calls that wait for records to be applied. A source waits before it reports its state,
//! and a sink waits before it fetches slots.

use crate::disk_store::{
    Event, Tag,
    state::{
        clock::TickClock, health::DiskStoreHealth, output::OutputQueues, replica::ReplicaNo,
        replicas::ReplicaTable,
    },
};
use crate::{MemoryShare, store::SlotStore};
use holdfast_types::{Lsn, StripeId};
use holdfast_wire::{Refusal, catchup::SourceState};
use std::collections::BTreeMap;

/// Maximum number of waiting source calls. The oldest is rejected first, since its requester may be
/// gone.
const OPENS_MAX: usize = 16;

/// A source tracks changed blocks for this long after a sink's last request. The sink may wait for
/// its disk between passes, or stream for a while and fall behind again.
const TRACKING_MS: u64 = 300_000;

/// A `source_open` call that waits until the replica has applied up to `until`.
#[derive(Debug)]
struct PendingSourceOpen {
    tag: Tag,
    replica_no: ReplicaNo,
    until: Lsn,
}

/// The catch-up calls that are waiting for an apply pass.
#[derive(Debug, Default)]
pub(crate) struct ApplyWaiters {
    opens: Vec<PendingSourceOpen>,
    /// The `settle_all` calls, which wait until a replica's whole log is applied.
    settling: Vec<(Tag, ReplicaNo)>,
    /// The sources that track changed blocks, and until when.
    tracking: BTreeMap<ReplicaNo, u64>,
    pub(crate) tracking_memory: MemoryShare,
}

impl ApplyWaiters {
    pub(crate) fn keep_tracking(&mut self, replica_no: ReplicaNo, now_ms: u64) {
        self.tracking.insert(replica_no, now_ms + TRACKING_MS);
    }

    pub(crate) fn end_old_tracking(&mut self, replicas: &mut ReplicaTable, now_ms: u64) {
        self.tracking.retain(|replica_no, until_ms| {
            if *until_ms <= now_ms
                && let Some(replica) = replicas.get_mut(*replica_no)
            {
                replica.log.changes.clear();
            }
            *until_ms > now_ms
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.opens.is_empty() && self.settling.is_empty()
    }

    pub(crate) fn has_sources(&self) -> bool {
        !self.opens.is_empty()
    }

    /// Whether an apply pass could satisfy a waiting call now.
    pub(crate) fn is_due(&self, replicas: &ReplicaTable) -> bool {
        let settles = |(_, replica_no): &(Tag, ReplicaNo)| {
            replicas.get(*replica_no).is_some_and(|replica| {
                let log = &replica.log;
                log.appliable() == log.last() && log.applied() < log.last()
            })
        };
        self.settling.iter().any(settles) || self.is_open_due(replicas)
    }

    /// Whether an apply pass could satisfy a waiting `source_open` call now.
    fn is_open_due(&self, replicas: &ReplicaTable) -> bool {
        self.opens.iter().any(|open| {
            replicas
                .get(open.replica_no)
                .is_some_and(|replica| replica.log.appliable() >= open.until)
        })
    }

    /// Ends the holds that block what a catch-up is waiting for. The comparison that set the hold
    /// is itself waiting for that catch-up.
    pub(crate) fn end_holds(&self, replicas: &mut ReplicaTable) {
        let sources = self.opens.iter().map(|open| (open.replica_no, Some(open.until)));
        let sinks = self.settling.iter().map(|(_, replica_no)| (*replica_no, None));
        for (replica_no, until) in sources.chain(sinks) {
            if let Some(replica) = replicas.get_mut(replica_no)
                && replica.log.held().is_some_and(|held| held < until.unwrap_or(replica.log.last()))
            {
                replica.end_hold();
            }
        }
    }
}

/// Registers and answers the waiting calls.
pub(crate) struct ApplyWaitHandler<'a> {
    pub(crate) awaited: &'a mut ApplyWaiters,
    pub(crate) clock: &'a mut TickClock,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) store: &'a SlotStore,
    pub(crate) health: &'a DiskStoreHealth,
}

impl ApplyWaitHandler<'_> {
    pub(crate) fn take_source_open(&mut self, tag: Tag, id: StripeId, above: Lsn, settle: Lsn) {
        if let Err(refusal) = self.try_source_open(tag, id, above, settle) {
            self.out.emit(Event::SourceOpened { tag, result: Err(refusal.into()) });
        }
    }

    fn try_source_open(
        &mut self,
        tag: Tag,
        id: StripeId,
        above: Lsn,
        settle: Lsn,
    ) -> Result<(), Refusal> {
        let replica_no = self.replicas.find_trusted(self.health, id)?;
        let Some(replica) = self.replicas.get(replica_no) else { return Err(Refusal::Unknown) };
        // Slots that this replica has fetched itself are consistent, and may be served, only once
        // its log is applied up to `fetched`.
        let until = settle.max(replica.fetched);
        if replica.log.applied() <= above || replica.log.applied() >= until {
            let event = self.opened(tag, replica_no);
            self.out.emit(event);
            return Ok(());
        }
        if replica.log.last() < until {
            return Err(Refusal::Behind { wanted: until });
        }
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed);
        }
        if self.awaited.opens.len() >= OPENS_MAX {
            let PendingSourceOpen { tag, .. } = self.awaited.opens.remove(0);
            let result = Err(Refusal::Full.into());
            self.out.emit(Event::SourceOpened { tag, result });
        }
        self.awaited.opens.push(PendingSourceOpen { tag, replica_no, until });
        Ok(())
    }

    /// Reports the source's state. The sink's next pass starts from there, so changes are tracked.
    fn opened(&mut self, tag: Tag, replica_no: ReplicaNo) -> Event {
        if let Some(replica) = self.replicas.get_mut(replica_no) {
            replica.log.changes.share_memory(self.awaited.tracking_memory.claim());
            replica.log.track_changes();
            self.awaited.keep_tracking(replica_no, self.clock.now_ms());
        }
        let result = match self.replicas.get(replica_no).filter(|replica| !replica.closing) {
            None => Err(Refusal::Unknown.into()),
            Some(replica) => Ok(SourceState {
                applied: replica.log.applied(),
                applied_epoch: replica.log.applied_epoch(),
                epochs: replica.log.applied_epochs().collect(),
                blocks: replica.log.blocks_at(replica.log.applied()),
                commit: replica.log.settled(),
                maps: self.store.source_maps(replica.stripe, replica.log.applied()).into(),
            }),
        };
        Event::SourceOpened { tag, result }
    }

    pub(crate) fn take_settle_all(&mut self, tag: Tag, id: StripeId) {
        let replica_no = match self.replicas.find_trusted(self.health, id) {
            Ok(replica_no) => replica_no,
            Err(refusal) => {
                return self.out.emit(Event::SettledAll { tag, result: Err(refusal) });
            }
        };
        self.clock.note_activity();
        if let Some(before) = self.awaited.settling.iter().position(|(_, it)| *it == replica_no) {
            let (tag, _) = self.awaited.settling.swap_remove(before);
            self.out.emit(Event::SettledAll { tag, result: Err(Refusal::Full) });
        }
        self.awaited.settling.push((tag, replica_no));
    }

    /// Answers the calls whose records have been applied, or whose replica or disk is gone.
    pub(crate) fn turn_applied(&mut self) {
        self.turn_opens();
        let mut at = 0;
        while let Some((tag, replica_no)) = self.awaited.settling.get(at).copied() {
            let log = self
                .replicas
                .get(replica_no)
                .filter(|replica| !replica.closing)
                .map(|replica| &replica.log);
            let result = match log {
                None => Err(Refusal::Unknown),
                Some(log) if log.applied() == log.last() => Ok(log.applied()),
                Some(_) if self.health.has_failed() => Err(Refusal::DiskFailed),
                Some(_) => {
                    at += 1;
                    continue;
                }
            };
            self.awaited.settling.swap_remove(at);
            self.out.emit(Event::SettledAll { tag, result });
        }
    }

    /// Answers the calls of sources that have applied enough records or can no longer do so.
    fn turn_opens(&mut self) {
        let mut at = 0;
        while let Some(open) = self.awaited.opens.get(at) {
            let replica = self.replicas.get(open.replica_no).filter(|replica| !replica.closing);
            let done = replica.is_none_or(|replica| replica.log.applied() >= open.until);
            if !done && !self.health.has_failed() {
                at += 1;
                continue;
            }
            let PendingSourceOpen { tag, replica_no, .. } = self.awaited.opens.remove(at);
            let event = match done {
                true => self.opened(tag, replica_no),
                false => {
                    let result = Err(Refusal::DiskFailed.into());
                    Event::SourceOpened { tag, result }
                }
            };
            self.out.emit(event);
        }
    }
}
