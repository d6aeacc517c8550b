//! Forges one block on the nearest replica or on all replicas, and then reads it.

use super::{
    client::{Change, Content, any_block, read, sectors_of},
    world::{ForgeryWorld, Key},
};
use crate::invariants::{Invariant::I9NoSilentCorruption, Violation, ensure};
use holdfast_block::{BlockError, Op, Reply};
use holdfast_engine::core::{EngineEvent, MemberId, MemberSet};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, block_crc};
use holdfast_wire::{BLOCK_AUTH_BYTES, RecordOp};
use std::ops::Range;

/// What a replica has in place of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Forgery {
    /// A flipped bit with an unchanged checksum.
    Rot,
    /// The previous ciphertext with the current authentication metadata.
    OldCiphertext,
    OtherTag,
    /// Another block with its own authentication metadata.
    Moved,
    /// The previous version with its own authentication metadata.
    Replayed,
    /// The previous version of a block that has been discarded.
    Undiscarded,
    Hole,
}

use Forgery::{Hole, Moved, OldCiphertext, OtherTag, Replayed, Rot, Undiscarded};

const FORGERIES: [Forgery; 7] = [Rot, OldCiphertext, OtherTag, Moved, Replayed, Undiscarded, Hole];
/// The key of a new engine that starts before the read, if any. An engine with a wrong or missing
/// key is followed by one with the right key.
const NEXT: [Option<Key>; 5] = [None, None, Some(Key::Right), Some(Key::Wrong), Some(Key::None)];

#[derive(Clone, Copy, Debug)]
struct Case {
    block: BlockNo,
    forgery: Forgery,
    on: MemberSet,
    /// The number of replicas without the forgery.
    good: usize,
    next: Option<Key>,
}

/// Forges one block on the nearest replica or on all replicas, and then reads it.
pub(super) fn forge(world: &mut ForgeryWorld, content: &mut Content) -> Result<(), Violation> {
    let forgery = FORGERIES[world.rng.within(0..FORGERIES.len() as u64) as usize];
    let on =
        if world.rng.percent(25) { world.members() } else { MemberSet::from_iter([MemberId(0)]) };
    let good = world.members().without(on).iter().count();
    // If all replicas are rolled back together, only the engine that wrote the block can detect it,
    // so that engine is not replaced.
    let is_rollback = good == 0 && matches!(forgery, Replayed | Undiscarded | Hole);
    let next = NEXT[world.rng.within(0..NEXT.len() as u64) as usize].filter(|_| !is_rollback);
    let case = Case { block: any_block(world), forgery, on, good, next };
    world.trace.note(&[130, case.block.get(), forgery as u64], || format!("{case:?}"));
    case.plant(world, content)?;
    let is_repaired = match next {
        Some(key @ (Key::Wrong | Key::None)) => case.repair_without_key(world, key)?,
        Some(Key::Right) | None => false,
    };
    world.forged = (forgery != Rot).then_some((case.block, on));
    if next.is_some() {
        world.start_engine(Key::Right)?;
    }
    case.check(good == 0 || case.is_alike(world)? == is_repaired, "a scrub sees no difference")?;
    case.read(world, content)?;
    world.forged = None;
    content.change(world, Change::Write, sectors_of(case.block))
}

impl Case {
    fn check(self, holds: bool, what: &str) -> Result<(), Violation> {
        ensure(I9NoSilentCorruption, holds, || format!("{what}: {self:?}"))
    }

    fn is_alike(self, world: &mut ForgeryWorld) -> Result<bool, Violation> {
        let digests = world.digests(self.block.slot())?;
        Ok(digests.iter().all(|digest| digest.is_some() && *digest == digests[0]))
    }

