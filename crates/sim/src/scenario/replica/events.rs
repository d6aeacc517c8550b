//! Checks the disk store's events against the model.

use super::{
    StopReason, World,
    node::{Call, Phase},
};
use crate::{
    invariants::{
        Invariant::{I5NothingAcknowledgedIsLost, I8PersistBeforePromise},
        Violation, ensure, i3_commit_is_forever, i5_nothing_acknowledged_is_lost,
        i6_reads_are_linearizable, i7_applied_is_committed, i8_persist_before_promise,
        i9_no_silent_corruption,
    },
    model::{Existence, SentOp},
};
use holdfast_replica::{Event, ReadError, ReadSegments, Tag};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, Epoch, Lsn, StripeId};
use holdfast_wire::{Ack, Promise, Refusal, StreamSession, Truncate};

impl World {
    /// Handles the disk store's events, and returns whether there were any.
    pub(super) fn handle_events(&mut self) -> Result<bool, StopReason> {
        let node = self.node();
        let mut events = std::mem::take(&mut node.events);
        node.disk_store.drain_events(&mut events);
        let any = !events.is_empty();
        let mut result = Ok(());
        for event in events.drain(..) {
            if result.is_ok() {
                self.note_event(&event);
                result = self.handle(event);
            }
        }
        self.node().events = events;
        result.map(|()| any)
    }

    fn note_event(&self, event: &Event) {
        let words = match event {
            Event::Ack(ack) => [30, ack.durable_lsn.get()],
            Event::Refused { session, .. } => [31, session.0],
            Event::Promised { tag, .. } => [32, tag.0],
            Event::Truncated { tag, .. } => [33, tag.0],
            Event::Read { tag, result } => [34, tag.0 << 1 | u64::from(result.is_ok())],
            Event::Status { tag, .. } => [35, tag.0],
            Event::Reserved { tag, granted } => [36, tag.0 << 1 | u64::from(*granted)],
            Event::VolumeChanged { tag, .. } => [37, tag.0],
            Event::CreditsGrew => [38, 0],
            Event::DiskFailed(_) => [39, 0],
            Event::SourceOpened { tag, .. }
            | Event::SourceSlots { tag, .. }
            | Event::SourceRecords { tag, .. }
            | Event::Filled { tag, .. }
            | Event::FillDone { tag, .. }
            | Event::SettledAll { tag, .. }
            | Event::PassBegun { tag, .. }
            | Event::Snapshot { tag, .. }
            | Event::Digest { tag, .. } => [29, tag.0],
        };
        self.trace.note(&words, || match event {
            Event::Read { tag, result: Ok(_) } => format!("disk store: read {} answered", tag.0),
            Event::Status { tag, result: Ok(_) } => {
                format!("disk store: status {} answered", tag.0)
            }
            event => format!("disk store: {event:?}"),
        });
    }

