//! Builds the base disk image once. It has two volumes with every kind of record before and after
//! the checkpoint. A second image has the same content, and also snapshots and reverts.

use super::{FORGE, SNAPSHOTS, damage};
use crate::{
    BLOCK,
    forge::store,
    rig::{FuzzedStore, write},
    target::uncounted,
};
use holdfast_testkit::disk::Image;
use holdfast_testkit::records::range;
use holdfast_types::{SnapshotId, StripeId};
use holdfast_wal::{Ring, RingConfig, StreamId};
use holdfast_wire::{RecordOp, snapshot::SnapshotOp};
use std::{collections::BTreeMap, sync::OnceLock};

/// The current epoch of both volumes.
pub(super) const EPOCH: u64 = 1;
/// Both logs are committed up to here, before any snapshot.
const COMMITTED: u64 = 12;
/// The volumes and their sizes in blocks; the second spans several map leaves.
pub(super) const VOLUMES: [(StripeId, u64); 2] =
    [(StripeId::from_u128(0xa1), 128), (StripeId::from_u128(0xa2), 1600)];

/// The intact disk image that each fuzz input corrupts, with the locations of its structures.
pub(super) struct BaseImage {
    pub(super) image: Image,
    pub(super) files: store::Files,
    pub(super) ring: Ring,
    /// Both logs are committed up to here.
    pub(super) committed: u64,
    /// Blocks of the data file with metadata that a superblock reaches.
    pub(super) pages: Vec<u64>,
    /// Blocks of the data file that are not zero.
    pub(super) data: Vec<u64>,
    /// Blocks of the log at which frames of the chain start.
    pub(super) frames: Vec<u64>,
    /// Blocks of the log that are not zero.
    pub(super) log: Vec<u64>,
    fills: Fills,
}

impl BaseImage {
    /// Returns the byte that a block is expected to be filled with.
    pub(super) fn fill(&self, stripe: StripeId, block: u64) -> u8 {
        self.fills.get(&(stripe, block)).copied().unwrap_or(0)
    }
}

pub(super) fn base(snapshots: bool) -> &'static BaseImage {
    static BASES: [OnceLock<BaseImage>; 2] = [const { OnceLock::new() }; 2];
    BASES[usize::from(snapshots)].get_or_init(|| uncounted(|| make(snapshots)))
}

/// The byte that each written block is filled with.
type Fills = BTreeMap<(StripeId, u64), u8>;

/// Returns a write, and records its effect in `fills`.
fn noted(fills: &mut Fills, stripe: StripeId, start: u64, fill: u8, blocks: u64) -> RecordOp {
    fills.extend((start..start + blocks).map(|block| ((stripe, block), fill)));
    write(start, fill, blocks)
}

fn make(snapshots: bool) -> BaseImage {
    let mut rig = FuzzedStore::format();
    let mut fills = BTreeMap::new();
    for (number, (stripe, size)) in (1u8..).zip(VOLUMES) {
        rig.create(stripe, size);
        assert!(
            matches!(rig.fence(stripe, EPOCH), Some(Ok(_))),
            "an empty replica refused the fence"
        );
        let mut write_at =
            |at, fill: u8, len| noted(&mut fills, stripe, at, fill + 16 * number, len);
        // Before the checkpoint: small writes, whole slots, a distant slot and an overwrite.
        let early = vec![
            RecordOp::EpochStart,
            write_at(3, 1, 2),
            write_at(16, 2, 32),
            write_at(size - 16, 3, 16),
            write_at(4, 4, 1),
            write_at(size - 40, 5, 3),
        ];
        rig.append(stripe, 0, early);
        rig.append(stripe, 6, vec![RecordOp::Discard { range: range(32, 16) }]);
        for block in 32..48 {
            fills.remove(&(stripe, block));
        }
    }
    for (stripe, _) in VOLUMES {
        rig.append(stripe, 7, Vec::new());
    }
    assert!(rig.drain(), "the disk store did not drain");
    for (number, (stripe, size)) in (1u8..).zip(VOLUMES) {
        let mut write_at =
            |at, fill: u8, len| noted(&mut fills, stripe, at, fill + 16 * number, len);
        let late = vec![
            write_at(3, 6, 1),
            write_at(48, 7, 16),
            write_at(17, 8, 3),
            RecordOp::Resize { blocks: size },
        ];
        rig.append(stripe, 7, late);
        rig.append(stripe, 11, vec![RecordOp::Discard { range: range(64, 20) }]);
        for block in 64..84 {
            fills.remove(&(stripe, block));
        }
        rig.append(stripe, COMMITTED, Vec::new());
    }
    rig.settle();
    let committed = if snapshots { add_snapshots(&mut rig) } else { COMMITTED };
    describe(rig.disk.image, fills, committed)
}

