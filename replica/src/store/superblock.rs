//! The superblock, the root of all on-disk state. There are two copies, and the valid one with the
//! highest generation is used.
//!
//! ```text
//!   0  magic "HOLDFAST"      8   magic, version and crc stay where they are in
//!   8  format version        4   every later format
//!  12  crc                   4   CRC-32 of the 4096 bytes with this field zero
//!  16  disk id              16
//!  32  generation            8   checkpoint number, from 1
//!  40  flags                 4   1: a raw device; 2: the log is in the second of its files;
//!                                4: its segments have indexes; 8: it is on a disk of its own;
//!                                16: the disk has had snapshots; 32: it has had redirected blocks
//!  44  reserved              4
//!  48  wal base              8   byte offset of the ring in its file
//!  56  data base             8   byte offset of slot 0 in its file
//!  64  wal stream id        16
//!  80  wal segment bytes     4
//!  84  wal segments          4
//!  88  slot capacity         8   maximum number of slots
//!  96  slots                 8   number of slots at this checkpoint
//! 104  catalogue root       20   page 8, generation 8, crc 4
//! 124  catalogue height      4
//! 128  slot-state root      20
//! 148  slot-state height     4
//! 152  block metadata bytes  4   per block in a map record: 4, its checksum
//! 156  reserved              4
//! 160  wal start            32   see docs/format/wal.md
//! 192  frozen-pages root    20   this and the next two fields only with flag 16
//! 212  frozen-pages height   4
//! 216  snapshot slots        8   zero; formerly an estimate of the slots that only snapshots name
//! 224  block-pool root      20   this and the next field only with flag 32
//! 244  block-pool height     4
//! 248  reserved              –   zero up to 4096
//! ```

use super::{
    PhysSlot, StoreError, blank_check,
    codec::{bytes_at, put, u32_at, u64_at},
    log_location::LogLocation,
    page::{NUMBER_BITS, PAGE_BYTES, Page, PageRef, blank, crc_without},
    tree::HEIGHT_MAX,
};
use holdfast_io::signature::Fingerprint;
use holdfast_types::{DiskId, SLOT_BYTES};
use holdfast_wal::{RecoveryStart, RingConfig, StreamId};

/// The newest format that this release reads and writes.
///
/// Version 1 lacks the fetched LSN in the volume page. That field is correctly zero there, so such
/// a disk is readable and becomes version 2 at its first checkpoint. Version 3 adds flags, and is
/// written only for a disk that uses one of them. Version 4 is written once a disk has had a snapshot,
/// and version 5 once it has had a redirected block. Version 6 is written for the parts of
/// a divided drive.
pub(super) const FORMAT_VERSION: u32 = 6;
const FORMAT_VERSION_REDIRECTS: u32 = 5;
const FORMAT_VERSION_SNAPSHOTS: u32 = 4;
const FORMAT_VERSION_FLAGS: u32 = 3;
const FORMAT_VERSION_MIN: u32 = 1;
/// The version written for a disk without the newer flags, so that older releases can open it.
const FORMAT_VERSION_PLAIN: u32 = 2;
/// Bytes of both copies.
pub(super) const SUPERBLOCK_BYTES: u64 = 2 * PAGE_BYTES as u64;

const MAGIC: [u8; 8] = *b"HOLDFAST";
const FLAG_DEVICE: u32 = 1;
const FLAG_SECOND_LOG: u32 = 2;
const FLAG_INDEXED: u32 = 4;
const FLAG_LOG_APART: u32 = 8;
const FLAG_SNAPSHOTS: u32 = 16;
const FLAG_REDIRECTS: u32 = 32;
const BLOCK_METADATA_BYTES: u32 = 4;
/// An upper bound on stored positions, incarnations, LSNs and epochs, which keeps arithmetic on
/// them from overflowing.
pub(super) const COUNTER_MAX: u64 = 1 << 62;

/// A tree's root as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TreeRoot {
    pub(super) child: PageRef,
    pub(super) height: u32,
}

impl TreeRoot {
    pub(super) const EMPTY: Self = Self { child: PageRef::NONE, height: 1 };
}

/// The decoded superblock, which identifies one consistent durable state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Superblock {
    pub(super) disk: DiskId,
    pub(super) generation: u64,
    pub(super) device: bool,
    pub(super) wal_base: u64,
    pub(super) data_base: u64,
    pub(super) stream: StreamId,
    pub(super) config: RingConfig,
    /// Which file the log is in.
    pub(super) log: LogLocation,
    /// Whether the WAL's segments have indexes.
    pub(super) indexed: bool,
    pub(super) slot_capacity: u64,
    pub(super) slots: u64,
    pub(super) catalogue: TreeRoot,
    pub(super) states: TreeRoot,
    pub(super) start: RecoveryStart,
    /// Present once the disk has had a snapshot.
    pub(super) snapshots: Option<SnapshotRoot>,
    /// Present once the disk has had a redirected block.
    pub(super) block_pool: Option<TreeRoot>,
}