    fn plant(self, world: &mut ForgeryWorld, content: &mut Content) -> Result<(), Violation> {
        let source = BlockNo::new(self.block.get() + u64::from(self.forgery == Moved));
        content.change(world, Change::Write, sectors_of(source))?;
        let old = world.last.clone();
        world.forger = Some(Box::new(move |member, new| match self.on.contains(member) {
            true => self.in_place_of(new, &old),
            false => new.clone(),
        }));
        let discard = Change::Zeroes { keep_allocated: false };
        let change = if self.forgery == Undiscarded { discard } else { Change::Write };
        content.change(world, change, sectors_of(self.block))?;
        world.forger = None;
        for member in self.on.iter() {
            world.counters.blocks_forged += 1;
            if self.forgery == Rot || world.rng.percent(50) {
                world.apply(member)?;
            }
            let (Rot, RecordOp::Write { crcs, .. }) = (self.forgery, &world.last) else { continue };
            let disk = &mut world.replicas[usize::from(member.0)].0;
            for page in 0..disk.file_bytes("data") / BLOCK_BYTES as u64 {
                if disk.content("data", page).is_some_and(|bytes| block_crc(&bytes) == crcs[0]) {
                    disk.flip_bit("data", page, 0);
                }
            }
        }
        Ok(())
    }

    fn in_place_of(self, new: &RecordOp, old: &RecordOp) -> RecordOp {
        let range = BlockRange::new(self.block, 1);
        let RecordOp::Write { data, crcs, .. } = old.clone() else {
            unreachable!("the old record is a write")
        };
        match (self.forgery, new.clone()) {
            (Moved | Replayed | Undiscarded, _) => RecordOp::Write { range, data, crcs },
            (Hole, _) => RecordOp::Discard { range },
            (OldCiphertext, RecordOp::Write { crcs: new, .. }) => {
                RecordOp::Write { range, data, crcs: crcs.with_auth(new.auth().clone()) }
            }
            (OtherTag, RecordOp::Write { data, crcs, .. }) => {
                let mut block_auth = crcs.auth()[0];
                block_auth.0[BLOCK_AUTH_BYTES - 1] ^= 1;
                RecordOp::Write {
                    range,
                    data,
                    crcs: crcs.with_auth([block_auth].into_iter().collect()),
                }
            }
            (_, new) => new,
        }
    }

    /// Checks that an engine without the right key serves no data and changes no good copy. Returns
    /// whether it repaired the bad copy.
    fn repair_without_key(self, world: &mut ForgeryWorld, key: Key) -> Result<bool, Violation> {
        world.forged = Some((self.block, world.members()));
        world.start_engine(key)?;
        let before = world.digests(self.block.slot())?.pop();
        let is_hole = key == Key::Wrong && self.forgery == Undiscarded;
        let reply = world.call(read(&sectors_of(self.block)))?;
        self.check(is_hole || reply.is_err(), "a read is answered without the key")?;
        if key == Key::None {
            let zeroes = Op::WriteZeroes { offset: 0, len: 4096, keep_allocated: true };
            self.check(world.call(zeroes)?.is_err(), "a write was accepted without the key")?;
        }
        world.deliver_event(EngineEvent::Damaged { block: self.block })?;
        world.settle()?;
        self.check(
            world.digests(self.block.slot())?.pop() == before,
            "a repair overwrote a good copy",
        )?;
        let repairs =
            key == Key::None && self.forgery == Rot && self.good > 0 || is_hole && self.good > 1;
        self.check(!repairs || self.is_alike(world)?, "the block is not repaired without the key")?;
        Ok(repairs)
    }

    fn read(self, world: &mut ForgeryWorld, content: &Content) -> Result<(), Violation> {
        // A new engine needs two good replicas to outvote a different version.
        let is_same_version = matches!(self.forgery, Rot | OldCiphertext | OtherTag);
        let needed = if self.next.is_none() || is_same_version { 1 } else { 2 };
        let status = Op::Status { offset: self.block.offset(), len: BLOCK_BYTES as u64, one: true };
        if world.rng.percent(30)
            && let Ok(Reply::Status(extents)) = world.call(status)?
        {
            let is_true = extents[0].allocated == (self.forgery != Undiscarded);
            self.check(is_true, "the status is that of the forgery")?;
        }
        let Range { start, end } = sectors_of(self.block);
        let sectors = start - world.rng.within(0..20)..end + world.rng.within(0..20);
        let reply = world.call(read(&sectors))?;
        world.settle()?;
        if self.good < needed {
            world.counters.damage_answered += 1;
            return self.check(matches!(reply, Err(BlockError::Io)), "the read does not fail");
        }
        self.check(content.is(&reply, sectors), "the read does not give what was written")?;
        self.check(self.is_alike(world)?, "the block is not repaired")
    }
}
