//! Between nodes: the greeting that opens every connection, and the leases that a
//! pair of nodes renews for all of its volumes at once.

use holdfast_types::{AttachmentNo, ClusterId, Epoch, NodeId, ReplicaId, VolumeId};
use serde::{Deserialize, Serialize};

/// The highest version of the protocol between nodes that this release speaks. The greeting
/// negotiates it. From 3 on it equals the release's feature level; releases 0.1 and 0.2 speak 1.
pub const PROTOCOL_VERSION: u16 = 6;

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelloPurpose {
    /// The metadata group's messages, and what a node without a cluster asks.
    Meta,
    /// Leases and heartbeats: the one who connects is the holder.
    Pair,
    /// A replica's stream: [`crate::ToReplica`] there, [`crate::FromReplica`] back.
    Stream {
        /// The volume.
        volume: VolumeId,
        /// Which copy of it.
        replica: ReplicaId,
    },
    /// Catch-up: the one who connects asks, see [`crate::catchup`].
    CatchUp {
        /// The volume.
        volume: VolumeId,
        /// The copy that is asked.
        replica: ReplicaId,
    },
    /// A volume's clients, through the one who connects: it speaks NBD with extended headers from here on.
    Volume {
        /// The volume, whose engine is asked.
        volume: VolumeId,
    },
    /// The same for a volume that initiators have reserved, or whose attachment has a number.
    Reserved {
        /// The volume, whose engine is asked.
        volume: VolumeId,
        /// What the one who connects knows of its reservations: it passes nothing on that was taken
        /// away up to there ([`Reservations::fence`](holdfast_types::reservations::Reservations::fence)).
        fence: u64,
        /// By which attachment its clients came: it passes nothing on to a later one. Zero if that has no number.
        attachment: AttachmentNo,
    },
}

/// First frame of the one who connects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's [`PROTOCOL_VERSION`], or the receiver's after that has refused a higher one.
    pub version: u16,
    /// The sender's cluster; `None` before it has one (then only [`HelloPurpose::Meta`]).
    pub cluster: Option<ClusterId>,
    /// The sender.
    pub from: NodeId,
    /// Whom it takes the other for; `None` when it knows only the address.
    pub to: Option<NodeId>,
    /// The purpose of the connection.
    pub purpose: HelloPurpose,
}

/// First frame back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Welcome {
    /// The connection is accepted.
    Accepted {
        /// The node that accepted it.
        node: NodeId,
    },
    /// No; the connection closes.
    Refused {
        /// Cause and remedy.
        reason: String,
    },
}

/// Holder to granter: extend my leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRenewal {
    /// Counts the holder's renewals on this connection.
    pub seq: u64,
    /// Fenced epochs that the holder has been told of and has acted upon.
    pub confirmed: Vec<(VolumeId, Epoch)>,
}

/// Each side takes an eighth off a lease, for the other's clock: the granter tells the holder of less than it
/// owes, and the holder counts on less than it was told of. Either eighth is enough beside a node of the first release,
/// whose clock may be slewed by 10 % and which takes off 2 % as a holder and nothing as a granter.
pub const LEASE_MARGIN_DIVISOR: u64 = 8;

/// A lease less the margin of one side.
#[must_use]
pub const fn less_margin_ms(lease_ms: u64) -> u64 {
    lease_ms - lease_ms.div_ceil(LEASE_MARGIN_DIVISOR)
}

/// Granter to holder: for every volume except those listed, no engine of another
/// node is promised anything for `lease_ms` from the receipt of the renewal on,
/// or it is told to wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The renewal that is answered.
    pub seq: u64,
    /// Length of the lease: what the granter owes, less its margin.
    pub lease_ms: u64,
    /// Volumes that were fenced off since, with the epoch promised to someone else.
    /// Listed until confirmed; a grant never extends them.
    pub fenced: Vec<(VolumeId, Epoch)>,
}