/// The superblock's fields for snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SnapshotRoot {
    pub(super) frozen_pages: TreeRoot,
    /// Zero. Releases before 0.6 estimated the slots that only snapshots name here.
    pub(super) slots: u64,
}

/// The result of decoding one superblock copy.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SuperblockCopy {
    Valid(Box<Superblock>),
    /// The copy is all zeroes.
    Blank,
    /// A Holdfast superblock in a newer format.
    Newer(u32),
    /// A Holdfast superblock that is damaged.
    Damaged(String),
    /// An erase marker: the device is being overwritten with permission for this fingerprint.
    Erased(Fingerprint),
    /// Data that is not from Holdfast.
    Foreign,
}

impl Superblock {
    /// Whether this is a part of a raw device, which takes its space from the drive's pool of extents.
    pub(super) fn is_thin(&self) -> bool {
        self.device && self.disk.drive().is_divided()
    }

    /// Whether the data area has all its space from the start.
    pub(super) fn has_fixed_size(&self) -> bool {
        self.device && !self.is_thin()
    }

    /// Byte offset of a slot in the data area's file.
    pub(super) fn slot_offset(&self, slot: PhysSlot) -> u64 {
        self.data_base + slot.0 * SLOT_BYTES as u64
    }

    /// Byte offset of a metadata page in the data area's file.
    pub(super) fn page_offset(&self, page: u64) -> u64 {
        self.data_base + page * PAGE_BYTES as u64
    }

    pub(super) fn encode(&self) -> Box<Page> {
        let mut page = blank();
        self.encode_into(&mut page[..]);
        page
    }

    /// Encodes the superblock into the page `p`.
    pub(super) fn encode_into(&self, p: &mut [u8]) {
        p.fill(0);
        put(p, 0, &MAGIC);
        let flags = [
            (self.device, FLAG_DEVICE),
            (self.log.second, FLAG_SECOND_LOG),
            (self.indexed, FLAG_INDEXED),
            (self.log.apart, FLAG_LOG_APART),
            (self.snapshots.is_some(), FLAG_SNAPSHOTS),
            (self.block_pool.is_some(), FLAG_REDIRECTS),
        ];
        let flags = flags.into_iter().filter(|(set, _)| *set).fold(0, |all, (_, flag)| all | flag);
        let version = match flags {
            _ if self.disk.drive().is_divided() => FORMAT_VERSION,
            ..=FLAG_DEVICE => FORMAT_VERSION_PLAIN,
            FLAG_SNAPSHOTS..FLAG_REDIRECTS => FORMAT_VERSION_SNAPSHOTS,
            FLAG_REDIRECTS.. => FORMAT_VERSION_REDIRECTS,
            _ => FORMAT_VERSION_FLAGS,
        };
        put(p, 8, &version.to_le_bytes());
        put(p, 16, &self.disk.to_bytes());
        put(p, 32, &self.generation.to_le_bytes());
        put(p, 40, &flags.to_le_bytes());
        put(p, 48, &self.wal_base.to_le_bytes());
        put(p, 56, &self.data_base.to_le_bytes());
        put(p, 64, &self.stream.to_bytes());
        put(p, 80, &self.config.segment_bytes.to_le_bytes());
        put(p, 84, &self.config.segments.to_le_bytes());
        put(p, 88, &self.slot_capacity.to_le_bytes());
        put(p, 96, &self.slots.to_le_bytes());
        self.catalogue.child.encode(&mut p[104..124]);
        put(p, 124, &self.catalogue.height.to_le_bytes());
        self.states.child.encode(&mut p[128..148]);
        put(p, 148, &self.states.height.to_le_bytes());
        put(p, 152, &BLOCK_METADATA_BYTES.to_le_bytes());
        put(p, 160, &self.start.to_bytes());
        if let Some(SnapshotRoot { frozen_pages, slots }) = self.snapshots {
            frozen_pages.child.encode(&mut p[192..212]);
            put(p, 212, &frozen_pages.height.to_le_bytes());
            put(p, 216, &slots.to_le_bytes());
        }
        if let Some(root) = self.block_pool {
            root.child.encode(&mut p[224..244]);
            put(p, 244, &root.height.to_le_bytes());
        }
        let crc = crc_without(p, 12);
        put(p, 12, &crc.to_le_bytes());
    }

