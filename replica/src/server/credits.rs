//! Credit-based flow control for remote engines.
//!
//! Local engines check the disk store's credits whenever they assign an LSN. A remote engine is
//! *lent* credits, and each record it sends is deducted from them. Slots are lent exclusively,
//! because applying must never run out of space. WAL bytes are only divided among the active
//! writers, because the WAL tolerates some overrun and rejects the rest.
//!
//! A disk that runs short *recalls* its slots from all streams. It keeps them a little longer for the
//! records that are already in flight (ADR 0070).
//!
//! Credits are sent after a promise, after a catch-up, with an acknowledgement if the engine's
//! balance is outdated, and when the disk store reports more space. An engine that is out of
//! credits sends nothing that would be acknowledged, so low balances are also reviewed on a timer.
//!
//! Only *watched* streams get unsolicited updates: those that have written recently or whose balance
//! is too low for a record. Any other engine can send its next record, and reserves the slots that
//! it lacks. A disk with thousands of idle streams therefore does no work for them.

use super::{AcceptedConn, ConnId, ReplicaServer, stream::FencePhase};
use crate::disk_store::DiskStore;
use holdfast_types::{DISCARD_SLOTS_MAX, DiskId, SLOT_BLOCKS};
use holdfast_wire::{Credits, FromReplica};

/// Maximum slots lent to one stream. This is twice an engine's limit on records in flight (8192),
/// so that no record waits for credits on a disk with free space.
pub(super) const SLOTS_LENT_MAX: u64 = 16384;
/// Minimum interval between credit updates while a stream has at least half of its credits left.
pub(super) const CREDITS_EVERY_MS: u64 = 10;
/// The accounting window. A stream that stops writing for a full window no longer counts when WAL
/// bytes are divided.
pub(super) const WRITES_MS: u64 = 1000;
/// How long recalled slots are kept for records in flight. It is many round trips, and writes that
/// need those slots wait for it.
pub(super) const RECALL_MS: u64 = 200;
/// The WAL charge of the largest record. No share is smaller if that much is available.
const LARGEST_BYTES: u64 = Credits::discard_wal_bytes(DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64);

/// The credits last granted to one stream, and its remaining balance.
#[derive(Debug)]
pub(super) struct StreamCredits {
    advertised: Credits,
    left: Credits,
    /// The recalled slots that are still kept for this stream.
    recalled: u64,
    /// The time of the last update, or `None` if none has been sent.
    sent_ms: Option<u64>,
    /// The accounting window in which the stream last wrote.
    wrote: Option<u64>,
    /// Whether the stream is in [`DiskCredits::watched`].
    is_watched: bool,
}

impl Default for StreamCredits {
    fn default() -> Self {
        Self {
            advertised: Credits::NONE,
            left: Credits::NONE,
            recalled: 0,
            sent_ms: None,
            wrote: None,
            is_watched: false,
        }
    }
}

/// The credits lent out for one disk.
#[derive(Debug, Default)]
pub(super) struct DiskCredits {
    slots: u64,
    /// The end of the recall in progress. No slots are lent until then.
    recall_ends_ms: Option<u64>,
    /// Number of streams that have been granted credits.
    streams: u64,
    /// The current accounting window. The next fields count the writers in it and in the previous
    /// one.
    span: u64,
    writers: u64,
    writers_before: u64,
    /// The watched streams. The list may include streams that no longer need watching.
    watched: Vec<ConnId>,
}

impl DiskCredits {
    pub(super) fn slots(&self) -> u64 {
        self.slots
    }

    /// Adds a stream to the watched list. Call this whenever its balance changes.
    fn watch(&mut self, conn: ConnId, balance: &mut StreamCredits) {
        if !std::mem::replace(&mut balance.is_watched, true) {
            self.watched.push(conn);
        }
    }

