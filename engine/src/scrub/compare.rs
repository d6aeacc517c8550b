//! Compares the presence and the checksum of each block across replicas.

use holdfast_replica::SlotDigest;
use holdfast_types::{SLOT_BLOCKS, SlotNo};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of differences that are listed. Further ones are only counted.
const LISTED_MAX: usize = 100;

/// One replica's digests for a range of slots.
#[derive(Debug, Default)]
pub(super) struct ReplicaDigests {
    /// The digests of the slots that hold data.
    pub(super) sums: BTreeMap<SlotNo, SlotDigest>,
    /// The blocks that fail their checksums. The state of the other blocks in their slots is
    /// unknown.
    pub(super) corrupt: BTreeSet<u64>,
}

/// The state of a block on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BlockValue {
    Absent,
    Crc(u32),
    Unreadable,
    /// Another block of the slot is unreadable, or the replica did not answer.
    Unknown,
}

/// A block in which a replica differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockDifference {
    /// The index of the replica among those that were compared.
    pub replica: usize,
    /// The slot of the block.
    pub slot: SlotNo,
    /// The block's number within the volume.
    pub block: u64,
    /// A human-readable description of the difference.
    pub what: String,
}

/// The accumulated result of comparing replicas.
#[derive(Debug, Default)]
pub struct Comparison {
    /// The number of blocks that are present on at least one replica.
    pub blocks: u64,
    /// The number of present blocks on each replica.
    pub present: Vec<u64>,
    /// The total number of differences.
    pub differences: u64,
    /// The first differences, up to a fixed limit.
    pub listed: Vec<BlockDifference>,
    /// The blocks that fail their checksum on at least one replica.
    pub unreadable: BTreeSet<u64>,
    /// The number of corrupt copies of the blocks in `unreadable`.
    unreadable_copies: u64,
}

impl Comparison {
    /// Creates an empty comparison of `replicas` replicas.
    pub(super) fn of(replicas: usize) -> Self {
        Self { present: vec![0; replicas], ..Self::default() }
    }

    /// Returns the number of differences between copies that pass their checksums. Disk corruption
    /// cannot explain these.
    #[must_use]
    pub fn intact_differences(&self) -> u64 {
        self.differences.saturating_sub(self.unreadable_copies)
    }

    /// Compares the replicas' digests for one range of slots. `None` stands for a replica that no
    /// longer takes part.
    pub(super) fn add(&mut self, chunks: &[Option<ReplicaDigests>]) {
        let reported = || chunks.iter().flatten();
        for corrupt in reported().map(|chunk| &chunk.corrupt) {
            self.unreadable.extend(corrupt);
            self.unreadable_copies += corrupt.len() as u64;
        }
        let mut slots: BTreeSet<SlotNo> = reported().flat_map(|c| c.sums.keys().copied()).collect();
        let slot_of = |block: &u64| SlotNo::new(block / SLOT_BLOCKS as u64);
        slots.extend(reported().flat_map(|chunk| chunk.corrupt.iter().map(slot_of)));
        for slot in slots {
            for block in 0..SLOT_BLOCKS {
                let values: Vec<_> =
                    chunks.iter().map(|chunk| value(chunk.as_ref(), slot, block)).collect();
                self.add_block(slot, slot.first_block().get() + block as u64, &values);
            }
        }
    }

    fn add_block(&mut self, slot: SlotNo, block: u64, values: &[BlockValue]) {
        let mut votes: BTreeMap<BlockValue, usize> = BTreeMap::new();
        for (value, present) in values.iter().zip(&mut self.present) {
            match value {
                BlockValue::Crc(_) => *present += 1,
                BlockValue::Absent | BlockValue::Unreadable | BlockValue::Unknown => {}
            }
            if matches!(value, BlockValue::Absent | BlockValue::Crc(_)) {
                *votes.entry(*value).or_default() += 1;
            }
        }
        if values.iter().any(|value| matches!(value, BlockValue::Crc(_) | BlockValue::Unreadable)) {
            self.blocks += 1;
        }
        // The reference is the most common value. In a tie, the earliest replica wins.
        let most = votes.values().max().copied().unwrap_or(0);
        let reference = values.iter().find(|value| votes.get(value) == Some(&most)).copied();
        for (replica, value) in values.iter().enumerate() {
            if *value == BlockValue::Unknown || Some(*value) == reference {
                continue;
            }
            self.differences += 1;
            if self.listed.len() < LISTED_MAX {
                let what = describe(*value, reference);
                self.listed.push(BlockDifference { replica, slot, block, what });
            }
        }
    }
}

fn value(chunk: Option<&ReplicaDigests>, slot: SlotNo, block: usize) -> BlockValue {
    let Some(chunk) = chunk else { return BlockValue::Unknown };
    let first = slot.first_block().get();
    if chunk.corrupt.contains(&(first + block as u64)) {
        return BlockValue::Unreadable;
    }
    if chunk.corrupt.range(first..first + SLOT_BLOCKS as u64).next().is_some() {
        return BlockValue::Unknown;
    }
    match chunk.sums.get(&slot).filter(|sum| sum.mask & (1 << block) != 0) {
        Some(sum) => BlockValue::Crc(sum.crcs[block]),
        None => BlockValue::Absent,
    }
}

