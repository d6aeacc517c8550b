//! The state of one replication stream from a remote engine to a local replica.

use super::{
    credits::StreamCredits,
    replies::{AccountKey, ReplyCharge},
};
use crate::disk_store::Tag;
use holdfast_types::{BlockRange, DiskId, Epoch, Generation, Lsn, NodeId, ReplicaId, StripeId};
use holdfast_wire::{StreamSession, StreamTag};
use std::collections::{HashMap, VecDeque};

/// The fencing state of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FencePhase {
    /// The engine is connected and must fence the replica first.
    Greeted,
    /// The promise is being persisted.
    Fencing,
    /// The promise is durable, and all requests are allowed.
    Promised,
}

/// The legal phase transitions.
const STEPS: &[(FencePhase, FencePhase)] = {
    use FencePhase::{Fencing, Greeted, Promised};
    &[
        (Greeted, Fencing),
        // The engine fences again on a newer session.
        (Fencing, Fencing),
        (Promised, Fencing),
        (Fencing, Promised),
        // The disk store rejected the fence.
        (Fencing, Greeted),
    ]
};

/// Identifies an outstanding request. It includes the kind, because an engine may use the same tag
/// for one request of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum RequestKey {
    Read(StreamTag),
    Status(StreamTag),
    Reserve(StreamTag),
}

/// A read that is queued until there is memory for its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingRead {
    /// Whether only authentication metadata is requested.
    pub(super) auth_only: bool,
    pub(super) tag: StreamTag,
    pub(super) at: Lsn,
    pub(super) range: BlockRange,
}

/// An inbound replication stream.
#[derive(Debug)]
pub(super) struct InboundStream {
    pub(super) stripe: StripeId,
    pub(super) replica: ReplicaId,
    pub(super) disk: DiskId,
    pub(super) from: NodeId,
    phase: FencePhase,
    /// The epoch of the latest fence.
    pub(super) epoch: Epoch,
    pub(super) session: StreamSession,
    /// The replica set generation of the latest append.
    pub(super) generation: Generation,
    /// The last record received, or the replica's last record at the time of the fence.
    pub(super) received: Lsn,
    /// The volume's size in blocks as of `received`.
    pub(super) blocks: u64,
    /// The outstanding requests, each with its disk store tag once it has been submitted.
    pub(super) asked: HashMap<RequestKey, Option<Tag>>,
    pub(super) reads: VecDeque<WaitingRead>,
    pub(super) charge: ReplyCharge,
    pub(super) balance: StreamCredits,
}

impl InboundStream {
    pub(super) fn new(stripe: StripeId, replica: ReplicaId, disk: DiskId, from: NodeId) -> Self {
        Self {
            stripe,
            replica,
            disk,
            from,
            phase: FencePhase::Greeted,
            epoch: Epoch::ZERO,
            session: StreamSession::default(),
            generation: Generation::ZERO,
            received: Lsn::ZERO,
            blocks: 0,
            asked: HashMap::new(),
            reads: VecDeque::new(),
            charge: ReplyCharge::new(AccountKey { peer: from, disk, is_catch_up: false }),
            balance: StreamCredits::default(),
        }
    }

    pub(super) fn is(&self, phase: FencePhase) -> bool {
        self.phase == phase
    }

    /// Moves the stream to another phase.
    ///
    /// # Panics
    /// If the transition is not in `STEPS`.
    pub(super) fn step(&mut self, to: FencePhase) {
        assert!(STEPS.contains(&(self.phase, to)), "no step from {:?} to {to:?}", self.phase);
        self.phase = to;
    }

    /// Whether the range is within the volume. A catch-up may have grown the replica without the
    /// stream seeing it, so `held` supplies the replica's current size when needed.
    pub(super) fn has(&mut self, range: BlockRange, held: impl FnOnce() -> u64) -> bool {
        let Some(end) = range.start.get().checked_add(range.count) else { return false };
        if end > self.blocks {
            self.blocks = self.blocks.max(held());
        }
        end <= self.blocks
    }
}
