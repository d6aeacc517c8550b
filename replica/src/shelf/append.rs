//! Taking records: into the log and the index at once, into the WAL by the next
//! [`Shelf::flush`], acknowledged when they are on stable storage.
//!
//! Small writes go into the WAL with their payload. Writes of whole slots go
//! straight into slots of the data area (`fresh`).
//!
//! Everything that goes to the WAL passes the *outbox* in order, records and
//! control entries alike. It empties in the same turn unless the ring is short
//! of space.

use super::{
    Event, Shelf,
    control::Control,
    index::Does,
    log::{LogOp, LogRecord, Logged, Step},
    meta::{Body, Meta, MetaOp},
    pace::APPLY_IN_FLIGHT_MAX,
    replica::{VolIx, carry_charge, is_logged},
};
use holdfast_io::{Buf, IoQueue};
use holdfast_types::{Lsn, SLOT_BLOCKS, VolumeId};
use holdfast_wal::{AppendError, Entry, EntryId, Position};
use holdfast_wire::{Append, Record, RecordOp, Refusal, Stamps, StreamSession};

/// Something that waits to go into the WAL.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// With what it was charged.
    Record {
        volume: VolIx,
        lsn: Lsn,
        charge: u64,
    },
    Control(Control),
}

/// An entry of the WAL that is not durable yet.
#[derive(Debug)]
pub(super) enum Pending {
    Record {
        volume: VolIx,
        lsn: Lsn,
        committed: Lsn,
    },
    /// A copy of a durable record; replaces the original, which was `of`.
    Carried {
        volume: VolIx,
        lsn: Lsn,
        of: EntryId,
        payload_at: Option<Position>,
        committed: Lsn,
    },
    /// Says what is committed, for a round.
    Note {
        volume: VolIx,
        committed: Lsn,
    },
    Control(Control),
}

impl Shelf {
    pub(super) fn take_append(&mut self, mut append: Append) -> Vec<Record> {
        if let Err(refusal) = self.try_append(&mut append) {
            self.refuse(append.volume, append.session, refusal);
        }
        append.records.clear();
        append.records
    }

    fn refuse(&mut self, volume: VolumeId, session: StreamSession, refusal: Refusal) {
        self.answers.events.push(Event::Refused { volume, session, refusal });
    }

    fn try_append(&mut self, append: &mut Append) -> Result<(), Refusal> {
        let at = self.serving(append.volume)?;
        if self.failed.is_some() {
            return Err(Refusal::DiskFailed);
        }
        let Some(volume) = self.volume(at) else { return Err(Refusal::Unknown) };
        if volume.suspect {
            return Err(Refusal::Suspect);
        }
        let accepted = volume.log.accept(volume.history, append)?;
        self.may_take(at, volume, &append.records[accepted.known..])?;
        let plenty = self.may_place(at, &append.records[accepted.known..])?;
        for record in append.records.drain(..).skip(accepted.known) {
            self.take_record(at, record, plenty);
        }
        let Some(volume) = self.replicas.get_mut(at) else { unreachable!("it was just there") };
        let before = volume.log.settled();
        volume.log.step(Step::Match(append.session, accepted.last));
        volume.log.step(Step::Commit(append.commit_lsn));
        self.settled_since(at, before);
        self.ack_later(at);
        Ok(())
    }

    pub(super) fn commit_to(&mut self, volume: VolumeId, commit: Lsn) {
        let Ok(at) = self.serving(volume) else { return };
        let Some(volume) = self.replicas.get_mut(at) else { return };
        let before = volume.log.settled();
        volume.log.step(Step::Commit(commit));
        self.settled_since(at, before);
    }

    /// What was settled since then needs no space to be carried any more.
    fn settled_since(&mut self, at: VolIx, before: Lsn) {
        let Some(volume) = self.volume(at) else { return };
        let (mut charge, mut carry) = (0, 0);
        let mut lsn = before;
        while lsn < volume.log.settled() {
            lsn = lsn.next();
            if let Some(record) = volume.log.record(lsn) {
                charge += record.op.charge();
                if is_logged(record) {
                    carry += carry_charge(record);
                }
            }
        }
        self.counts.settled += charge;
        self.counts.carry -= carry;
        if charge > 0 {
            self.note_settled(at, charge);
        }
    }

