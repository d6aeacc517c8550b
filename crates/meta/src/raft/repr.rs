//! The stored and wire formats of openraft's values. They are defined here, so that upgrading
//! openraft changes neither files nor messages. Variants and fields are appended, never reordered
//! or removed.

use super::{Entry, LeaderId, LogId, Membership, Proposal, RaftId, StoredMembership, Vote};
use holdfast_types::NodeId;
use openraft::{BasicNode, EntryPayload};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A Raft vote, which is `committed` once its candidate has won.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteRepr {
    term: u64,
    node: NodeId,
    committed: bool,
}

impl From<Vote> for VoteRepr {
    fn from(vote: Vote) -> Self {
        let LeaderId { term, node_id } = vote.leader_id;
        Self { term, node: node_id.0, committed: vote.committed }
    }
}

impl From<VoteRepr> for Vote {
    fn from(form: VoteRepr) -> Self {
        let leader_id = LeaderId { term: form.term, node_id: RaftId(form.node) };
        Self { leader_id, committed: form.committed }
    }
}

/// An entry's index, and the leader that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogIdRepr {
    term: u64,
    node: NodeId,
    index: u64,
}

impl From<LogId> for LogIdRepr {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id.0, index: id.index }
    }
}

impl From<LogIdRepr> for LogId {
    fn from(form: LogIdRepr) -> Self {
        let leader_id = LeaderId { term: form.term, node_id: RaftId(form.node) };
        Self { leader_id, index: form.index }
    }
}

/// The voter sets, two in a joint configuration, and the addresses of all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipRepr {
    configs: Vec<BTreeSet<NodeId>>,
    nodes: BTreeMap<NodeId, String>,
}

impl From<&Membership> for MembershipRepr {
    fn from(membership: &Membership) -> Self {
        let voters = |config: &BTreeSet<RaftId>| config.iter().map(|id| id.0).collect();
        Self {
            configs: membership.get_joint_config().iter().map(voters).collect(),
            nodes: membership.nodes().map(|(id, node)| (id.0, node.addr.clone())).collect(),
        }
    }
}

impl From<MembershipRepr> for Membership {
    fn from(form: MembershipRepr) -> Self {
        let voters = |config: BTreeSet<NodeId>| config.into_iter().map(RaftId).collect();
        let nodes = form.nodes.into_iter().map(|(id, addr)| (RaftId(id), BasicNode { addr }));
        super::membership(form.configs.into_iter().map(voters).collect(), nodes)
    }
}

/// A membership, and the entry that established it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredMembershipRepr {
    at: Option<LogIdRepr>,
    membership: MembershipRepr,
}

impl From<&StoredMembership> for StoredMembershipRepr {
    fn from(stored: &StoredMembership) -> Self {
        Self { at: stored.log_id().map(Into::into), membership: stored.membership().into() }
    }
}

impl From<StoredMembershipRepr> for StoredMembership {
    fn from(form: StoredMembershipRepr) -> Self {
        Self::new(form.at.map(Into::into), form.membership.into())
    }
}

/// What an entry holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PayloadRepr {
    /// The no-op entry of a new leader.
    Blank,
    /// A command to the catalogue.
    Proposal(Proposal),
    /// A membership change.
    Membership(MembershipRepr),
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryRepr {
    id: LogIdRepr,
    payload: PayloadRepr,
}

impl EntryRepr {
    pub(crate) fn id(&self) -> LogId {
        self.id.into()
    }
}

impl From<Entry> for EntryRepr {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => PayloadRepr::Blank,
            EntryPayload::Normal(proposal) => PayloadRepr::Proposal(proposal),
            EntryPayload::Membership(membership) => PayloadRepr::Membership((&membership).into()),
        };
        Self { id: entry.log_id.into(), payload }
    }
}

impl From<EntryRepr> for Entry {
    fn from(form: EntryRepr) -> Self {
        let payload = match form.payload {
            PayloadRepr::Blank => EntryPayload::Blank,
            PayloadRepr::Proposal(proposal) => EntryPayload::Normal(proposal),
            PayloadRepr::Membership(membership) => EntryPayload::Membership(membership.into()),
        };
        Self { log_id: form.id.into(), payload }
    }
}
