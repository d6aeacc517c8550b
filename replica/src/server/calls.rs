//! Tracks outstanding calls to the disk stores, so that each answer reaches its requester.

use super::{ConnId, ReplicaKey, replies::AccountKey};
use crate::disk_store::{Event, Tag};
use holdfast_types::{BlockRange, IdMap, StripeId};
use holdfast_wire::{StreamSession, StreamTag};

/// The tag bit that marks the server's calls. It is clear in the driver's own tags.
const SERVER_TAG_BIT: u64 = 1 << 63;

/// The requester and purpose of an outstanding call.
#[derive(Clone, Copy, Debug)]
pub(super) enum PendingCall {
    Fence {
        conn: ConnId,
        session: StreamSession,
    },
    Truncate {
        conn: ConnId,
        session: StreamSession,
    },
    Read {
        conn: ConnId,
        tag: StreamTag,
        /// The account that is charged, and the number of bytes.
        charged: (AccountKey, u64),
    },
    Status {
        conn: ConnId,
        tag: StreamTag,
    },
    Reserve {
        conn: ConnId,
        tag: StreamTag,
        stripe: StripeId,
        range: BlockRange,
    },
    /// A request from a remote replica that is catching up from this one.
    Question {
        conn: ConnId,
        charged: (AccountKey, u64),
    },
    /// A call by a local catch-up. `reserved` is the range for which it requests space, if any.
    Pull {
        replica_key: ReplicaKey,
        number: u64,
        reserved: Option<BlockRange>,
    },
}

#[derive(Debug, Default)]
pub(super) struct PendingCalls {
    open: IdMap<Tag, PendingCall>,
    last: u64,
}

impl PendingCalls {
    pub(super) fn add(&mut self, call: PendingCall) -> Tag {
        self.last += 1;
        let tag = Tag(SERVER_TAG_BIT | self.last);
        self.open.insert(tag, call);
        tag
    }

    pub(super) fn take(&mut self, tag: Tag) -> Option<PendingCall> {
        self.open.remove(&tag)
    }
}

/// Returns the tag of the call that an event answers.
pub(super) fn tag_of(event: &Event) -> Option<Tag> {
    match event {
        Event::Promised { tag, .. }
        | Event::Truncated { tag, .. }
        | Event::Read { tag, .. }
        | Event::Status { tag, .. }
        | Event::Reserved { tag, .. }
        | Event::VolumeChanged { tag, .. }
        | Event::SourceOpened { tag, .. }
        | Event::SourceSlots { tag, .. }
        | Event::SourceRecords { tag, .. }
        | Event::Filled { tag, .. }
        | Event::FillDone { tag, .. }
        | Event::SettledAll { tag, .. }
        | Event::PassBegun { tag, .. }
        | Event::Snapshot { tag, .. }
        | Event::Digest { tag, .. } => Some(*tag),
        Event::Ack(_) | Event::Refused { .. } | Event::CreditsGrew | Event::DiskFailed(_) => None,
    }
}
