//! Replication: sends records to members, processes their acknowledgements, and advances the commit
//! LSN.

use super::{
    CommandBuffer, EngineCommand, LinkState, Log, MemberId, MemberSet, Members, ReplicaSet,
    VoteChange,
};
use super::{
    Lifecycle, StateName, StopReason, Time, VolumeSettings, member::MemberProgress, quorum::Held,
    window::payload_bytes,
};
use holdfast_types::Lsn;
use holdfast_types::mutant::{Mutant, active};
use holdfast_wire::{Ack, Append, Credits, Record, RecordOp};
use std::time::Duration;

/// The maximum payload of an append with more than one record. It bounds the frame that a remote
/// member must receive in one piece, and which each of its streams holds without a charge.
pub const APPEND_BYTES_MAX: usize = 1 << 20;

/// The payload that a snapshot record counts as. This limits the labels in an append to 256 KiB,
/// because they travel in the frame's body, which has a lower limit than its payload.
const SNAPSHOT_RECORD_WEIGHT: usize = APPEND_BYTES_MAX / 256;

/// The time after the last append at which a member is sent a separate commit notice, checked at
/// the next turn. The delay only postpones applying, because each read carries its own commit LSN.
pub(super) const COMMIT_NOTICE_AFTER: Duration = Duration::from_millis(50);

/// Tracks what each member holds durably and derives the commit LSN. It sends nothing.
pub(super) struct Committer<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) time: &'a Time,
    pub(super) set: &'a ReplicaSet,
    pub(super) log: &'a mut Log,
    pub(super) members: &'a mut Members,
}

impl Committer<'_> {
    pub(super) fn ack(&mut self, id: MemberId, ack: Ack) -> Result<VoteChange, StopReason> {
        let Some(member) = self.members.get_mut(id) else { return Ok(VoteChange::Same) };
        let current = ack.epoch == self.volume.epoch && ack.session == member.session;
        if !current && !active(Mutant::OldSessionAcked) || !member.is(LinkState::Streaming) {
            return Ok(VoteChange::Same);
        }
        if ack.durable_lsn >= member.next {
            let (durable, sent) = (ack.durable_lsn, member.sent());
            let detail =
                format!("it acknowledged LSN {durable}, but was only sent records up to {sent}");
            return Err(StopReason::Contradiction { member: id, detail });
        }
        if ack.durable_lsn > member.matched {
            member.matched = ack.durable_lsn;
            member.retry_now();
            if let Some(now) = self.time.now {
                member.lag_tracker.acknowledged(member.matched, now, self.set.shrink_after());
            }
            return Ok(VoteChange::Changed);
        }
        Ok(VoteChange::Same)
    }

    /// Advances the commit LSN to the highest LSN that a quorum holds, and returns the first newly
    /// committed LSN. It also advances the LSN up to which writes are acknowledged.
    ///
    /// As in Raft, only records of the current epoch commit by counting replicas. Earlier records
    /// commit together with the epoch's first record.
    #[must_use]
    pub(super) fn advance_commit(&mut self) -> Option<Lsn> {
        let members = &self.members;
        let matched = |id| match members.get(id) {
            Some(member) if member.is(LinkState::Streaming) => member.matched,
            _ => Lsn::ZERO,
        };
        let Held { by_quorum: held, by_minimum } = if active(Mutant::AckBeforeQuorum) {
            let any = self.set.quorums().voters().iter().map(matched).max().unwrap_or(Lsn::ZERO);
            Held { by_quorum: any, by_minimum: any }
        } else {
            self.set.quorums().held(self.set.minimum(), matched)
        };
        let (start, commit) = (self.log.epoch_history().epoch_start(), self.log.commit());
        if held < start && held > commit && active(Mutant::OldEpochCommitted) {
            self.log.inherit_commit(held);
        }
        if start == Lsn::ZERO || held < start {
            return None;
        }
        self.log.acknowledge_up_to(if active(Mutant::AckBelowMinimum) { held } else { by_minimum });
        if held <= commit {
            return None;
        }
        self.members.start_lag_measurements(held, self.time.now);
        Some(self.log.commit_up_to(held))
    }

    /// Drops committed records from the window once no member needs them. A streaming member needs
    /// the records that it has not acknowledged, and a member that is catching up needs those after
    /// its target. Returns the streaming members that have fallen out of the window.
    #[must_use]
    pub(super) fn trim(&mut self) -> MemberSet {
        let needs = |member: &MemberProgress| match member.link() {
            LinkState::Streaming => Some(member.matched),
            LinkState::Behind => member.fetches,
            LinkState::Down
            | LinkState::Fencing
            | LinkState::Promised
            | LinkState::Truncating
            | LinkState::Lost => None,
        };
        let needed = self.members.iter().filter_map(needs).min().unwrap_or(Lsn::ZERO);
        self.log.trim(needed);
        let first = self.log.window().first();
        if needed.next() >= first {
            return MemberSet::EMPTY;
        }
        self.members.which(|m| m.is(LinkState::Streaming) && m.matched.next() < first)
    }
}

