//! Frozen copies of management API types, for use in responses to peers. The API's types may gain
//! fields, but these must not.

use holdfast_api::types::{AuditEntry, Counters, RecoveryStatus};
use serde::{Deserialize, Serialize};

/// How a disk's write-ahead log was replayed at the last start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryReport {
    pub records: u64,
    pub wal_bytes: u64,
    pub took_ms: u64,
    pub end: String,
    pub suspect: bool,
}

/// The requests that an engine has served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoCounters {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub write_bytes: u64,
    pub discards: u64,
    pub flushes: u64,
    pub errors: u64,
}

/// An entry of a node's audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub(crate) at: String,
    pub(crate) at_ms: u64,
    pub(crate) node: String,
    pub(crate) number: u64,
    pub(crate) who: String,
    pub(crate) from: String,
    pub(crate) what: String,
    pub(crate) outcome: String,
}

impl From<RecoveryReport> for RecoveryStatus {
    fn from(report: RecoveryReport) -> Self {
        let RecoveryReport { records, wal_bytes, took_ms, end, suspect } = report;
        Self { records, wal_bytes, took_ms, end, suspect }
    }
}

impl From<IoCounters> for Counters {
    fn from(counters: IoCounters) -> Self {
        let IoCounters { reads, read_bytes, writes, write_bytes, discards, flushes, errors } =
            counters;
        Self { reads, read_bytes, writes, write_bytes, discards, flushes, errors }
    }
}

impl From<AuditRecord> for AuditEntry {
    fn from(record: AuditRecord) -> Self {
        let AuditRecord { at, at_ms, node, number, who, from, what, outcome } = record;
        Self { at, at_ms, node, number, who, from, what, outcome }
    }
}

impl From<AuditEntry> for AuditRecord {
    fn from(entry: AuditEntry) -> Self {
        let AuditEntry { at, at_ms, node, number, who, from, what, outcome } = entry;
        Self { at, at_ms, node, number, who, from, what, outcome }
    }
}
