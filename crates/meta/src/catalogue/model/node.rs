//! The record of a node.

use crate::{SchedulingState, Tags, record::fields};
use holdfast_trust::Fingerprint;
use holdfast_types::NodeId;

/// A machine that runs the daemon. The addresses are those that it advertises.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The id, which is stored in the node's data directory.
    pub id: NodeId,
    /// A unique, human-readable name.
    pub name: String,
    /// The failure domain (rack, room or cloud zone), or an empty string.
    pub zone: String,
    /// The `host:port` at which other nodes reach it.
    pub peer: String,
    /// The `host:port` of its management API.
    pub api: String,
    /// The `host:port` of its NBD server.
    pub nbd: String,
    /// Whether the node is cordoned or draining.
    pub scheduling_state: SchedulingState,
    /// The tags from the node's configuration.
    pub configured_tags: Tags,
    /// The tags that operators have added.
    pub added_tags: Tags,
    /// The node uses volumes, but has no disks and is not a member of the Raft group.
    pub is_compute: bool,
    /// The node votes in the metadata group, and gets no replicas.
    pub is_tie_breaker: bool,
    /// The key of a restricted node, which is a compute node that the trust store does not list.
    pub restricted_key: Option<Fingerprint>,
    /// How often a token has replaced that key. Unlike a renewal, this ends the node's connections.
    pub replacements: u64,
}

fields!(Node {
    required: {
        1 => id,
        2 => name,
        3 => zone,
        4 => peer,
        5 => api,
        6 => nbd,
    }
    optional: {
        7 => scheduling_state,
        8 => configured_tags,
        9 => added_tags,
        10 => is_compute,
        15 => restricted_key,
        16 => replacements,
        17 => is_tie_breaker,
    }
});