    /// Starts a new accounting window if the current one has ended, and returns its number.
    fn turn(&mut self, now_ms: u64) -> u64 {
        let span = now_ms / WRITES_MS;
        if span != self.span {
            self.writers_before = if span == self.span + 1 { self.writers } else { 0 };
            (self.span, self.writers) = (span, 0);
        }
        span
    }
}

impl ReplicaServer {
    /// Deducts the cost of received records from a stream's balance.
    pub(super) fn spend(
        &mut self,
        conn: ConnId,
        cost: Credits,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let Some(AcceptedConn::Stream(stream)) = self.conns.get_mut(&conn) else { return };
        let Some(lending) = self.disks.get_mut(&stream.disk) else { return };
        lending.watch(conn, &mut stream.balance);
        let StreamCredits { left, recalled, wrote, .. } = &mut stream.balance;
        let held = if *recalled > 0 { recalled } else { &mut left.slots };
        let slots = cost.slots.min(*held);
        *held -= slots;
        left.wal_bytes = left.wal_bytes.saturating_sub(cost.wal_bytes);
        lending.slots -= slots;
        disk_store.set_slots_lent(lending.slots);
        let span = lending.turn(now_ms);
        lending.writers += u64::from(wrote.replace(span) != Some(span));
    }

    /// Lists the disk's watched streams that hold a promise. The caller must return the list to
    /// `self.listed` for reuse.
    pub(super) fn watched_on(&mut self, disk: DiskId, now_ms: u64) -> Vec<ConnId> {
        let mut listed = std::mem::take(&mut self.listed);
        listed.clear();
        let Some(lending) = self.disks.get_mut(&disk) else { return listed };
        lending.watched.retain(|conn| {
            let Some(AcceptedConn::Stream(stream)) = self.conns.get_mut(conn) else { return false };
            let is_writing =
                stream.balance.wrote.is_some_and(|span| span + 1 >= now_ms / WRITES_MS);
            stream.balance.is_watched = is_writing || stream.balance.is_short();
            let is_owner = self.owners.get(&(disk, stream.stripe)) == Some(conn);
            if stream.balance.is_watched && is_owner && stream.is(FencePhase::Promised) {
                listed.push(*conn);
            }
            stream.balance.is_watched
        });
        listed.sort_unstable();
        listed
    }

    /// Reclaims the unused credits of a closed stream.
    pub(super) fn reclaim_credits(&mut self, disk_store: &mut DiskStore, balance: &StreamCredits) {
        if let Some(lending) = self.disks.get_mut(&disk_store.disk_id()) {
            lending.slots -= balance.left.slots + balance.recalled;
            disk_store.set_slots_lent(lending.slots);
            lending.streams -= u64::from(balance.sent_ms.is_some());
        }
    }

    /// Starts a recall if the disk needs its slots, or ends the one whose time has passed.
    pub(super) fn review_loans(&mut self, disk_store: &mut DiskStore, now_ms: u64) {
        let disk = disk_store.disk_id();
        let Some(lending) = self.disks.get_mut(&disk) else { return };
        lending.recall_ends_ms = match lending.recall_ends_ms {
            None if disk_store.needs_lent_slots() => Some(now_ms + RECALL_MS),
            Some(end_ms) if end_ms <= now_ms => None,
            _ => return,
        };
        let mut holders = Vec::new();
        for (conn, accepted) in &mut self.conns {
            if let AcceptedConn::Stream(stream) = accepted
                && stream.disk == disk
            {
                // These two lines both start and end a recall: `recalled` is zero at the start, and
                // `left.slots` is zero at the end.
                lending.slots -= stream.balance.recalled;
                stream.balance.recalled = std::mem::take(&mut stream.balance.left.slots);
                if stream.balance.recalled > 0 && stream.is(FencePhase::Promised) {
                    holders.push(*conn);
                }
            }
        }
        disk_store.set_slots_lent(lending.slots);
        holders.sort_unstable();
        for conn in holders {
            self.send_credits(conn, disk_store, now_ms, true);
        }
    }