/// Leaves each volume with its content, with three snapshots and a revert in the store, and with
/// an uncommitted deletion and revert in the log. Returns the commit LSN.
fn add_snapshots(rig: &mut FuzzedStore) -> u64 {
    let id = |stripe: StripeId, nth: u128| {
        SnapshotId::from_u128(u128::from_be_bytes(stripe.to_bytes()) ^ nth << 32)
    };
    let create = |id| RecordOp::Snapshot(SnapshotOp::Create { id, label: [1, 2, 3].into() });
    let revert = |id| RecordOp::Snapshot(SnapshotOp::Revert { id });
    for (stripe, _) in VOLUMES {
        let (first, second) = (id(stripe, 1), id(stripe, 2));
        let ops = vec![create(first), write(3, 0xee, 2), create(second), revert(first)];
        rig.append(stripe, COMMITTED, ops);
        rig.append(stripe, COMMITTED + 4, Vec::new());
    }
    assert!(rig.drain(), "the disk store did not drain");
    for (stripe, _) in VOLUMES {
        let delete = RecordOp::Snapshot(SnapshotOp::Delete { id: id(stripe, 2) });
        rig.append(stripe, COMMITTED + 4, vec![create(id(stripe, 3))]);
        rig.append(stripe, COMMITTED + 5, vec![delete, revert(id(stripe, 1))]);
    }
    COMMITTED + 5
}

fn describe(mut image: Image, fills: Fills, committed: u64) -> BaseImage {
    let file = |name| image.file(name).unwrap_or_else(|| panic!("the image has no file {name}"));
    let files = store::Files { superblock: file("superblock"), data: file("data") };
    let wal = file("wal");
    let superblock = image.block(files.superblock, 0);
    let mut stream = [0; 16];
    stream.copy_from_slice(&superblock[64..80]);
    let ring = Ring {
        file: wal,
        base: 0,
        config: RingConfig { segment_bytes: 1 << 20, segments: 4 },
        stream: StreamId::from_bytes(stream),
        indexed: true,
    };
    // Resealing an intact image must not change it, which also tests the forging code.
    let before = image.clone();
    let frames = super::rechain(&mut image, files, &ring);
    assert!(image == before && frames.len() > 1, "cannot reseal the intact log: {frames:?}");
    store::reseal(&mut image, files, 0);
    store::reseal(&mut image, files, 1);
    assert!(image == before, "resealing changed the intact metadata pages");
    let pages = store::pages(&image, files, 0);
    assert!(pages.len() > 6, "{pages:?}");
    BaseImage {
        pages,
        data: image.blocks(files.data).collect(),
        log: image.blocks(wal).collect(),
        image,
        files,
        ring,
        committed,
        frames,
        fills,
    }
}

/// Each field of each kind of page and frame, damaged and forged.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = seeds_for(0, base(false));
    seeds.extend(seeds_for(SNAPSHOTS, base(true)));
    seeds
}

fn seeds_for(mode: u8, base: &BaseImage) -> Vec<Vec<u8>> {
    let mut seeds = vec![vec![mode], vec![mode | FORGE]];
    let mut add = |forge: u8, front: &[u8], from: u16, bytes: &[u8]| {
        let mut seed = vec![mode | forge];
        seed.extend_from_slice(front);
        seed.extend(from.to_le_bytes());
        seed.push(bytes.len() as u8);
        seed.extend_from_slice(bytes);
        seeds.push(seed);
    };
    let superblock = [0u16, 8, 12, 16, 32, 40, 48, 56, 64, 80, 84, 88, 96, 104, 112, 120, 124, 128];
    for field in
        superblock.into_iter().chain([136, 148, 152, 160, 168, 176, 184, 192, 200, 212, 216])
    {
        for copies in [0, 1] {
            add(FORGE, &[damage::SUPERBLOCK, copies], field, &[0xff; 4]);
        }
        add(0, &[damage::SUPERBLOCK, 0], field, &[7, 7]);
    }
    let pages = base.pages.len() as u8;
    let fields = [0u16, 4, 6, 8, 16, 32, 48, 56, 64, 80, 88, 96, 104, 112, 116, 120, 128, 136, 140];
    for page in 0..pages {
        // These are the fields of a frozen map, and the lineage.
        let of_snapshots = [144, 160, 168, 176, 184, 2672, 2688, 2696];
        for field in
            fields.into_iter().chain(of_snapshots.into_iter().filter(|_| mode == SNAPSHOTS))
        {
            add(FORGE, &[damage::PAGE, page], field, &[0xff, 0xff, 1]);
        }
        add(0, &[damage::PAGE, page], 200, &[1]);
        add(FORGE, &[damage::PAGE_MOVED, page, (page + 1) % pages], 0, &[]);
    }
    let frames = base.frames.len() as u8;
    for frame in 0..frames {
        for field in
            [48u16, 56, 72, 76, 80, 128, 130, 132, 134].into_iter().chain((136..300).step_by(8))
        {
            add(FORGE, &[damage::FRAME, frame], field, &[0xff, 3]);
        }
        add(0, &[damage::FRAME, frame], 48, &[1]);
    }
    for block in 0..base.data.len().min(60) as u8 {
        add(0, &[damage::DATA, block], 77, &[1]);
    }
    for block in 0..base.log.len().min(30) as u8 {
        add(0, &[damage::LOG, block], (BLOCK - 1) as u16, &[0xaa]);
    }
    seeds
}
