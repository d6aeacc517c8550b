//! The layout of map leaves. In an encrypted volume, each record is followed by its blocks'
//! authentication metadata (`BlockAuth`), so a leaf holds fewer records.
//!
//! A leaf in which any record has redirects has a second page for them, its *annex*. Both pages are
//! written, read and freed together, and in memory the annex follows the first page.

use super::{
    MapRecord,
    page::{BODY_BYTES, HEADER_BYTES, PAGE_BYTES},
    record::RECORD_BYTES,
    redirect::REDIRECTS_BYTES,
    tree::FANOUT,
};
use holdfast_types::{SLOT_BLOCKS, SlotNo};
use holdfast_wire::BLOCK_AUTH_BYTES;
use std::ops::Range;

/// Number of a map leaf within a volume's map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LeafNo(pub(crate) u64);

impl LeafNo {
    /// Iterates over the leaf's interior pages in the tallest possible map, as level and index.
    pub(crate) fn ancestors(self) -> impl Iterator<Item = (u32, u64)> {
        let height = (1u64 << super::LEAF_BITS).ilog(FANOUT) + 1;
        (1..=height).map(move |level| (level, self.0 / FANOUT.pow(level)))
    }
}

/// The record layout of a map's leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum LeafFormat {
    Plain,
    Authenticated,
}

/// Maximum number of slots in a map of either layout, limited by the range of leaf numbers.
pub(crate) const MAP_SLOTS_MAX: u64 = AUTH_RECORDS << super::LEAF_BITS;

const AUTH_RECORD_BYTES: usize = RECORD_BYTES + SLOT_BLOCKS * BLOCK_AUTH_BYTES;
const PLAIN_RECORDS: u64 = (BODY_BYTES / RECORD_BYTES) as u64;
const AUTH_RECORDS: u64 = (BODY_BYTES / AUTH_RECORD_BYTES) as u64;
const _: () =
    assert!(PLAIN_RECORDS <= 64 && PLAIN_RECORDS as usize * REDIRECTS_BYTES <= BODY_BYTES);

impl LeafFormat {
    pub(crate) fn of(encrypted: bool) -> Self {
        if encrypted { Self::Authenticated } else { Self::Plain }
    }

    /// Returns the number of records that fit in a leaf after its header.
    pub(crate) const fn records(self) -> u64 {
        match self {
            Self::Plain => PLAIN_RECORDS,
            Self::Authenticated => AUTH_RECORDS,
        }
    }

    /// The leaf that holds the record of `slot`, and the record's number in it: below 64.
    pub(crate) fn locate(self, slot: SlotNo) -> (LeafNo, u32) {
        // A constant divisor lets the compiler replace the division with a multiplication.
        let leaf = match self {
            Self::Plain => slot.get() / PLAIN_RECORDS,
            Self::Authenticated => slot.get() / AUTH_RECORDS,
        };
        (LeafNo(leaf), (slot.get() - leaf * self.records()) as u32)
    }

    /// The slot of record `nth` of a leaf.
    pub(crate) fn slot(self, leaf: LeafNo, nth: u32) -> SlotNo {
        SlotNo::new(leaf.0 * self.records() + u64::from(nth))
    }

    /// Returns the byte range in its page of the record for `slot`, including authentication
    /// metadata.
    pub(super) fn record_at(self, slot: SlotNo) -> Range<usize> {
        let bytes = match self {
            Self::Plain => RECORD_BYTES,
            Self::Authenticated => AUTH_RECORD_BYTES,
        };
        let at = HEADER_BYTES + self.locate(slot).1 as usize * bytes;
        at..at + bytes
    }

    /// Returns the byte range of only the authentication metadata.
    pub(super) fn auth_at(self, slot: SlotNo) -> Range<usize> {
        let record = self.record_at(slot);
        record.start + RECORD_BYTES..record.end
    }

    /// Returns the byte range of a record's redirects in a leaf that has an annex.
    pub(super) fn redirects_at(self, slot: SlotNo) -> Range<usize> {
        let at = PAGE_BYTES + HEADER_BYTES + self.locate(slot).1 as usize * REDIRECTS_BYTES;
        at..at + REDIRECTS_BYTES
    }

    /// Decodes the record of `slot` from its leaf.
    #[inline]
    pub(super) fn record(self, slot: SlotNo, leaf: &[u8]) -> Option<MapRecord> {
        let mut record = MapRecord::decode(&leaf[self.record_at(slot)])?;
        if leaf.len() > PAGE_BYTES {
            record.redirects.0.copy_from_slice(&leaf[self.redirects_at(slot)]);
        }
        Some(record)
    }

    /// The bit that stands for `slot` among the records of its leaf.
    pub(super) fn bit_of(self, slot: SlotNo) -> u64 {
        1 << self.locate(slot).1
    }

    /// Returns the bitmap of a leaf's records that have a physical slot.
    pub(super) fn allocated(self, leaf: u64, page: &[u8]) -> u64 {
        let allocated = self.decode(leaf, page).filter(|(_, record)| record.phys.is_some());
        allocated.fold(0, |bits, (slot, _)| bits | self.bit_of(slot))
    }

    /// The records of a leaf page, with the slots they belong to.
    pub(super) fn decode(
        self,
        leaf: u64,
        page: &[u8],
    ) -> impl Iterator<Item = (SlotNo, MapRecord)> {
        (0..self.records() as u32)
            .map(move |nth| self.slot(LeafNo(leaf), nth))
            .filter_map(move |slot| Some((slot, self.record(slot, page)?)))
    }
}
