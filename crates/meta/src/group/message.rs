//! The messages between members. Each is a version byte followed by a serialised [`Envelope`] or
//! [`GroupResponse`]. Variants and fields are appended, never reordered or removed.

use super::bootstrap::{Ballot, InitialMembership, InitialVoter};
use super::level::{LevelBlocked, Support};
use super::{Incarnation, Presence};
use crate::FeatureLevel;
use crate::raft::repr::{EntryRepr, LogIdRepr, StoredMembershipRepr, VoteRepr};
use crate::raft::{ApplyResult, Proposal, Types};
use holdfast_types::{ClusterId, NodeId, codec};
use openraft::raft::{AppendError, AppendResult};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, BTreeSet};

/// Version of the messages.
const VERSION: u8 = 1;
/// The maximum size of a request or response of [`Transport::call`](super::Transport::call). It
/// fits 1 MiB of entries or snapshot data, one more command, and the framing.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// A request and its sender.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) from: NodeId,
    /// The sender's cluster. It must equal the receiver's, except in discovery and bootstrap.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) request: GroupRequest,
}

/// A node's id and peer address.
pub(crate) type NodeAddress = (NodeId, String);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum GroupRequest {
    /// Raft: these entries follow `prev`.
    Append {
        vote: VoteRepr,
        prev: Option<LogIdRepr>,
        entries: Vec<EntryRepr>,
        commit: Option<LogIdRepr>,
    },
    /// Raft: requests a vote.
    Vote { vote: VoteRepr, last: Option<LogIdRepr> },
    /// Raft: a piece of a snapshot.
    Snapshot {
        vote: VoteRepr,
        last: Option<LogIdRepr>,
        membership: StoredMembershipRepr,
        id: String,
        offset: u64,
        data: Vec<u8>,
        done: bool,
    },
    /// Asks the leader to commit a proposal.
    Propose(Proposal),
    /// Asks the leader for the read index of a linearizable read.
    ReadPoint,
    /// Asks the leader to list the sender as a member at this address.
    Join { address: String },
    /// Asks which cluster the receiver belongs to.
    Discover,
    /// Bootstrap, first phase.
    Prepare { seeds: Vec<String>, ballot: Ballot },
    /// Bootstrap, second phase.
    Accept { seeds: Vec<String>, ballot: Ballot, founding: InitialMembership },
    /// Asks for the receiver's process id, to detect a duplicate instance of the sender.
    Process,
    /// Requests a chunk of a snapshot that covers `index`: from `offset` of the snapshot `id`, or
    /// from the start of any.
    Fetch { index: u64, id: String, offset: u64 },
    /// A leader that is about to stop asks the receiver to campaign now.
    Succeed,
    /// Asks for the log position and vote that the sender has reported earlier.
    Recall,
    /// Asks which feature level the node supports.
    Support,
    /// Asks the leader to raise the feature level, even if the nodes in `without` do not answer.
    RaiseLevel { without: BTreeSet<NodeId> },
    /// An observer that runs this release polls the leader for the entries from index `next` on.
    Observe { next: u64, version: String },
    /// Asks the leader what it has heard from each node.
    Presence,
    /// Asks a candidate for the id of its entry at `index`, which it returns like a recalled one.
    LogIdAt { index: u64 },
    /// Asks the leader which compute and restricted nodes have the manual policy for the level.
    Holders,
}

impl GroupRequest {
    /// Whether this is one of Raft's own messages.
    pub(crate) fn is_raft(&self) -> bool {
        matches!(self, Self::Append { .. } | Self::Vote { .. } | Self::Snapshot { .. })
    }

    /// Whether a node outside the receiver's cluster and incarnation may make this request.
    pub(crate) fn is_open_to_all(&self) -> bool {
        let is_bootstrap = matches!(self, Self::Prepare { .. } | Self::Accept { .. });
        is_bootstrap || matches!(self, Self::Discover | Self::Process | Self::Support)
    }