    fn handle(&mut self, event: Event) -> Result<(), StopReason> {
        match event {
            Event::Ack(ack) => self.acked(&ack),
            Event::Refused { stripe, session, refusal } => self.refused(stripe, session, refusal),
            Event::CreditsGrew => Ok(()),
            Event::SourceOpened { .. }
            | Event::SourceSlots { .. }
            | Event::SourceRecords { .. }
            | Event::Filled { .. }
            | Event::FillDone { .. }
            | Event::SettledAll { .. }
            | Event::PassBegun { .. }
            | Event::Snapshot { .. }
            | Event::Digest { .. } => unreachable!("this scenario sends no peer requests"),
            Event::DiskFailed(_) => {
                self.counters.disks_failed += 1;
                Err(StopReason::DiskFailed)
            }
            Event::Promised { tag, result } => match (self.take(tag)?, result) {
                (Call::Fence { stripe, epoch }, Ok(promise)) => {
                    self.promised(stripe, epoch, &promise)
                }
                (_, Err(Refusal::DiskFailed)) => Err(StopReason::DiskFailed),
                (call, result) => Err(unexpected(call, &result)),
            },
            Event::Truncated { tag, result } => match (self.take(tag)?, result) {
                (Call::Truncate { stripe, last }, Ok(())) => {
                    let Some(known) = self.model.volumes.get_mut(&stripe) else {
                        unreachable!("the model has every volume with a pending call")
                    };
                    known.truncate(last);
                    self.counters.truncations += 1;
                    self.start_epoch(stripe)
                }
                (_, Err(Refusal::DiskFailed)) => Err(StopReason::DiskFailed),
                (call, result) => Err(unexpected(call, &result)),
            },
            Event::Read { tag, result } => match self.take(tag)? {
                Call::Read { stripe, epoch, at, range } => {
                    self.answered(stripe, epoch, at, range, result)
                }
                call => Err(unexpected(call, &"a read")),
            },
            Event::Status { tag, result } => match self.take(tag)? {
                Call::Status { stripe, epoch, at, range } => match result {
                    Ok(extents) => self.extents(stripe, at, range, &extents),
                    Err(error) => self.read_failed(stripe, epoch, &error),
                },
                call => Err(unexpected(call, &"a status")),
            },
            Event::Reserved { tag, granted } => match self.take(tag)? {
                Call::Reserve { stripe, range } => {
                    self.counters.space_refused += u64::from(!granted);
                    // An engine that has started a new epoch no longer waits for this reservation.
                    if let Some(engine) = self.node().engines.get_mut(&stripe)
                        && engine.reserved == Some((range, false))
                    {
                        engine.reserved = granted.then_some((range, true));
                    }
                    Ok(())
                }
                call => Err(unexpected(call, &granted)),
            },
            Event::VolumeChanged { tag, result } => match (self.take(tag)?, result) {
                (Call::Create(stripe), Ok(())) => {
                    if let Some(known) = self.model.volumes.get_mut(&stripe) {
                        known.existence = Existence::Here;
                    }
                    self.open_volume(stripe);
                    Ok(())
                }
                (Call::Delete(stripe), Ok(())) => {
                    self.counters.volumes_deleted += 1;
                    self.model.volumes.remove(&stripe);
                    self.model.deleted.push(stripe);
                    self.node().engines.remove(&stripe);
                    Ok(())
                }
                (_, Err(_)) if self.node().disk_store.failure().is_some() => {
                    Err(StopReason::DiskFailed)
                }
                (call, result) => Err(unexpected(call, &result)),
            },
        }
    }

    fn take(&mut self, tag: Tag) -> Result<Call, StopReason> {
        match self.node().calls.remove(&tag) {
            Some(call) => Ok(call),
            None => Err(broken(format!("call {} is answered twice, or was never made", tag.0))),
        }
    }

    fn acked(&mut self, ack: &Ack) -> Result<(), StopReason> {
        let Some(engine) = self.node().engines.get_mut(&ack.stripe) else { return Ok(()) };
        if (engine.epoch, engine.session) != (ack.epoch, ack.session) {
            return Ok(());
        }
        let served = match engine.phase {
            Phase::Starting(lsn) if ack.durable_lsn >= lsn => true,
            Phase::Starting(_) | Phase::Serving => false,
            Phase::Closed | Phase::Fencing | Phase::Truncating => return Ok(()),
        };
        if served {
            engine.phase = Phase::Serving;
            self.counters.epochs += 1;
        }
        let Some(volume) = self.model.volumes.get_mut(&ack.stripe) else {
            unreachable!("the model has every volume that has an engine")
        };
        i8_persist_before_promise::check_ack(volume, ack)?;
        self.counters.operations += ack.durable_lsn.get().saturating_sub(volume.acked.get());
        volume.acked = volume.acked.max(ack.durable_lsn);
        volume.answered = volume.answered.max(ack.durable_lsn);
        Ok(())
    }

    fn refused(
        &mut self,
        stripe: StripeId,
        session: StreamSession,
        refusal: Refusal,
    ) -> Result<(), StopReason> {
        let current = self.node().engines.get(&stripe).map(|engine| engine.session);
        if current != Some(session) {
            return Ok(());
        }
        match refusal {
            Refusal::DiskFailed => Err(StopReason::DiskFailed),
            refusal => Err(broken(format!("{stripe}: a valid append is refused: {refusal}"))),
        }
    }

