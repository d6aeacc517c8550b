//! Entries of the event log.

use serde::{Deserialize, Serialize};

/// Something that happened in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Event {
    /// The time of the event by its node's clock (RFC 3339).
    pub at: String,
    /// The same time in milliseconds since the Unix epoch, for `since_ms` of the next request.
    pub at_ms: u64,
    /// The name of the node that recorded it.
    pub node: String,
    /// Its sequence number on that node.
    pub number: u64,
    /// A one-sentence description that begins with the affected object.
    pub what: String,
}