    /// The lowest level that the receiver must support. Commands inside a request were checked
    /// against the cluster's level when they were proposed.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn minimum_level(&self) -> FeatureLevel {
        match self {
            Self::Append { .. }
            | Self::Vote { .. }
            | Self::Snapshot { .. }
            | Self::Propose(_)
            | Self::ReadPoint
            | Self::Join { .. }
            | Self::Discover
            | Self::Prepare { .. }
            | Self::Accept { .. }
            // Earlier releases reject this request, which is how they are detected.
            | Self::Support => FeatureLevel::V1,
            Self::Process | Self::Fetch { .. } | Self::Succeed | Self::Recall => FeatureLevel::V2,
            Self::RaiseLevel { .. } => FeatureLevel::V3,
            Self::Observe { .. } | Self::Presence => FeatureLevel::V6,
            Self::LogIdAt { .. } => FeatureLevel::V8,
            Self::Holders => FeatureLevel::V9,
        }
    }
}

/// What a node knows of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Discovery {
    /// The responding node.
    pub(crate) node: NodeId,
    /// The responding node's cluster, if it has joined one.
    pub(crate) cluster: Option<ClusterId>,
    /// The members that the responding node knows, with their addresses.
    pub(crate) members: BTreeMap<NodeId, String>,
    /// The cluster's initial membership, if the node knows it.
    pub(crate) founding: Option<InitialMembership>,
    /// The node's incarnation, which is taken from the message prefix.
    #[serde(skip)]
    pub(crate) incarnation: Incarnation,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GroupResponse {
    /// To [`GroupRequest::Append`].
    Appended(AppendResultRepr),
    /// To [`GroupRequest::Vote`].
    Voted { vote: VoteRepr, granted: bool, last: Option<LogIdRepr> },
    /// To [`GroupRequest::Snapshot`].
    Received { vote: VoteRepr },
    /// To [`GroupRequest::Snapshot`]: the chunk is out of order, so the sender must restart.
    Misplaced,
    /// To [`GroupRequest::Propose`].
    Proposed { index: u64, applied: ApplyResult },
    /// To [`GroupRequest::ReadPoint`].
    ReadPoint { index: u64 },
    /// To [`GroupRequest::Join`].
    Joined,
    /// The receiver is not the leader and did nothing. It names the leader if it knows one.
    NotLeader(Option<NodeAddress>),
    /// The outcome is unknown: the request may have taken effect, or still may.
    Unsure(String),
    /// To [`GroupRequest::Discover`]; and to the bootstrap's phases when there is a cluster
    /// already.
    Discovered(Discovery),
    /// To [`GroupRequest::Prepare`]: no lower ballot will be accepted by this node.
    Promised { node: NodeId, founder: InitialVoter, accepted: Option<(Ballot, InitialMembership)> },
    /// To [`GroupRequest::Accept`].
    Accepted { node: NodeId },
    /// To either bootstrap phase: a higher ballot was promised.
    Preempted(Ballot),
    /// The request was refused without effect.
    Refused(RefusalReason),
    /// To [`GroupRequest::Process`]. `counts` says whether the process is listed at its address and
    /// knows a live leader.
    Process { process: u128, counts: bool },
    /// To [`GroupRequest::Fetch`].
    Part { id: String, data: Vec<u8>, done: bool },
    /// To [`GroupRequest::Succeed`].
    Succeeds,
    /// To [`GroupRequest::Recall`]: the latest values that the requester has reported to this
    /// process.
    Recalled { last: Option<LogIdRepr>, vote: Option<VoteRepr> },
    /// To [`GroupRequest::Support`].
    Support(Support),
    /// To [`GroupRequest::RaiseLevel`]: the level is in force from this log index on.
    LevelRaised { index: u64 },
    /// To [`GroupRequest::RaiseLevel`]: nothing was done.
    LevelBlocked(LevelBlocked),
    /// To [`GroupRequest::Observe`]: committed entries, or none if the log has not grown.
    Entries { vote: VoteRepr, entries: Vec<EntryRepr> },
    /// To [`GroupRequest::Observe`]: the entries are purged, so the observer must fetch a snapshot.
    Compacted { vote: VoteRepr },
    /// To [`GroupRequest::Presence`].
    Presence(BTreeMap<NodeId, Presence>),
}

/// openraft's answer to an append.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResultRepr {
    /// All entries are durable.
    Success,
    /// The entries up to this one are durable.
    Partial(Option<LogIdRepr>),
    /// The follower's log has no entry that matches `prev`.
    Conflict,
    /// Another leader was voted for.
    HigherVote(VoteRepr),
}