impl MemberProgress {
    fn note_commit_sent(&mut self, commit: Lsn, now_ms: u64) {
        self.commit_sent = commit;
        self.commit_due_ms = now_ms + COMMIT_NOTICE_AFTER.as_millis() as u64;
    }
}

/// Sends the log to the members.
pub(super) struct LogSender<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) state: &'a Lifecycle,
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) set: &'a ReplicaSet,
    pub(super) members: &'a mut Members,
    pub(super) out: &'a mut CommandBuffer,
}

impl LogSender<'_> {
    /// Sends each streaming member its unsent records, as far as its WAL credits allow. Returns
    /// `true` if a new stream started, whose member may now serve stalled reads.
    #[must_use]
    pub(super) fn send(&mut self) -> bool {
        let last = self.log.last();
        for id in self.members.which(|m| m.next <= last && m.is(LinkState::Streaming)).iter() {
            while let Some(records) = self.next_batch(id) {
                self.append_records(id, records);
            }
        }
        self.send_commit_notices();
        self.send_first_appends()
    }

    /// Sends a separate commit notice if the next append should not be waited for. That applies to
    /// a local member (the notice is a function call), to a member that must apply records before
    /// it can accept more, while draining, after a snapshot record, and after a burst of writes
    /// has ended.
    fn send_commit_notices(&mut self) {
        let (now_ms, commit) = (self.time.boot_ms, self.log.commit());
        for member in self.members.iter_mut().filter(|member| member.commit_sent < commit) {
            let is_due = member.is_local()
                || now_ms >= member.commit_due_ms
                || member.next <= self.log.last()
                || member.commit_sent < self.log.last_snapshot()
                || self.state.name() == StateName::Draining;
            if is_due && member.introduced && member.is(LinkState::Streaming) {
                member.note_commit_sent(commit, now_ms);
                self.out.push(EngineCommand::Commit { member: member.id, lsn: commit });
            }
        }
    }

    /// Returns the member's next batch of records, limited by its WAL credits and
    /// `APPEND_BYTES_MAX`.
    fn next_batch(&mut self, id: MemberId) -> Option<Vec<Record>> {
        let member = self.members.get(id)?;
        if member.next > self.log.last() {
            return None;
        }
        let mut records = self.out.list();
        let mut bytes = 0;
        for (record, spent) in self.log.window().from(member.next) {
            bytes += match record.op {
                RecordOp::Snapshot(_) => SNAPSHOT_RECORD_WEIGHT,
                _ => payload_bytes(record),
            };
            let full = spent.wal_bytes > member.limit.wal_bytes
                && member.has_limit
                && Credits::of(&record.op).wal_bytes > 0;
            if full || (bytes > APPEND_BYTES_MAX && !records.is_empty()) {
                break;
            }
            records.push(record.clone());
        }
        if records.is_empty() {
            self.out.recycle(records);
            return None;
        }
        Some(records)
    }

    /// Starts each new stream with an append, even an empty one. It confirms to the member that its
    /// log matches the engine's, so that it can serve reads and act as a catch-up source.
    fn send_first_appends(&mut self) -> bool {
        let new_streams = self.members.which(|m| m.is(LinkState::Streaming) && !m.introduced);
        for id in new_streams.iter() {
            self.send_empty_append(id);
        }
        !new_streams.is_empty()
    }

    /// Sends an empty append, which carries only the commit LSN.
    pub(super) fn send_empty_append(&mut self, id: MemberId) {
        let records = self.out.list();
        self.append_records(id, records);
    }

    /// Sends `records`, which must follow the last record sent to the member, with the commit LSN.
    fn append_records(&mut self, id: MemberId, records: Vec<Record>) {
        let Some(member) = self.members.get_mut(id) else { return };
        let Some(prev_lsn) = member.next.prev() else { unreachable!("LSNs start at 1") };
        member.next = Lsn::new(member.next.get() + records.len() as u64);
        member.note_commit_sent(self.log.commit(), self.time.boot_ms);
        member.introduced = true;
        let append = Append {
            stripe: self.volume.id,
            history: self.volume.history,
            epoch: self.volume.epoch,
            generation: self.set.generation(),
            session: member.session,
            prev_epoch: self.log.epoch_history().epoch_at(prev_lsn),
            prev_lsn,
            records,
            commit_lsn: self.log.commit(),
        };
        self.out.push(EngineCommand::Append { member: id, append });
    }
}