    /// `plenty`: there are slots for all that comes with it, also fresh ones.
    fn take_record(&mut self, at: VolIx, record: Record, plenty: bool) {
        let lsn = record.lsn;
        let op = match record.op {
            RecordOp::Write { range, data, crcs } if plenty => {
                self.place_write(at, lsn, range, data, crcs)
            }
            RecordOp::Write { range, data, crcs } => {
                LogOp::Write { range, crcs, payload: Some(data) }
            }
            RecordOp::Discard { range } => LogOp::Discard { range },
            RecordOp::EpochStart => LogOp::EpochStart,
            RecordOp::Resize { blocks } => LogOp::Resize { blocks },
        };
        if let LogOp::Write { payload: Some(payload), .. } = &op {
            self.counts.cached += payload.len() as u64;
        }
        let charge = op.charge();
        self.counts.unapplied += charge;
        self.counts.outgoing += charge;
        self.index_record(at, lsn, &op);
        if let Some(volume) = self.replicas.get_mut(at) {
            self.counts.active += u64::from(volume.share.unapplied == 0);
            volume.share.unapplied += charge;
            volume.log.step(Step::Push(LogRecord { epoch: record.epoch, op, logged: None }));
        }
        self.intake.outbox.push_back(Outgoing::Record { volume: at, lsn, charge });
        self.time.activity += 1;
    }

    /// Puts the record into the index and sets space aside for what it may need.
    pub(super) fn index_record(&mut self, at: VolIx, lsn: Lsn, op: &LogOp) {
        let (Some(range), Some(does)) = (op.range(), op.does()) else { return };
        let Some(volume) = self.replicas.get_mut(at) else { return };
        for (slot, mask) in range.slots() {
            let entry = volume.index.push(&mut self.nodes, slot, lsn, mask, does);
            if does == Does::Discard {
                continue;
            }
            entry.grants = entry.grants.saturating_sub(1);
            if entry.reserved || does == Does::Fresh || entry.writes > 1 {
                // What an earlier record needed is enough: one slot of the disk
                // for one of the volume. A fresh write has its place already.
                continue;
            }
            if !self.space.is_mapped(&mut self.store, volume.id, slot) {
                entry.reserved = true;
                self.space.reserved += 1;
            }
        }
    }

    /// Moves what waits into the WAL, as far as the ring has room.
    pub(super) fn empty_outbox(&mut self) {
        self.intake.blocked = false;
        if self.is_leaving_log() {
            return;
        }
        while let Some(next) = self.intake.outbox.front() {
            let logged = match next {
                Outgoing::Record { volume, lsn, .. } => {
                    let (volume, lsn) = (*volume, *lsn);
                    self.log_record(volume, lsn)
                }
                Outgoing::Control(control) => {
                    let meta = self.control_meta(control);
                    meta.map_or(Ok(None), |meta| {
                        let (meta, crcs) = (meta.encode(&mut self.intake.meta), &[]);
                        let entry = Entry { meta, crcs, payload: None, external: false };
                        self.wal.append_reserved(entry).map(Some)
                    })
                }
            };
            match logged {
                Ok(entry) => {
                    let Some(sent) = self.intake.outbox.pop_front() else { return };
                    self.was_logged(sent, entry);
                }
                // The log's failure is taken up where its completion is.
                Err(AppendError::Failed | AppendError::Damaged) => return,
                Err(AppendError::Full) => {
                    self.intake.blocked = true;
                    return;
                }
            }
        }
    }

    fn was_logged(&mut self, sent: Outgoing, entry: Option<EntryId>) {
        if let Outgoing::Record { charge, .. } = &sent {
            self.counts.outgoing -= charge;
        }
        match (sent, entry) {
            (Outgoing::Record { volume, lsn, .. }, Some(entry)) => {
                let committed = self.volume(volume).map_or(Lsn::ZERO, |v| v.log.settled());
                self.intake.pending.push_back((entry, Pending::Record { volume, lsn, committed }));
            }
            (Outgoing::Control(control), Some(entry)) => {
                self.control_logged(&control, entry);
                self.intake.pending.push_back((entry, Pending::Control(control)));
            }
            // Its volume went before it got there.
            (Outgoing::Record { .. }, None) => {}
            (Outgoing::Control(control), None) => self.control_moot(control),
        }
        self.intake.entries_since_cut += 1;
    }

