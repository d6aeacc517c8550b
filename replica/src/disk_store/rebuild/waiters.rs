//! Catch-up calls that wait for records to be applied. A source waits before it reports its state,
//! and a sink waits before it fetches slots.

use crate::disk_store::{
    Event, Tag, clock::TickClock, health::DiskStoreHealth, output::OutputQueues, replica::VolIx,
    replicas::ReplicaTable,
};
use crate::store::SlotStore;
use holdfast_types::{Lsn, VolumeId};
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
    volume: VolIx,
    until: Lsn,
}

/// The catch-up calls that are waiting for an apply pass.
#[derive(Debug, Default)]
pub(crate) struct ApplyWaiters {
    opens: Vec<PendingSourceOpen>,
    /// The `settle_all` calls, which wait until a replica's whole log is applied.
    settling: Vec<(Tag, VolIx)>,
    /// The sources that track changed blocks, and until when.
    tracking: BTreeMap<VolIx, u64>,
}

impl ApplyWaiters {
    pub(crate) fn keep_tracking(&mut self, at: VolIx, now_ms: u64) {
        self.tracking.insert(at, now_ms + TRACKING_MS);
    }

    pub(crate) fn end_old_tracking(&mut self, replicas: &mut ReplicaTable, now_ms: u64) {
        self.tracking.retain(|at, until_ms| {
            if *until_ms <= now_ms
                && let Some(volume) = replicas.get_mut(*at)
            {
                volume.log.changes.clear();
            }
            *until_ms > now_ms
        });
    }

    pub(crate) fn has_sources(&self) -> bool {
        !self.opens.is_empty()
    }

    /// Whether an apply pass could satisfy a waiting call now.
    pub(crate) fn is_due(&self, replicas: &ReplicaTable) -> bool {
        let settles = |(_, at): &(Tag, VolIx)| {
            replicas.get(*at).is_some_and(|volume| {
                let log = &volume.log;
                log.appliable() == log.last() && log.applied() < log.last()
            })
        };
        self.settling.iter().any(settles) || self.is_open_due(replicas)
    }

    /// Whether an apply pass could satisfy a waiting `source_open` call now.
    fn is_open_due(&self, replicas: &ReplicaTable) -> bool {
        self.opens.iter().any(|open| {
            replicas.get(open.volume).is_some_and(|volume| volume.log.appliable() >= open.until)
        })
    }

    /// Ends the holds that block what a catch-up is waiting for. The comparison that set the hold
    /// is itself waiting for that catch-up.
    pub(crate) fn end_holds(&self, replicas: &mut ReplicaTable) {
        let sources = self.opens.iter().map(|open| (open.volume, Some(open.until)));
        let sinks = self.settling.iter().map(|(_, at)| (*at, None));
        for (at, until) in sources.chain(sinks) {
            if let Some(volume) = replicas.get_mut(at)
                && volume.log.held().is_some_and(|held| held < until.unwrap_or(volume.log.last()))
            {
                volume.end_hold();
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
    pub(crate) fn take_source_open(&mut self, tag: Tag, id: VolumeId, above: Lsn, settle: Lsn) {
        if let Err(refusal) = self.try_source_open(tag, id, above, settle) {
            self.out.emit(Event::SourceOpened { tag, result: Err(refusal.into()) });
        }
    }

    fn try_source_open(
        &mut self,
        tag: Tag,
        id: VolumeId,
        above: Lsn,
        settle: Lsn,
    ) -> Result<(), Refusal> {
        let at = self.replicas.find_trusted(self.health, id)?;
        let Some(volume) = self.replicas.get(at) else { return Err(Refusal::Unknown) };
        // Slots that this replica has fetched itself are consistent, and may be served, only once
        // its log is applied up to `fetched`.
        let until = settle.max(volume.fetched);
        if volume.log.applied() <= above || volume.log.applied() >= until {
            let event = self.opened(tag, at);
            self.out.emit(event);
            return Ok(());
        }
        if volume.log.last() < until {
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
        self.awaited.opens.push(PendingSourceOpen { tag, volume: at, until });
        Ok(())
    }

    /// Reports the source's state. The sink's next pass starts from there, so changes are tracked.
    fn opened(&mut self, tag: Tag, at: VolIx) -> Event {
        if let Some(volume) = self.replicas.get_mut(at) {
            volume.log.track_changes();
            self.awaited.keep_tracking(at, self.clock.now_ms());
        }
        let result = match self.replicas.get(at).filter(|volume| !volume.closing) {
            None => Err(Refusal::Unknown.into()),
            Some(volume) => Ok(SourceState {
                applied: volume.log.applied(),
                applied_epoch: volume.log.applied_epoch(),
                epochs: volume.log.applied_epochs().collect(),
                blocks: volume.log.blocks_at(volume.log.applied()),
                commit: volume.log.settled(),
                maps: self.store.source_maps(volume.id, volume.log.applied()).into(),
            }),
        };
        Event::SourceOpened { tag, result }
    }

    pub(crate) fn take_settle_all(&mut self, tag: Tag, id: VolumeId) {
        let at = match self.replicas.find_trusted(self.health, id) {
            Ok(at) => at,
            Err(refusal) => {
                return self.out.emit(Event::SettledAll { tag, result: Err(refusal) });
            }
        };
        self.clock.note_activity();
        if let Some(before) = self.awaited.settling.iter().position(|(_, volume)| *volume == at) {
            let (tag, _) = self.awaited.settling.swap_remove(before);
            self.out.emit(Event::SettledAll { tag, result: Err(Refusal::Full) });
        }
        self.awaited.settling.push((tag, at));
    }

    /// Answers the calls whose records have been applied, or whose replica or disk is gone.
    pub(crate) fn turn_applied(&mut self) {
        self.turn_opens();
        let mut at = 0;
        while let Some((tag, volume)) = self.awaited.settling.get(at).copied() {
            let log = self.replicas.get(volume).filter(|volume| !volume.closing).map(|v| &v.log);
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
            let volume = self.replicas.get(open.volume).filter(|volume| !volume.closing);
            let done = volume.is_none_or(|volume| volume.log.applied() >= open.until);
            if !done && !self.health.has_failed() {
                at += 1;
                continue;
            }
            let PendingSourceOpen { tag, volume, .. } = self.awaited.opens.remove(at);
            let event = match done {
                true => self.opened(tag, volume),
                false => {
                    let result = Err(Refusal::DiskFailed.into());
                    Event::SourceOpened { tag, result }
                }
            };
            self.out.emit(event);
        }
    }
}
