//! The integration with openraft: its type configuration, the stored and wire formats of its
//! values, and the replicated state.

pub(crate) mod repr;
pub(crate) mod snapshot;
pub(crate) mod state;

use crate::Command;
use holdfast_types::NodeId;
use serde::{Deserialize, Serialize};
use std::{fmt, io::Cursor};

pub(crate) use state::{ApplyResult, ReplicatedState};

/// A node id for openraft.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct RaftId(pub(crate) NodeId);

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// openraft's test suite uses integers as node ids.
#[cfg(test)]
impl From<u64> for RaftId {
    fn from(number: u64) -> Self {
        Self(NodeId::from_u128(u128::from(number)))
    }
}

/// Identifies a proposal across all its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RequestId(pub(crate) u128);

impl RequestId {
    pub(crate) fn random() -> Self {
        Self(uuid::Uuid::new_v4().as_u128())
    }
}

/// The payload of a log entry that changes the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// The idempotency key, by which a retry gets the original result.
    pub(crate) request: RequestId,
    /// The proposer's applied index when it first sent the proposal. No copy of the proposal has a
    /// lower log index. See [`state::ANSWERS_SPAN`].
    pub(crate) since: u64,
    pub(crate) command: Command,
}

impl Proposal {
    /// A proposal with a new idempotency key.
    pub(crate) fn new(since: u64, command: Command) -> Self {
        Self { request: RequestId::random(), since, command }
    }
}

openraft::declare_raft_types!(
    /// The type configuration for openraft.
    pub(crate) Types:
        D = Proposal,
        R = ApplyResult,
        NodeId = RaftId,
        Node = openraft::BasicNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(crate) type Raft = openraft::Raft<Types>;
pub(crate) type Metrics = openraft::RaftMetrics<RaftId, openraft::BasicNode>;
pub(crate) type Entry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<RaftId>;
pub(crate) type Vote = openraft::Vote<RaftId>;
pub(crate) type Membership = openraft::Membership<RaftId, openraft::BasicNode>;
pub(crate) type StoredMembership = openraft::StoredMembership<RaftId, openraft::BasicNode>;
pub(crate) type StorageError = openraft::StorageError<RaftId>;
