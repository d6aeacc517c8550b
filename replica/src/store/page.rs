//! Metadata pages, the 4 KiB unit of every tree. Each page's header identifies it, so that lost,
//! stale and misdirected writes are detected.
//!
//! ```text
//!   0  magic "HFPG"          4
//!   4  version               2
//!   6  tree                  1   1 catalogue, 2 slot states, 3 map, 4 frozen pages,
//!                                5 annex of a map leaf, 6 block pool
//!   7  level                 1   0 leaf, 1.. interior
//!   8  generation            8   checkpoint that wrote it
//!  16  owner                16   volume id, or zero
//!  32  index                 8   position among the pages of its level
//!  40  crc                   4   CRC-32 of the page with this field zero
//!  44  annex crc             4   zero unless this is a map leaf with an annex
//!  48  body               4048
//! ```

use super::codec::{bytes_at, put, u16_at, u32_at, u64_at};

/// Bytes of a page.
pub(super) const PAGE_BYTES: usize = 4096;
/// Bytes of a page's header.
pub(super) const HEADER_BYTES: usize = 48;
/// Bytes of a page's body.
pub(super) const BODY_BYTES: usize = PAGE_BYTES - HEADER_BYTES;
/// Pages that one slot of metadata is split into.
pub(super) const SLOT_PAGES: u64 = (holdfast_types::SLOT_BYTES / PAGE_BYTES) as u64;

const MAGIC: [u8; 4] = *b"HFPG";
const VERSION: u16 = 1;

pub(super) type Page = [u8; PAGE_BYTES];

/// A zeroed page on the heap.
pub(super) fn blank() -> Box<Page> {
    Box::new([0; PAGE_BYTES])
}

/// Which tree a page belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TreeKind {
    /// One leaf per volume.
    Catalogue = 1,
    /// Two bits per physical slot.
    SlotStates = 2,
    /// A volume's map records.
    Map = 3,
    /// One bit per page, set if a frozen map names the page.
    FrozenPages = 4,
    /// The second page of a map leaf.
    Annex = 5,
    /// One bit per block, set if a redirect names the block.
    BlockPool = 6,
}

impl TreeKind {
    fn name(self) -> &'static str {
        match self {
            Self::Catalogue => "catalogue",
            Self::SlotStates => "slot-state",
            Self::Map => "map",
            Self::FrozenPages => "frozen-pages",
            Self::Annex => "map annex",
            Self::BlockPool => "block-pool",
        }
    }
}

/// The header fields that follow from a page's position in its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageIdentity {
    pub(super) tree: TreeKind,
    pub(super) level: u8,
    pub(super) owner: [u8; 16],
    pub(super) index: u64,
}

impl PageIdentity {
    pub(super) fn of_annex(self) -> Self {
        Self { tree: TreeKind::Annex, ..self }
    }
}

/// A parent's reference to a page: its location, generation and checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PageRef {
    /// Page number in the data area.
    pub(super) page: u64,
    /// The checkpoint that wrote the page, or 0 if there is no page.
    pub(super) generation: u64,
    /// The checksum in the page's header.
    pub(super) crc: u32,
    /// The page number of a map leaf's annex plus one, or zero if there is none.
    pub(super) annex: u64,
}

/// Stored page numbers and generations have this many bits, which suffice for a disk of 4 PiB.
/// Each is stored in a 64-bit field, and `annex` is split across the upper 24 bits of the two.
pub(super) const NUMBER_BITS: u32 = 40;
const SPARE_BITS: u32 = u64::BITS - NUMBER_BITS;

/// Bytes of an encoded [`PageRef`].
pub(super) const CHILD_BYTES: usize = 20;

impl PageRef {
    /// No page.
    pub(super) const NONE: Self = Self { page: 0, generation: 0, crc: 0, annex: 0 };

    pub(super) fn is_none(self) -> bool {
        self.generation == 0
    }

    /// Iterates over the page numbers of the page and its annex.
    pub(super) fn pages(self) -> impl Iterator<Item = u64> {
        [self.page].into_iter().chain(self.annex.checked_sub(1)).filter(move |_| !self.is_none())
    }

    /// Returns the reference to the annex, given the leaf's validated first page.
    pub(super) fn to_annex(self, leaf: &[u8]) -> Option<Self> {
        Some(Self { page: self.annex.checked_sub(1)?, crc: u32_at(leaf, 44), annex: 0, ..self })
    }

