//! Charges the payload of replies from the start of their disk read until they are sent (ADR 0138).
//!
//! All connections of a peer share one network path, so they share one account for each disk. An
//! account that holds nothing may always start a request. A slow peer therefore delays only itself,
//! and holds no more memory with a thousand volumes than with one.

use super::{AcceptedConn, ConnId, ReplicaServer};
use crate::{MemoryClaim, MemoryShare, disk_store::DiskStore};
use holdfast_types::{DiskId, IdMap, NodeId};
use std::collections::VecDeque;

/// What a connection may hold without its account, so that small reads never wait for large ones.
pub(super) const OWN_BYTES: u64 = 128 << 10;

/// Identifies an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct AccountKey {
    pub(super) peer: NodeId,
    pub(super) disk: DiskId,
    /// A catch-up's request can wait for an apply pass, and must not delay reads meanwhile.
    pub(super) is_catch_up: bool,
}

/// The payload that one connection holds.
#[derive(Debug)]
pub(super) struct ReplyCharge {
    pub(super) key: AccountKey,
    /// Bytes of requests in progress in the disk store.
    pub(super) reading_bytes: u64,
    /// Bytes of replies that wait for the connection's full socket.
    unsent_bytes: u64,
    /// The part of both that is in the account.
    charged_bytes: u64,
    /// Whether the connection is in its account's queue.
    is_waiting: bool,
}

impl ReplyCharge {
    pub(super) fn new(key: AccountKey) -> Self {
        Self { key, reading_bytes: 0, unsent_bytes: 0, charged_bytes: 0, is_waiting: false }
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.reading_bytes + self.unsent_bytes
    }

    /// Returns the time until the reads that wait for memory are done, on a drive whose queue takes
    /// `drive_us`. They pass that queue in portions of what the connection holds.
    pub(super) fn delay_us(&self, drive_us: u32, waiting_bytes: u64) -> u32 {
        let portions = 1 + waiting_bytes.div_ceil(self.held_bytes().max(OWN_BYTES));
        drive_us.saturating_mul(portions.try_into().unwrap_or(u32::MAX))
    }
}

#[derive(Debug, Default)]
struct Account {
    bytes: u64,
    claim: MemoryClaim,
    /// The connections whose next request waits for memory, in arrival order.
    waiting: VecDeque<ConnId>,
}

impl Account {
    fn has_room(&self) -> bool {
        !self.claim.is_excessive()
    }
}

/// The accounts of a shard's peers.
#[derive(Debug, Default)]
pub(super) struct ReplyAccounts {
    share: MemoryShare,
    accounts: IdMap<AccountKey, Account>,
}

impl ReplyAccounts {
    /// Charges a request of `bytes`. Returns `false` if it must wait, and queues its connection.
    #[inline]
    pub(super) fn start(&mut self, conn: ConnId, charge: &mut ReplyCharge, bytes: u64) -> bool {
        if charge.held_bytes() + bytes > OWN_BYTES {
            let account = self.account(charge.key);
            if !account.has_room() {
                if !std::mem::replace(&mut charge.is_waiting, true) {
                    account.waiting.push_back(conn);
                }
                return false;
            }
        }
        charge.reading_bytes += bytes;
        self.update(charge);
        true
    }

    /// Records that the disk store has answered a request. Returns whether the account has shrunk.
    #[inline]
    fn finish(&mut self, charge: &mut ReplyCharge, bytes: u64) -> bool {
        charge.reading_bytes -= bytes;
        if charge.unsent_bytes > 0 {
            // The reply joins the backlog, and the driver reports again only when that moves.
            charge.unsent_bytes += bytes;
        }
        self.update(charge)
    }

    /// Releases the replies of a closed connection. Its requests in the disk store keep their
    /// buffers, and so stay charged until it has answered them.
    pub(super) fn close(&mut self, charge: &ReplyCharge) {
        self.change(charge.key, charge.charged_bytes, charge.reading_bytes);
    }

    pub(super) fn remove_disk(&mut self, disk: DiskId) {
        self.accounts.retain(|key, _| key.disk != disk);
    }

    #[inline]
    fn update(&mut self, charge: &mut ReplyCharge) -> bool {
        let bytes = charge.held_bytes().saturating_sub(OWN_BYTES);
        let before = std::mem::replace(&mut charge.charged_bytes, bytes);
        if bytes != before {
            self.change(charge.key, before, bytes);
        }
        bytes < before
    }

    fn change(&mut self, key: AccountKey, before: u64, after: u64) {
        let account = self.account(key);
        // The account is gone if its disk was removed while a request was in progress.
        account.bytes = (account.bytes + after).saturating_sub(before);
        account.claim.set(account.bytes as usize);
    }

    fn account(&mut self, key: AccountKey) -> &mut Account {
        let new = || Account { claim: self.share.claim(), ..Account::default() };
        self.accounts.entry(key).or_insert_with(new)
    }

    fn next_waiting(&mut self, key: AccountKey) -> Option<ConnId> {
        self.accounts.get_mut(&key).filter(|account| account.has_room())?.waiting.pop_front()
    }
}

impl AcceptedConn {
    pub(super) fn charge(&mut self) -> &mut ReplyCharge {
        match self {
            Self::Stream(stream) => &mut stream.charge,
            Self::Source(source) => &mut source.charge,
        }
    }
}

impl ReplicaServer {
    /// Counts all replies against `share`. Call this before the first connection opens.
    pub fn limit_replies(&mut self, share: MemoryShare) {
        self.replies.share = share;
    }

    /// Charges the replies that wait for a full connection. After a nonzero report, the driver must
    /// report zero once the connection accepts replies again.
    pub fn unsent(&mut self, conn: ConnId, bytes: u64, disk_store: &mut DiskStore) {
        let Some(charge) = self.conns.get_mut(&conn).map(AcceptedConn::charge) else { return };
        charge.unsent_bytes = bytes;
        self.replies.update(charge);
        let key = charge.key;
        self.resume_waiting(key, disk_store);
        self.start_reads(conn, disk_store);
    }

    /// Releases the charge for a request that the disk store has answered.
    #[inline]
    pub(super) fn finish_request(
        &mut self,
        conn: ConnId,
        (key, bytes): (AccountKey, u64),
        disk_store: &mut DiskStore,
    ) {
        let has_shrunk = match self.conns.get_mut(&conn) {
            Some(accepted) => self.replies.finish(accepted.charge(), bytes),
            None => {
                self.replies.change(key, bytes, 0);
                true
            }
        };
        if has_shrunk {
            self.resume_waiting(key, disk_store);
        }
    }

    /// Starts the requests for which a closed connection or another peer has made room.
    pub(super) fn review_replies(&mut self, disk_store: &mut DiskStore) {
        let disk = disk_store.disk_id();
        let waits = |(key, account): (&AccountKey, &Account)| {
            (key.disk == disk && !account.waiting.is_empty()).then_some(*key)
        };
        let mut keys = Vec::from_iter(self.replies.accounts.iter().filter_map(waits));
        keys.sort_unstable();
        for key in keys {
            self.resume_waiting(key, disk_store);
        }
    }

    /// Starts the requests that wait for an account, as far as it has room.
    fn resume_waiting(&mut self, key: AccountKey, disk_store: &mut DiskStore) {
        while let Some(conn) = self.replies.next_waiting(key) {
            let Some(accepted) = self.conns.get_mut(&conn) else { continue };
            accepted.charge().is_waiting = false;
            match accepted {
                AcceptedConn::Stream(_) => self.start_reads(conn, disk_store),
                AcceptedConn::Source(_) => self.start_question(conn, disk_store),
            }
        }
    }
}