fn describe(value: BlockValue, reference: Option<BlockValue>) -> String {
    match (value, reference) {
        (BlockValue::Unreadable, _) => {
            "it cannot be read: it does not match its checksum".to_owned()
        }
        (BlockValue::Absent, _) => "it is absent, and present elsewhere".to_owned(),
        (_, Some(BlockValue::Absent)) => "it is present, and absent elsewhere".to_owned(),
        (BlockValue::Crc(crc), Some(BlockValue::Crc(other))) => {
            format!("its checksum is {crc:08x}, and {other:08x} elsewhere")
        }
        _ => "it differs".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A chunk whose slots hold these (block of the slot, checksum) pairs.
    fn chunk(slots: &[(u64, &[(usize, u32)])]) -> Option<ReplicaDigests> {
        let mut chunk = ReplicaDigests::default();
        for (slot, blocks) in slots {
            let slot = SlotNo::new(*slot);
            let mask = blocks.iter().fold(0, |mask, (block, _)| mask | 1 << block);
            let mut crcs = [0; SLOT_BLOCKS];
            blocks.iter().for_each(|(block, crc)| crcs[*block] = *crc);
            chunk.sums.insert(slot, SlotDigest { slot, mask, crcs });
        }
        Some(chunk)
    }

    fn compare(chunks: &[Option<ReplicaDigests>]) -> Comparison {
        let mut comparison = Comparison::of(chunks.len());
        comparison.add(chunks);
        comparison
    }

    #[test]
    fn identical_replicas_have_no_differences() {
        let all = || chunk(&[(1, &[(0, 7), (15, 8)]), (9, &[(3, 9)])]);
        let found = compare(&[all(), all(), all()]);
        assert_eq!((found.blocks, found.differences), (3, 0));
        assert_eq!(found.present, [3, 3, 3]);
    }

    #[test]
    fn the_replica_that_differs_from_the_majority_is_reported() {
        let good = || chunk(&[(1, &[(0, 7), (15, 8)])]);
        let bad = chunk(&[(1, &[(0, 7), (15, 9)])]);
        let found = compare(&[good(), bad, good()]);
        assert_eq!(found.differences, 1);
        assert_eq!((found.listed[0].replica, found.listed[0].block), (1, 31));
        assert!(found.listed[0].what.contains("00000009"), "{}", found.listed[0].what);
    }

    #[test]
    fn a_missing_or_extra_block_is_a_difference() {
        let good = || chunk(&[(1, &[(0, 7)])]);
        let lacks = compare(&[good(), good(), chunk(&[])]);
        assert_eq!((lacks.differences, lacks.listed[0].replica), (1, 2));
        assert!(lacks.listed[0].what.contains("absent, and present"));
        let more = compare(&[chunk(&[]), chunk(&[(2, &[(0, 0)])]), chunk(&[])]);
        assert_eq!((more.differences, more.listed[0].replica), (1, 1));
        assert!(more.listed[0].what.contains("present, and absent"));
    }

    #[test]
    fn an_unreadable_block_is_a_difference_even_with_a_single_replica() {
        let mut bad = ReplicaDigests::default();
        bad.corrupt.insert(17);
        let found = compare(&[Some(bad), chunk(&[(1, &[(0, 7), (1, 8)])])]);
        assert_eq!((found.differences, found.listed[0].block), (1, 17), "{found:?}");
        assert!(found.listed[0].what.contains("checksum"));
        let mut alone = ReplicaDigests::default();
        alone.corrupt.insert(0);
        assert_eq!(compare(&[Some(alone)]).differences, 1);
    }

    #[test]
    fn a_tie_between_two_replicas_is_one_difference() {
        let found = compare(&[chunk(&[(1, &[(0, 7)])]), chunk(&[(1, &[(0, 8)])])]);
        assert_eq!((found.differences, found.listed[0].replica), (1, 1));
    }

    #[test]
    fn a_replica_without_a_response_is_not_compared() {
        let found = compare(&[chunk(&[(1, &[(0, 7)])]), None, chunk(&[(1, &[(0, 7)])])]);
        assert_eq!((found.differences, found.blocks), (0, 1));
        assert_eq!(found.present, [1, 0, 1]);
    }

    #[test]
    fn the_list_is_bounded_and_the_count_is_not() {
        let blocks: Vec<(usize, u32)> = (0..SLOT_BLOCKS).map(|block| (block, 1)).collect();
        let slots: Vec<(u64, &[(usize, u32)])> = (0..20).map(|slot| (slot, &blocks[..])).collect();
        let found = compare(&[chunk(&slots), chunk(&[]), chunk(&slots)]);
        assert_eq!((found.differences, found.listed.len()), (320, LISTED_MAX));
    }
}