    pub(super) fn encode(self, into: &mut [u8]) {
        put(into, 0, &(self.page | self.annex << NUMBER_BITS).to_le_bytes());
        put(into, 8, &(self.generation | self.annex >> SPARE_BITS << NUMBER_BITS).to_le_bytes());
        put(into, 16, &self.crc.to_le_bytes());
    }

    pub(super) fn decode(from: &[u8]) -> Self {
        let (first, second, number) = (u64_at(from, 0), u64_at(from, 8), (1 << NUMBER_BITS) - 1);
        Self {
            page: first & number,
            generation: second & number,
            crc: u32_at(from, 16),
            annex: first >> NUMBER_BITS | second >> NUMBER_BITS << SPARE_BITS,
        }
    }
}

/// Writes the header of `page`, whose body is final; returns its CRC.
pub(super) fn seal(page: &mut [u8], identity: &PageIdentity, generation: u64) -> u32 {
    seal_with_annex(page, identity, generation, 0)
}

/// Like [`seal`], and stores the CRC of the page's annex.
pub(super) fn seal_with_annex(
    page: &mut [u8],
    identity: &PageIdentity,
    generation: u64,
    annex_crc: u32,
) -> u32 {
    put(page, 0, &MAGIC);
    put(page, 4, &VERSION.to_le_bytes());
    page[6] = identity.tree as u8;
    page[7] = identity.level;
    put(page, 8, &generation.to_le_bytes());
    put(page, 16, &identity.owner);
    put(page, 32, &identity.index.to_le_bytes());
    put(page, 44, &annex_crc.to_le_bytes());
    let crc = crc_without(page, 40);
    put(page, 40, &crc.to_le_bytes());
    crc
}

/// Why a page is invalid. The string in a variant identifies the page.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadPage {
    #[error("{0} does not match its checksum")]
    Checksum(String),
    #[error("{0} has the header of a different page")]
    Misplaced(String),
    #[error("{0} is not the version that its parent names")]
    Stale(String),
    #[error("map leaf {0} and its parent disagree on whether it has an annex")]
    Annex(u64),
    #[error("the map of slot {0} names space that holds no data")]
    Dangling(holdfast_types::SlotNo),
    #[error("slot-state page {index} has slot {slot} in no valid state")]
    SlotState { index: u64, slot: u64 },
    #[error("the page of volume {0} holds values out of range")]
    OutOfRange(holdfast_types::StripeId),
}

/// Checks that `page` matches the reference `child` and has the given `identity`.
pub(super) fn check(page: &[u8], identity: &PageIdentity, child: PageRef) -> Result<(), BadPage> {
    let what = || {
        format!(
            "{} page {} of level {} at page {}",
            identity.tree.name(),
            identity.index,
            identity.level,
            child.page
        )
    };
    let crc = crc_without(page, 40);
    if u32_at(page, 40) != crc {
        return Err(BadPage::Checksum(what()));
    }
    let version = u16_at(page, 4);
    let found = page[..4] == MAGIC
        && version == VERSION
        && page[6] == identity.tree as u8
        && page[7] == identity.level
        && bytes_at::<16>(page, 16) == identity.owner
        && u64_at(page, 32) == identity.index;
    if !found {
        return Err(BadPage::Misplaced(what()));
    }
    if u64_at(page, 8) != child.generation || crc != child.crc {
        return Err(BadPage::Stale(what()));
    }
    Ok(())
}

/// Like [`check`], for a map leaf that is followed by its annex if it has one.
pub(super) fn check_with_annex(
    leaf: &[u8],
    identity: &PageIdentity,
    child: PageRef,
) -> Result<(), BadPage> {
    let (first, second) = leaf.split_at(PAGE_BYTES);
    check(first, identity, child)?;
    match child.to_annex(first) {
        None if second.is_empty() => Ok(()),
        Some(annex) if !second.is_empty() => check(second, &identity.of_annex(), annex),
        _ => Err(BadPage::Annex(identity.index)),
    }
}

/// Whether a page claims to be an annex. It has yet to be validated.
pub(super) fn is_annex(page: &[u8]) -> bool {
    page[6] == TreeKind::Annex as u8
}

/// CRC-32 of `bytes` with the four bytes at `at` taken as zero.
pub(super) fn crc_without(bytes: &[u8], at: usize) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..at]);
    hasher.update(&[0; 4]);
    hasher.update(&bytes[at + 4..]);
    hasher.finalize()
}
