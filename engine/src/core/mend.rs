//! Blocks that do not match their checksum on some member are written anew, with what another member
//! holds: as a write of nothing into the middle of the block would. It is read where it is good, keeps its
//! place among the writes of clients, and is committed as they are.

use super::ops::{Body, Fetch, Kind, Op, Reserve, Stage, Write};
use super::{Admission, Command};
use holdfast_block::{Context, Priority, SessionId};
use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, Lsn};
use holdfast_wire::Stamps;
use std::collections::VecDeque;

/// Blocks that wait to be written anew. Reading finds the others again.
const WAITING_MAX: usize = 1024;
/// Those that are written anew in one turn: clients come first.
const AT_A_TIME: usize = 4;
/// Nobody's: sessions count from one.
const NOBODY: SessionId = SessionId(0);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Mends {
    waiting: VecDeque<BlockNo>,
}

impl Mends {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A member has a bad copy of this block, of a volume that has so many.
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
    /// Begins to write some of them anew.
    pub(super) fn mend(&mut self) {
        if !self.state.serves() || self.requests.ops.len() >= super::OPS_MAX / 2 {
            return;
        }
        let Some(now) = self.time.now else { return };
        for _ in 0..AT_A_TIME {
            let Some(block) = self.requests.mends.waiting.pop_front() else { return };
            let range = BlockRange::new(block, 1);
            let context = Context { arrived: now, priority: Priority::Background, patience: None };
            let good = Fetch::new(block.offset(), BLOCK_BYTES as u64);
            let write = Write {
                body: Body::Filling([self.volume.pool.alloc(BLOCK_BYTES)].into_iter().collect()),
                offset: block.offset(),
                len: 0,
                range,
                next: block,
                last: Lsn::ZERO,
                head: Some(good).filter(|_| !active(Mutant::MendedBlind)),
                tail: None,
                compare: None,
                stamps: Stamps::NONE,
                reading: 0,
                stage: Stage::Ready,
                reserve: Reserve::default(),
                error: None,
            };
            self.out.push(Command::Mends { block });
            // Nobody waits for an answer.
            let id = self.requests.ops.insert(Op {
                session: NOBODY,
                tag: 0,
                charge_bytes: 0,
                wait: context.into(),
                answered: true,
                kind: Kind::Write(write),
            });
            self.admit_write(id);
        }
    }
}