    pub(super) fn decode(page: &[u8]) -> SuperblockCopy {
        if page.iter().all(|byte| *byte == 0) {
            return SuperblockCopy::Blank;
        }
        if page[..8] != MAGIC {
            return blank_check::marked(page)
                .map_or(SuperblockCopy::Foreign, SuperblockCopy::Erased);
        }
        let version = u32_at(page, 8);
        if crc_without(page, 12) != u32_at(page, 12) {
            return SuperblockCopy::Damaged("superblock does not match its checksum".to_owned());
        }
        if version > FORMAT_VERSION {
            return SuperblockCopy::Newer(version);
        }
        let root = |at: usize| TreeRoot {
            child: PageRef::decode(&page[at..at + 20]),
            height: u32_at(page, at + 20),
        };
        let (catalogue, states) = (root(104), root(128));
        let config =
            RingConfig { segment_bytes: u32_at(page, 80), segments: u32_at(page, 84) }.validate();
        let flags = u32_at(page, 40);
        let snapshots = (flags & FLAG_SNAPSHOTS != 0)
            .then(|| SnapshotRoot { frozen_pages: root(192), slots: u64_at(page, 216) });
        let block_pool = (flags & FLAG_REDIRECTS != 0).then(|| root(224));
        let heights = 1..=HEIGHT_MAX as u32;
        let in_range = version >= FORMAT_VERSION_MIN
            && heights.contains(&catalogue.height)
            && heights.contains(&states.height)
            && snapshots.is_none_or(|it| {
                heights.contains(&it.frozen_pages.height) && it.slots < COUNTER_MAX
            })
            && u32_at(page, 152) == BLOCK_METADATA_BYTES
            && block_pool.is_none_or(|it| heights.contains(&it.height))
            && (1..1 << NUMBER_BITS).contains(&u64_at(page, 32))
            && u64_at(page, 96) <= u64_at(page, 88)
            && [160, 168, 176].iter().all(|at| u64_at(page, *at) < COUNTER_MAX);
        let Ok(config) = config else {
            return SuperblockCopy::Damaged("superblock holds an impossible WAL shape".to_owned());
        };
        if !in_range {
            return SuperblockCopy::Damaged("superblock holds values out of range".to_owned());
        }
        SuperblockCopy::Valid(Box::new(Self {
            disk: DiskId::from_bytes(bytes_at(page, 16)),
            generation: u64_at(page, 32),
            device: flags & FLAG_DEVICE != 0,
            log: LogLocation {
                second: flags & FLAG_SECOND_LOG != 0,
                apart: flags & FLAG_LOG_APART != 0,
            },
            indexed: flags & FLAG_INDEXED != 0,
            wal_base: u64_at(page, 48),
            data_base: u64_at(page, 56),
            stream: StreamId::from_bytes(bytes_at(page, 64)),
            config,
            slot_capacity: u64_at(page, 88),
            slots: u64_at(page, 96),
            catalogue,
            states,
            start: RecoveryStart::from_bytes(&bytes_at(page, 160)),
            snapshots,
            block_pool,
        }))
    }
}

/// Returns the disk id in a superblock copy without verifying the checksum. No checkpoint changes
/// the magic or the id, so a read that races with one still finds them.
pub(super) fn claimed_id(page: &[u8]) -> Option<DiskId> {
    (page[..8] == MAGIC).then(|| DiskId::from_bytes(bytes_at(page, 16)))
}

/// Chooses the authoritative superblock from the two copies.
pub(super) fn choose(a: SuperblockCopy, b: SuperblockCopy) -> Result<Superblock, StoreError> {
    match (a, b) {
        // A newer release may have rewritten one copy, in which case the other cannot be trusted.
        (SuperblockCopy::Newer(found), _) | (_, SuperblockCopy::Newer(found)) => {
            Err(StoreError::NewerFormat { found, supported: FORMAT_VERSION })
        }
        (SuperblockCopy::Valid(a), SuperblockCopy::Valid(b)) => {
            Ok(if b.generation > a.generation { *b } else { *a })
        }
        (SuperblockCopy::Valid(one), _) | (_, SuperblockCopy::Valid(one)) => Ok(*one),
        // A format writes copy A and then copy B, both durably. A torn A with a blank B therefore
        // indicates an interrupted format.
        (SuperblockCopy::Damaged(_), SuperblockCopy::Blank)
        | (SuperblockCopy::Blank, SuperblockCopy::Blank) => Err(StoreError::NotFormatted),
        // An erase marker indicates an interrupted format of a device that held other data.
        (SuperblockCopy::Erased(_), _) | (_, SuperblockCopy::Erased(_)) => {
            Err(StoreError::NotFormatted)
        }
        (SuperblockCopy::Damaged(why), _) | (_, SuperblockCopy::Damaged(why)) => {
            Err(StoreError::Damaged(why))
        }
        (SuperblockCopy::Foreign, _) | (_, SuperblockCopy::Foreign) => {
            Err(StoreError::NotFormatted)
        }
    }
}
