//! Messages between nodes: the greeting that opens every connection, and the leases that a pair of
//! nodes renews for all of its volumes at once.

use holdfast_types::{AttachmentNo, ClusterId, Epoch, NodeId, ReplicaId, StripeId};
use serde::{Deserialize, Serialize};

/// The highest version of the protocol between nodes that this release speaks. The greeting
/// negotiates it. From 3 on it equals the release's feature level; releases 0.1 and 0.2 speak 1.
pub const PROTOCOL_VERSION: u16 = 9;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelloPurpose {
    /// The connection carries the metadata group's messages, and the requests of a node that has no
    /// cluster yet.
    Meta,
    /// The connection carries leases and heartbeats. The connecting node is the lease holder.
    Pair,
    /// A replication stream. The connecting node sends [`crate::ToReplica`] and receives
    /// [`crate::FromReplica`].
    Stream {
        /// The volume that the replica belongs to.
        stripe: StripeId,
        /// The replica that receives the stream.
        replica: ReplicaId,
    },
    /// A catch-up in which the connecting node is the sink (see [`crate::catchup`]).
    CatchUp {
        /// The volume that the replica belongs to.
        stripe: StripeId,
        /// The source replica.
        replica: ReplicaId,
    },
    /// The connecting node relays a volume's clients. After the greeting, it speaks NBD with
    /// extended headers.
    Volume {
        /// The volume whose engine receives the requests.
        stripe: StripeId,
    },
    /// Like `Volume`, for a volume that has persistent reservations or a numbered attachment.
    Reserved {
        /// The volume whose engine receives the requests.
        stripe: StripeId,
        /// The relay's reservation fence counter
        /// ([`Reservations::fence`](holdfast_types::reservations::Reservations::fence)). The relay
        /// forwards no request whose rights were revoked up to that value.
        fence: u64,
        /// The attachment under which the relay admitted its clients, or zero if it has no number.
        /// The relay forwards nothing to a later attachment.
        attachment: AttachmentNo,
    },
}

/// The first frame that the connecting node sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's [`PROTOCOL_VERSION`], or the receiver's if the receiver has refused a higher
    /// one.
    pub version: u16,
    /// The sender's cluster. It is `None` until the sender has joined one, which allows only
    /// [`HelloPurpose::Meta`].
    pub cluster: Option<ClusterId>,
    /// The connecting node.
    pub from: NodeId,
    /// The node that the sender expects to reach, or `None` if it knows only the address.
    pub to: Option<NodeId>,
    /// The purpose of the connection.
    pub purpose: HelloPurpose,
}

/// The accepting node's reply to the greeting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Welcome {
    /// The connection is accepted.
    Accepted {
        /// The node that accepted the connection.
        node: NodeId,
    },
    /// The connection is refused and will be closed.
    Refused {
        /// A message that states the cause and the remedy.
        reason: String,
    },
}

/// Holder to granter: a request to extend the holder's leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRenewal {
    /// An increasing sequence number, which the grant echoes.
    pub seq: u64,
    /// The fenced volumes and epochs from earlier grants whose engines the holder has stopped.
    pub confirmed: Vec<(StripeId, Epoch)>,
}

/// Each side deducts an eighth of a lease as a margin for clock drift. The granter announces a
/// shorter lease than it honours, and the holder relies on less than was announced. One side's
/// margin alone also covers a peer that runs the first release, whose clock may be slewed by 10 %,
/// and which deducts 2 % as a holder and nothing as a granter.
pub const LEASE_MARGIN_DIVISOR: u64 = 8;

/// Returns the lease duration minus one side's margin.
#[must_use]
pub const fn less_margin_ms(lease_ms: u64) -> u64 {
    lease_ms - lease_ms.div_ceil(LEASE_MARGIN_DIVISOR)
}

/// Granter to holder: a lease on every volume except those in `fenced`. For `lease_ms` after it
/// received the renewal, the granter makes no promise to another node's engine without telling that
/// engine to wait for the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The sequence number of the renewal that this grant answers.
    pub seq: u64,
    /// The duration for which the granter honours the lease, minus its margin.
    pub lease_ms: u64,
    /// The volumes that another engine has fenced, each with the epoch promised to that engine.
    /// They stay listed until the holder confirms them, and a grant never extends their leases.
    pub fenced: Vec<(StripeId, Epoch)>,
}
