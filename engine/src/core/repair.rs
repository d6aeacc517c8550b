//! Repairs blocks that fail their checksum on some member.
//!
//! A repair is a read-modify-write that modifies nothing. It reads the block from a member with a
//! good copy, and is ordered and committed like a client write.

use super::ops::{Fetch, InFlightKind, InFlightOp, SpaceReservation, Write, WriteBody, WriteStage};
use super::{Admission, EngineCommand};
use holdfast_block::{Context, SessionId};
use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, Lsn};
use holdfast_wire::BlockAuths;
use std::collections::VecDeque;

/// The maximum number of queued repairs. Further corrupt blocks are found again by later reads.
const WAITING_MAX: usize = 1024;
/// The maximum number of repairs started per turn, so that client I/O takes precedence.
const CONCURRENT_REPAIRS_MAX: usize = 4;
/// The session of repair writes. Client sessions are numbered from one.
const REPAIR_SESSION: SessionId = SessionId(0);

/// The queue of blocks that await repair.
#[derive(Debug, Default)]
pub(super) struct RepairQueue {
    waiting: VecDeque<BlockNo>,
}

impl RepairQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues `block` for repair. `blocks` is the size of the volume.
    pub(super) fn add(&mut self, block: BlockNo, blocks: u64) {
        let inside = block.get() < blocks;
        let waiting = &mut self.waiting;
        if inside && waiting.len() < WAITING_MAX && !waiting.contains(&block) {
            waiting.push_back(block);
        }
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }
}

impl Admission<'_> {
    /// Starts a few queued repairs, unless the engine is busy.
    pub(super) fn start_repairs(&mut self) {
        if !self.is_open() || self.requests.ops.len() >= super::OPS_MAX / 2 {
            return;
        }
        let Some(now) = self.time.now else { return };
        for _ in 0..CONCURRENT_REPAIRS_MAX {
            let Some(block) = self.requests.repairs.waiting.pop_front() else { return };
            let range = BlockRange::new(block, 1);
            let context = Context::new(now, None);
            let good = Fetch::new(block.offset(), BLOCK_BYTES as u64);
            let write = Write {
                body: WriteBody::Filling(
                    [self.volume.pool.alloc(BLOCK_BYTES)].into_iter().collect(),
                ),
                offset: block.offset(),
                len: 0,
                range,
                next: block,
                last: Lsn::ZERO,
                head: (!active(Mutant::MendedBlind)).then_some(good),
                tail: None,
                compare: None,
                auth_metadata: BlockAuths::NONE,
                reading: 0,
                stage: WriteStage::Ready,
                reserve: SpaceReservation::default(),
                error: None,
            };
            self.out.push(EngineCommand::Repairing { block });
            // No client waits for the reply.
            let id = self.requests.ops.insert(InFlightOp {
                session: REPAIR_SESSION,
                tag: 0,
                charge_bytes: 0,
                load: Default::default(),
                is_continuation: false,
                wait: context.into(),
                answered: true,
                kind: InFlightKind::Write(write),
            });
            self.admit_write(id);
        }
    }
}
