//! Follows an engine's requests to their records, for the check of I21.

use crate::invariants::{Violation, i21_pages_never_tear};
use holdfast_block::{Op, SessionId};
use holdfast_engine::core::{EngineCommand, EngineCore, EngineEvent};
use holdfast_types::{BLOCK_BYTES, BlockRange, Lsn};
use holdfast_wire::RecordOp;
use std::collections::BTreeMap;

/// The changes that one engine has in flight, and the records that it has sent.
#[derive(Debug, Default)]
pub(super) struct WatchedPages {
    /// The blocks that each request changes, and the engine's last LSN when it arrived.
    requests: BTreeMap<(SessionId, u64), (BlockRange, Lsn)>,
    records: BTreeMap<Lsn, BlockRange>,
}

impl WatchedPages {
    pub(super) fn event(&mut self, engine: &EngineCore, event: &EngineEvent) {
        const BLOCK: u64 = BLOCK_BYTES as u64;
        let EngineEvent::Request { session, request } = event else { return };
        let (start, end) = match request.op {
            Op::Write { offset, ref data } => (offset, offset + data.len as u64),
            Op::WriteZeroes { offset, len, .. } => (offset, offset + len),
            Op::Discard { offset, len } => {
                (offset.next_multiple_of(BLOCK), (offset + len) / BLOCK * BLOCK)
            }
            _ => (0, 0),
        };
        let key = (*session, request.tag);
        self.requests.remove(&key);
        if start < end {
            self.requests
                .insert(key, (BlockRange::covering(start, end - start), engine.last_lsn()));
        }
    }

    pub(super) fn command(&mut self, command: &EngineCommand) -> Result<(), Violation> {
        match command {
            EngineCommand::Append { append, .. } => {
                for record in &append.records {
                    if let RecordOp::Write { range, .. } | RecordOp::Discard { range } = record.op {
                        self.records.insert(record.lsn, range);
                    }
                }
            }
            EngineCommand::Reply { session, tag, result } => {
                let request = self.requests.remove(&(*session, *tag));
                if let Some((blocks, arrived)) = request.filter(|_| result.is_ok()) {
                    let since = self.records.range(arrived.next()..).map(|(_, range)| *range);
                    i21_pages_never_tear::check_logged(blocks, &since.collect::<Vec<_>>())?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}