    /// Puts a record into the WAL. `Ok(None)`: there is nothing to put any more.
    fn log_record(&mut self, at: VolIx, lsn: Lsn) -> Result<Option<EntryId>, AppendError> {
        let Some(volume) = self.replicas.get_mut(at) else { return Ok(None) };
        let (settled, replica) = (volume.log.settled(), volume.replica);
        let Some(record) = volume.log.record_mut(lsn) else { return Ok(None) };
        let carry = carry_charge(record);
        // What begins an epoch settles all before it, and nothing else can: after
        // crashes in the middle of carrying, the ring is full until it is logged.
        let settles = matches!(record.op, LogOp::EpochStart);
        // Whatever is not settled has to fit into the ring a second time, or a
        // checkpoint could not carry it forward and the ring would stay full.
        if !settles && self.wal.free_reserved_bytes() < self.counts.carry + 2 * carry {
            return Err(AppendError::Full);
        }
        let writing = match &record.op {
            LogOp::Fresh { writing, .. } => *writing,
            _ => None,
        };
        let meta = record_meta(replica, lsn, settled, record, false);
        let meta = meta.encode(&mut self.intake.meta);
        let entry = Entry {
            meta,
            crcs: record_crcs(record),
            payload: record_payload(record),
            // What is on stable storage already needs no release, and no look at recovery.
            external: writing.is_some(),
        };
        let entry = match settles {
            true => self.wal.append_reserved(entry),
            false => self.wal.append(entry),
        }?;
        record.logged = Some(Logged { entry, payload_at: None });
        if let Some(write) = writing.and_then(|write| self.fresh.get_mut(write)) {
            write.entry = Some(entry);
        }
        if lsn > settled {
            self.counts.carry += carry;
        }
        Ok(Some(entry))
    }

    /// Writes what the WAL holds back, and learns where it came to lie.
    pub(super) fn flush_wal(&mut self, queue: &mut IoQueue) {
        // The log itself may be sound; but what waits for a frame has been refused.
        if self.failed.is_some() {
            return;
        }
        let mut placed = std::mem::take(&mut self.intake.placed);
        self.wal.flush(queue, &mut placed);
        for placed in placed.drain(..) {
            let found =
                self.intake.pending.binary_search_by_key(&placed.entry, |(entry, _)| *entry);
            let Ok(found) = found else { unreachable!("{} is not pending", placed.entry) };
            self.intake.placed_upto = placed.entry;
            match &mut self.intake.pending[found].1 {
                Pending::Record { volume, lsn, .. } => {
                    if let Some(volume) = self.replicas.get_mut(*volume)
                        && let Some(record) = volume.log.record_mut(*lsn)
                        && let Some(logged) = &mut record.logged
                        && logged.entry == placed.entry
                    {
                        logged.payload_at = Some(placed.payload_at);
                    }
                }
                Pending::Carried { payload_at, .. } => *payload_at = Some(placed.payload_at),
                Pending::Note { .. } | Pending::Control(_) => {}
            }
        }
        self.intake.placed = placed;
        self.durable_advanced();
    }

    /// Takes up what the WAL has made durable.
    pub(super) fn durable_advanced(&mut self) {
        let durable = self.wal.durable();
        while let Some((entry, _)) = self.intake.pending.front()
            && *entry <= durable
        {
            let Some((entry, pending)) = self.intake.pending.pop_front() else { return };
            match pending {
                Pending::Record { volume, lsn, committed } => {
                    self.commit_durable(volume, committed, entry);
                    self.record_durable(volume, lsn, entry);
                }
                Pending::Carried { volume, lsn, of, payload_at, committed } => {
                    self.commit_durable(volume, committed, entry);
                    self.carried_durable(volume, lsn, of, Logged { entry, payload_at });
                }
                Pending::Note { volume, committed } => {
                    self.commit_durable(volume, committed, entry);
                }
                Pending::Control(control) => self.control_durable(control),
            }
        }
    }

