//! Frozen copies of management API types, for use in responses to peers. The API's types may gain
//! fields, but these must not.

use serde::{Deserialize, Serialize};

/// How a disk's write-ahead log was replayed at the last start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryReport {
    pub(crate) records: u64,
    pub(crate) wal_bytes: u64,
    pub(crate) took_ms: u64,
    pub(crate) end: String,
    pub(crate) suspect: bool,
}

/// The requests that an engine has served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IoCounters {
    pub(crate) reads: u64,
    pub(crate) read_bytes: u64,
    pub(crate) writes: u64,
    pub(crate) write_bytes: u64,
    pub(crate) discards: u64,
    pub(crate) flushes: u64,
    pub(crate) errors: u64,
}

/// An entry of a node's audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuditRecord {
    pub(crate) at: String,
    pub(crate) at_ms: u64,
    pub(crate) node: String,
    pub(crate) number: u64,
    pub(crate) who: String,
    pub(crate) from: String,
    pub(crate) what: String,
    pub(crate) outcome: String,
}