    fn promised(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        promise: &Promise,
    ) -> Result<(), StopReason> {
        let damaged = self.damaged;
        let Some(engine) = self.node().engines.get(&stripe).copied() else { return Ok(()) };
        if engine.epoch != epoch {
            return Ok(());
        }
        let Some(known) = self.model.volumes.get_mut(&stripe) else { return Ok(()) };
        i5_nothing_acknowledged_is_lost::check_trusted(
            damaged,
            promise.suspect,
            "the promise reports it",
        )?;
        i8_persist_before_promise::check_promise(known, epoch, promise)?;
        i3_commit_is_forever::check_log(known, promise)?;
        i7_applied_is_committed::check_applied(known, promise.applied_lsn)?;
        known.promised = epoch;
        known.truncate(promise.last_lsn);
        known.answered = promise.last_lsn;
        let (acked, last) = (known.acked, promise.last_lsn);
        if last > acked && self.rng.percent(40) {
            // Truncate as if recovery had chosen another replica's log, which lacks these records.
            let keep = Lsn::new(self.rng.within(acked.get()..last.get() + 1));
            let Some(known) = self.model.volumes.get_mut(&stripe) else { return Ok(()) };
            known.answered = keep;
            let node = self.node();
            let tag = node.call(Call::Truncate { stripe, last: keep });
            node.disk_store.truncate(tag, &Truncate { stripe, epoch, last: keep });
            if let Some(engine) = node.engines.get_mut(&stripe) {
                engine.phase = Phase::Truncating;
            }
            return Ok(());
        }
        self.start_epoch(stripe)
    }

    /// Appends the epoch's first record, which adopts everything that the replica holds.
    fn start_epoch(&mut self, stripe: StripeId) -> Result<(), StopReason> {
        let lsn = self.append(stripe, &[SentOp::EpochStart])?;
        if let Some(engine) = self.node().engines.get_mut(&stripe) {
            engine.phase = Phase::Starting(lsn);
        }
        Ok(())
    }

    fn answered(
        &mut self,
        id: StripeId,
        epoch: Epoch,
        at: Lsn,
        range: BlockRange,
        result: Result<ReadSegments, ReadError>,
    ) -> Result<(), StopReason> {
        let segments = match result {
            Ok(segments) => segments,
            Err(error) => return self.read_failed(id, epoch, &error),
        };
        let Some(volume) = self.model.volumes.get(&id) else { return Ok(()) };
        let mut block = range.start.get();
        for bytes in segments.iter().flat_map(|segment| segment.chunks(BLOCK_BYTES)) {
            let number = BlockNo::new(block);
            i6_reads_are_linearizable::check_block(
                volume,
                number,
                at,
                volume.announced_commit,
                bytes,
            )?;
            block += 1;
        }
        ensure(I8PersistBeforePromise, block == range.end().get(), || {
            format!("{id}: a read of {range:?} is answered up to block {block}")
        })?;
        self.counters.operations += 1;
        Ok(())
    }

    fn read_failed(
        &mut self,
        id: StripeId,
        epoch: Epoch,
        error: &ReadError,
    ) -> Result<(), StopReason> {
        let fenced_off = match (error, self.node().engines.get(&id)) {
            (ReadError::Refused(Refusal::Fenced { .. }), Some(engine)) => engine.epoch > epoch,
            (ReadError::Refused(Refusal::Unknown), None) => true,
            _ => false,
        };
        if fenced_off {
            return Ok(());
        }
        let faulty = self.damaged || self.disk.counts().io_errors > self.node().old_errors;
        let Some(volume) = self.model.volumes.get(&id) else { return Ok(()) };
        i5_nothing_acknowledged_is_lost::check_read_error(volume, faulty, error)?;
        self.counters.damage_answered += 1;
        Ok(())
    }

    fn extents(
        &mut self,
        id: StripeId,
        at: Lsn,
        range: BlockRange,
        extents: &[(u64, bool)],
    ) -> Result<(), StopReason> {
        let Some(volume) = self.model.volumes.get(&id) else { return Ok(()) };
        let mut block = range.start.get();
        for (count, data) in extents {
            for number in block..block + count {
                if !data {
                    let number = BlockNo::new(number);
                    i9_no_silent_corruption::check_hole(
                        volume,
                        number,
                        at,
                        volume.announced_commit,
                    )?;
                }
            }
            block += count;
        }
        ensure(I5NothingAcknowledgedIsLost, block == range.end().get(), || {
            format!("{id}: extents of {range:?} end at block {block}")
        })?;
        self.counters.operations += 1;
        Ok(())
    }
}

fn broken(what: String) -> StopReason {
    Violation { invariant: I5NothingAcknowledgedIsLost, what }.into()
}

fn unexpected(call: Call, answer: &dyn std::fmt::Debug) -> StopReason {
    broken(format!("{call:?} is answered with {answer:?}"))
}