impl From<AppendResult<Types>> for AppendResultRepr {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

/// Why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum RefusalReason {
    /// The message cannot be decoded or is inconsistent.
    #[error("the message is damaged or malformed: {0}")]
    Malformed(String),
    /// The message has an unsupported version.
    #[error("its messages have version {0}; run the same release on all nodes")]
    Version(u8),
    /// The sender and the receiver are not in the same cluster.
    #[error("it is part of {}", match .0 { Some(id) => format!("another cluster, {id}"), None => "no cluster yet".to_owned() })]
    OtherCluster(Option<ClusterId>),
    /// The sender was taken out of the cluster.
    #[error("this node was removed from the cluster")]
    Removed,
    /// The seeds are not those that the receiver was given.
    #[error("its seeds are {0:?}; give every seed node the same list")]
    OtherSeeds(Vec<String>),
    /// The receiver's group has not started yet, or has stopped.
    #[error("it is not running: {0}")]
    Stopped(String),
    /// The sender belongs to another incarnation of the group.
    #[error("the metadata group has been replaced by a cluster recovery")]
    Superseded,
}

pub(crate) fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bytes.extend_from_slice(&codec::encode(message));
    bytes
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RefusalReason> {
    match bytes.split_first() {
        Some((&VERSION, body)) if bytes.len() <= MESSAGE_BYTES_MAX => {
            // A decoded entry is larger than its encoding. The factor is far above that of any real
            // message.
            codec::decode::<_, { 16 * MESSAGE_BYTES_MAX }>(body)
                .map_err(|error| RefusalReason::Malformed(error.to_string()))
        }
        Some((&VERSION, _)) => Err(RefusalReason::Malformed(format!("{} bytes", bytes.len()))),
        Some((&version, _)) => Err(RefusalReason::Version(version)),
        None => Err(RefusalReason::Malformed("empty".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{RequestId, StoredMembership, Vote};
    use crate::store::StoreId;
    use crate::{BlockReason, Blocker, Command, CommandOutcome, LevelPolicy};

    const NODE: NodeId = NodeId::from_u128(0x11);

    fn founding() -> InitialMembership {
        let founder = InitialVoter { address: "h:1".to_owned(), store_id: StoreId(5) };
        InitialMembership {
            cluster: ClusterId::from_u128(0x66),
            voters: BTreeMap::from([(NODE, founder)]),
        }
    }

    fn requests() -> Vec<GroupRequest> {
        let vote = Vote::new(3, crate::raft::RaftId(NODE)).into();
        let ballot = Ballot { round: 2, node: NODE };
        let command = Command::InitCluster { cluster: ClusterId::from_u128(0x66) };
        let proposal = Proposal { request: RequestId(7), since: 8, command };
        vec![
            GroupRequest::Append { vote, prev: None, entries: vec![], commit: None },
            GroupRequest::Vote { vote, last: None },
            GroupRequest::Snapshot {
                vote,
                last: None,
                membership: (&StoredMembership::default()).into(),
                id: "s".to_owned(),
                offset: 9,
                data: vec![1, 2, 3],
                done: true,
            },
            GroupRequest::Propose(proposal),
            GroupRequest::ReadPoint,
            GroupRequest::Join { address: "h:1".to_owned() },
            GroupRequest::Discover,
            GroupRequest::Prepare { seeds: vec!["h:1".to_owned()], ballot },
            GroupRequest::Accept { seeds: vec!["h:1".to_owned()], ballot, founding: founding() },
            GroupRequest::Process,
            GroupRequest::Fetch { index: 9, id: "s".to_owned(), offset: 10 },
            GroupRequest::Succeed,
            GroupRequest::Recall,
            GroupRequest::Support,
            GroupRequest::RaiseLevel { without: BTreeSet::from([NODE]) },
            GroupRequest::Observe { next: 9, version: "v".to_owned() },
            GroupRequest::Presence,
        ]
    }

    fn answers() -> Vec<GroupResponse> {
        let vote = Vote::new_committed(3, crate::raft::RaftId(NODE)).into();
        let ballot = Ballot { round: 2, node: NODE };
        let cluster = ClusterId::from_u128(0x66);
        let InitialVoter { address, store_id: incarnation } = founding().voters[&NODE].clone();
        let refused = |refused| GroupResponse::Refused(refused);
        vec![
            GroupResponse::Appended(AppendResultRepr::Success),
            GroupResponse::Appended(AppendResultRepr::Partial(None)),
            GroupResponse::Appended(AppendResultRepr::Conflict),
            GroupResponse::Appended(AppendResultRepr::HigherVote(vote)),
            GroupResponse::Voted { vote, granted: true, last: None },
            GroupResponse::Received { vote },
            GroupResponse::Misplaced,
            GroupResponse::Proposed {
                index: 4,
                applied: ApplyResult::Done(Ok(CommandOutcome::Gone)),
            },
            GroupResponse::Proposed { index: 4, applied: ApplyResult::Expired },
            GroupResponse::ReadPoint { index: 5 },
            GroupResponse::Joined,
            GroupResponse::NotLeader(Some((NODE, "h:1".to_owned()))),
            GroupResponse::Unsure("u".to_owned()),
            GroupResponse::Discovered(Discovery {
                node: NODE,
                cluster: Some(cluster),
                members: BTreeMap::from([(NODE, "h:1".to_owned())]),
                founding: Some(founding()),
                incarnation: Incarnation::FIRST,
            }),
            GroupResponse::Promised {
                node: NODE,
                founder: InitialVoter { address, store_id: incarnation },
                accepted: Some((ballot, founding())),
            },
            GroupResponse::Accepted { node: NODE },
            GroupResponse::Preempted(ballot),
            refused(RefusalReason::Malformed("m".to_owned())),
            refused(RefusalReason::Version(2)),
            refused(RefusalReason::OtherCluster(Some(cluster))),
            refused(RefusalReason::Removed),
            refused(RefusalReason::OtherSeeds(vec!["h:1".to_owned()])),
            refused(RefusalReason::Stopped("s".to_owned())),
            GroupResponse::Process { process: 7, counts: true },
            GroupResponse::Part { id: "s".to_owned(), data: vec![1, 2, 3], done: true },
            refused(RefusalReason::Superseded),
            GroupResponse::Succeeds,
            GroupResponse::Recalled { last: None, vote: Some(vote) },
            GroupResponse::Support(Support {
                level: FeatureLevel::V3,
                policy: LevelPolicy::Manual,
            }),
            GroupResponse::LevelRaised { index: 6 },
            GroupResponse::LevelBlocked(LevelBlocked {
                needed: FeatureLevel::V3,
                current: FeatureLevel::V2,
                blockers: [
                    BlockReason::Older(FeatureLevel::V2),
                    BlockReason::Unreachable,
                    BlockReason::Manual,
                ]
                .map(|reason| Blocker { node: NODE, name: "n".to_owned(), reason })
                .into(),
            }),
            GroupResponse::Entries { vote, entries: vec![] },
            GroupResponse::Compacted { vote },
            GroupResponse::Presence(
                [(NODE, Presence { silent_ms: 9, version: Some("v".to_owned()) })].into(),
            ),
        ]
    }

    #[test]
    fn the_encoding_of_messages_is_pinned() {
        let mut text = String::new();
        let mut line = |bytes: Vec<u8>| {
            text.push_str(&hex::encode(bytes));
            text.push('\n');
        };
        for request in requests() {
            let bytes = encode(&Envelope { from: NODE, cluster: None, request });
            let back: Envelope = decode(&bytes).unwrap();
            assert_eq!(encode(&back), bytes);
            line(bytes);
        }
        for answer in answers() {
            let bytes = encode(&answer);
            assert_eq!(decode::<GroupResponse>(&bytes).unwrap(), answer);
            line(bytes);
        }
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/messages-v1.hex");
        let golden = std::fs::read_to_string(golden).unwrap();
        assert_eq!(text, golden, "if this is meant, raise the version:\n{text}");
    }

    #[test]
    fn truncated_messages_and_other_versions_are_refused() {
        let good = encode(&answers()[13]);
        for len in 0..good.len() {
            assert!(decode::<GroupResponse>(&good[..len]).is_err(), "{len} bytes");
        }
        let mut newer = good;
        newer[0] = 9;
        assert_eq!(decode::<GroupResponse>(&newer), Err(RefusalReason::Version(9)));
        let huge = vec![VERSION; MESSAGE_BYTES_MAX + 1];
        assert!(matches!(decode::<GroupResponse>(&huge), Err(RefusalReason::Malformed(_))));
    }
}