    /// Sends a stream its credits if its balance is outdated, or unconditionally if `always` is
    /// set.
    pub(super) fn send_credits(
        &mut self,
        conn: ConnId,
        disk_store: &mut DiskStore,
        now_ms: u64,
        always: bool,
    ) {
        if !always && self.stream(conn).is_some_and(|it| !it.balance.may_update(now_ms)) {
            return;
        }
        self.send_credits_if(conn, disk_store, now_ms, |balance, now| {
            always || balance.is_outdated(now)
        });
    }

    /// Sends a stream its credits if its WAL allowance has grown by any amount.
    pub(super) fn send_grown_credits(
        &mut self,
        conn: ConnId,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        self.send_credits_if(conn, disk_store, now_ms, |balance, now| {
            now.wal_bytes > balance.left.wal_bytes
        });
    }

    fn send_credits_if(
        &mut self,
        conn: ConnId,
        disk_store: &mut DiskStore,
        now_ms: u64,
        is_worth_it: impl FnOnce(&StreamCredits, Credits) -> bool,
    ) {
        let Some(AcceptedConn::Stream(stream)) = self.conns.get_mut(&conn) else { return };
        let Some(lending) = self.disks.get_mut(&stream.disk) else { return };
        let balance = &mut stream.balance;
        lending.turn(now_ms);
        let writers = lending.writers.max(lending.writers_before).max(1);
        let streams = lending.streams + u64::from(balance.sent_ms.is_none());
        let all = disk_store.credits_of(stream.stripe);
        let free = all.slots.saturating_sub(lending.slots - balance.left.slots);
        // A stream keeps its slots as long as they are free, because records that use them may
        // already be in flight.
        let fair = SLOTS_LENT_MAX.min(free / 2).min(all.slots / (2 * streams));
        let slots = match lending.recall_ends_ms {
            Some(_) => 0,
            None => fair.max(balance.left.slots.min(free)),
        };
        let wal_bytes = (all.wal_bytes / writers).max(all.wal_bytes.min(LARGEST_BYTES));
        let now = Credits { slots, wal_bytes };
        if !is_worth_it(balance, now) {
            return;
        }
        lending.slots = lending.slots - balance.left.slots + slots;
        disk_store.set_slots_lent(lending.slots);
        lending.streams = streams;
        lending.watch(conn, balance);
        (balance.advertised, balance.left, balance.sent_ms) = (now, now, Some(now_ms));
        let as_of = stream.received;
        self.send(conn, FromReplica::Credits { as_of, slots, wal_bytes });
    }
}

impl StreamCredits {
    /// Lifts the rate limit for the next update, because the disk store may not report the new
    /// space again.
    pub(super) fn lift_rate_limit(&mut self) {
        self.sent_ms = self.sent_ms.map(|_| 0);
    }

    /// Whether the balance is too low for the largest record.
    pub(super) fn is_short(&self) -> bool {
        self.left.wal_bytes < LARGEST_BYTES
    }

    /// Whether `now` differs enough from the balance to justify an update.
    fn is_outdated(&self, now: Credits) -> bool {
        let differ = |now: u64, left: u64, advertised: u64| now.abs_diff(left) > advertised / 4;
        differ(now.wal_bytes, self.left.wal_bytes, self.advertised.wal_bytes)
            || differ(now.slots, self.left.slots, self.advertised.slots)
    }

    /// Whether the rate limit allows an update. It does not apply to a balance that is half spent.
    fn may_update(&self, now_ms: u64) -> bool {
        let short = self.left.wal_bytes < self.advertised.wal_bytes / 2
            || self.left.slots < self.advertised.slots / 2;
        let is_due = self.sent_ms.is_none_or(|sent_ms| now_ms >= sent_ms + CREDITS_EVERY_MS);
        short || is_due
    }
}
