//! Conversions between the fixed records that nodes exchange and the API's types.

use crate::peer::{AuditRecord, IoCounters, RecoveryReport};
use holdfast_api::types::{AuditEntry, Counters, RecoveryStatus};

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