    fn record_durable(&mut self, at: VolIx, lsn: Lsn, entry: EntryId) {
        let Some(volume) = self.replicas.get_mut(at) else { return };
        let Some(record) = volume.log.record(lsn) else { return };
        // A record that was truncated may have been followed by another of its number.
        if record.logged.is_none_or(|logged| logged.entry != entry) {
            return;
        }
        if let LogOp::Write { payload: Some(_), .. } = &record.op {
            self.cache.droppable.push_back((at, lsn, entry));
        }
        volume.log.step(Step::Durable(lsn));
        self.ack_later(at);
    }

    fn carried_durable(&mut self, at: VolIx, lsn: Lsn, of: EntryId, copy: Logged) {
        if let Some(volume) = self.replicas.get_mut(at)
            && let Some(record) = volume.log.record_mut(lsn)
            && record.logged.is_some_and(|logged| logged.entry == of)
        {
            record.logged = Some(copy);
            if let LogOp::Write { payload: Some(_), .. } = &record.op {
                self.cache.droppable.push_back((at, lsn, copy.entry));
            }
        }
    }

    pub(super) fn ack_later(&mut self, at: VolIx) {
        if let Some(volume) = self.replicas.get_mut(at)
            && !std::mem::replace(&mut volume.ack_due, true)
        {
            self.answers.acks_due.push(at);
        }
    }

    /// One acknowledgement a volume for all that became durable since the last.
    pub(super) fn say_acks(&mut self) {
        while let Some(at) = self.answers.acks_due.pop() {
            if let Some(volume) = self.replicas.get_mut(at) {
                volume.ack_due = false;
                if !volume.closing
                    && let Some(ack) = volume.next_ack()
                {
                    self.answers.events.push(Event::Ack(ack));
                }
            }
        }
    }

    pub(super) fn keep_bufs(&mut self, mut bufs: Vec<Buf>) {
        bufs.clear();
        if self.spare_bufs.len() < SPARE_BUFS_MAX {
            self.spare_bufs.push(bufs);
        }
    }
}

/// Emptied lists of buffers kept for the next writes: as many as are in flight, when every slot
/// that is being applied has blocks written in half as many places as it has blocks.
const SPARE_BUFS_MAX: usize = APPLY_IN_FLIGHT_MAX * SLOT_BLOCKS / 2;

/// The meta of a record.
pub(super) fn record_meta(
    replica: holdfast_types::ReplicaId,
    lsn: Lsn,
    settled: Lsn,
    record: &LogRecord,
    carried: bool,
) -> Meta {
    let op = match &record.op {
        LogOp::Write { range, .. } => MetaOp::Write { range: *range },
        LogOp::Fresh { range, slots, .. } => MetaOp::Fresh { range: *range, slots: slots.clone() },
        LogOp::Discard { range } => MetaOp::Discard { range: *range },
        LogOp::EpochStart => MetaOp::EpochStart,
        LogOp::Resize { blocks } => MetaOp::Resize { blocks: *blocks },
    };
    let stamps = match &record.op {
        LogOp::Write { crcs, .. } | LogOp::Fresh { crcs, .. } => crcs.stamps().clone(),
        LogOp::Discard { .. } | LogOp::EpochStart | LogOp::Resize { .. } => Stamps::NONE,
    };
    Meta {
        replica,
        carried,
        stamps,
        body: Body::Record { lsn, epoch: record.epoch, committed: settled, op },
    }
}

/// The block checksums of a record's data.
pub(super) fn record_crcs(record: &LogRecord) -> &[u32] {
    match &record.op {
        LogOp::Write { crcs, .. } | LogOp::Fresh { crcs, .. } => crcs,
        LogOp::Discard { .. } | LogOp::EpochStart | LogOp::Resize { .. } => &[],
    }
}

fn record_payload(record: &LogRecord) -> Option<Buf> {
    match &record.op {
        LogOp::Write { payload, .. } => payload.clone(),
        _ => None,
    }
}
