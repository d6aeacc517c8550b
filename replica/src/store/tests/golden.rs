//! Golden tests of the on-disk formats. A failure here means that existing disks can no longer be
//! read, so add a new format version instead of changing the expected bytes.

use super::{
    super::{
        log_location::LogLocation, page::*, slots::SlotAllocator, superblock::*, tree::PageTree,
        volume::StoredReplica, *,
    },
    rig::volume_state,
};
use holdfast_types::{DiskId, Epoch, EpochSpan, Lsn, StripeId};
use holdfast_wal::{Position, RingConfig, StreamId};
use std::fmt::Write;

/// Returns a hex dump with 16 bytes per line, omitting lines of zeroes.
fn dump(page: &[u8]) -> String {
    let mut out = String::new();
    for (at, row) in page.chunks(16).enumerate().filter(|(_, row)| row.iter().any(|b| *b != 0)) {
        let _ = write!(out, "{:04x}", at * 16);
        for byte in row {
            let _ = write!(out, " {byte:02x}");
        }
        out.push('\n');
    }
    out
}

#[track_caller]
fn pinned(name: &str, page: &[u8], golden: &str) {
    let found = dump(page);
    assert_eq!(found, golden, "{name} changed; it is now:\n{found}");
}

fn child(n: u64) -> PageRef {
    PageRef { page: 0x1000 + n, generation: 0x20 + n, crc: 0xaabb_cc00 + n as u32, annex: 0 }
}

fn a_superblock() -> Superblock {
    Superblock {
        disk: DiskId::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
        generation: 77,
        snapshots: None,
        block_pool: None,
        device: true,
        wal_base: 1 << 20,
        data_base: 65 << 20,
        stream: StreamId::from_bytes([0x5a; 16]),
        config: RingConfig { segment_bytes: 64 << 20, segments: 16 },
        log: LogLocation { second: false, apart: false },
        indexed: false,
        slot_capacity: 0x0123_4567,
        slots: 0x0001_2345,
        catalogue: TreeRoot { child: child(1), height: 1 },
        states: TreeRoot { child: child(2), height: 2 },
        start: RecoveryStart {
            position: Position::new(0x1122_3344_5000),
            mark: Position::new(0x1122_3344_6000),
            incarnation: 9,
            chain: 0xdead_beef,
        },
    }
}

#[test]
fn superblock() {
    let superblock = a_superblock();
    let page = superblock.encode();
    pinned("superblock", &page[..], include_str!("golden/superblock.txt"));
    assert_eq!(Superblock::decode(&page[..]), SuperblockCopy::Valid(Box::new(superblock)));
}

/// Version 1 differs in its number, and in the volume page's fetched LSN.
#[test]
fn a_superblock_of_version_1_is_read() {
    let mut page = a_superblock().encode();
    page[8] = 1;
    let crc = crc_without(&page[..], 12);
    page[12..16].copy_from_slice(&crc.to_le_bytes());
    pinned("superblock of version 1", &page[..], include_str!("golden/superblock-v1.txt"));
    assert_eq!(Superblock::decode(&page[..]), SuperblockCopy::Valid(Box::new(a_superblock())));
    page[8] = 0;
    let crc = crc_without(&page[..], 12);
    page[12..16].copy_from_slice(&crc.to_le_bytes());
    assert!(matches!(Superblock::decode(&page[..]), SuperblockCopy::Damaged(_)));
}

#[test]
fn map_leaf() {
    let mut page = blank();
    let mut crcs = [0; 16];
    crcs.iter_mut().zip(0x1010_1010..).for_each(|(crc, value)| *crc = value);
    let record = MapRecord {
        phys: Some(PhysSlot(0x99)),
        lsn: Lsn::new(0x1234),
        mask: 0x8fff,
        birth: Lsn::new(0x1234),
        crcs,
        redirects: Redirects::NONE,
    };
    let tombstone = MapRecord::tombstone(Lsn::new(0x5678));
    record.encode(&mut page[HEADER_BYTES..]);
    tombstone.encode(&mut page[HEADER_BYTES + 45 * 88..]);
    let identity = PageIdentity {
        tree: TreeKind::Map,
        level: 0,
        owner: StripeId::from_u128(0xabc).to_bytes(),
        index: 3,
    };
    let crc = seal(&mut page[..], &identity, 12);
    pinned("map leaf", &page[..], include_str!("golden/map-leaf.txt"));
    let found: Vec<_> =
        LeafFormat::Plain.decode(3, &page[..]).map(|(at, r)| (at.get(), r)).collect();
    assert_eq!(found, [(3 * 46, record), (3 * 46 + 45, tombstone)]);
    let child = PageRef { page: 0, generation: 12, crc, annex: 0 };
    assert_eq!(check(&page[..], &identity, child), Ok(()));
    for other in [
        PageIdentity { tree: TreeKind::Catalogue, ..identity },
        PageIdentity { level: 1, ..identity },
        PageIdentity { owner: [0; 16], ..identity },
        PageIdentity { index: 4, ..identity },
    ] {
        assert!(check(&page[..], &other, child).is_err());
    }
    assert!(check(&page[..], &identity, PageRef { generation: 11, ..child }).is_err());
    assert!(check(&page[..], &identity, PageRef { crc: crc ^ 1, ..child }).is_err());
}

#[test]
fn map_leaf_with_authentication_metadata() {
    let (format, slot) = (LeafFormat::Authenticated, holdfast_types::SlotNo::new(3 * 6 + 5));
    let (mut page, mut crcs) = (blank(), [0; 16]);
    crcs[15] = 0x1010_1010;
    let (phys, lsn) = (Some(PhysSlot(0x99)), Lsn::new(0x1234));
    let record =
        MapRecord { phys, lsn, mask: 0x8000, birth: lsn, crcs, redirects: Redirects::NONE };
    record.encode(&mut page[format.record_at(slot)]);
    page[format.auth_at(slot)][15 * holdfast_wire::BLOCK_AUTH_BYTES..].fill(0x5a);
    pinned("map leaf with stamps", &page[..], include_str!("golden/map-leaf-stamps.txt"));
    assert_eq!(format.decode(3, &page[..]).collect::<Vec<_>>(), [(slot, record)]);
}

#[test]
fn the_page_of_an_encrypted_volume_has_flag_8() {
    let (mut volume, mut page) = a_volume(0);
    volume.state.encrypted = true;
    volume.encode(&mut page[..]);
    volume.encode_root(&mut page[..]);
    assert_eq!(page[112..116], [8 | 2 | 1, 0, 0, 0]);
    assert!(StoredReplica::decode(&page[..]).unwrap().state.encrypted);
}

#[test]
fn interior_page() {
    let mut tree = PageTree::new(TreeKind::Map, StripeId::from_u128(0xabc).to_bytes());
    tree.touch(399);
    tree.set(0, 200, child(5));
    tree.set(0, 399, child(6));
    let mut page = blank();
    assert!(tree.encode_node(1, 1, &mut page[..]));
    seal(&mut page[..], &tree.identity(1, 1), 12);
    pinned("interior page", &page[..], include_str!("golden/interior.txt"));
    let mut read = PageTree::with_root(TreeKind::Map, [0; 16], PageRef::NONE, 2);
    let children = read.insert_node(1, 1, &page[..]);
    assert_eq!(children, [(200, child(5)), (399, child(6))]);
}

fn a_volume(fetched: u64) -> (StoredReplica, Box<Page>) {
    let mut volume = StoredReplica::new(VolumeState {
        applied: Lsn::new(0x300),
        fetched: Lsn::new(fetched),
        applied_epoch: Epoch::new(7),
        promised: Epoch::new(8),
        suspect: true,
        epochs: [(5, 1), (7, 0x200), (8, 0x301)]
            .map(|(epoch, first)| EpochSpan { epoch: Epoch::new(epoch), first: Lsn::new(first) })
            .to_vec(),
        ..volume_state(0xabc)
    });
    volume.removing = true;
    volume.counts = counts::BlockCounts::UNKNOWN;
    volume.map.touch(1000);
    volume.map.set(2, 0, child(7));
    let mut page = blank();
    volume.encode(&mut page[..]);
    volume.encode_root(&mut page[..]);
    let owner = volume.state.stripe.to_bytes();
    let identity = PageIdentity { tree: TreeKind::Catalogue, level: 0, owner, index: 2 };
    seal(&mut page[..], &identity, 12);
    volume.state.epochs.pop();
    (volume, page)
}

/// Releases before 0.7 ignore these fields, and write zeroes or epoch spans in their place.
#[test]
fn volume_page_with_catch_up_state() {
    let (mut volume, mut page) = a_volume(0);
    let [at, to, since] = [0x33, 0x22, 0x11].map(Lsn::new);
    volume.state.reverts = vec![holdfast_wire::snapshot::Revert { at, to, since }];
    (volume.state.base, volume.state.torn) = (Some(Lsn::new(4)), volume::Torn::Unknown);
    let header = page[..48].to_vec();
    let mut read_back = |volume: &StoredReplica| {
        volume.encode(&mut page[..]);
        volume.encode_root(&mut page[..]);
        page[..48].copy_from_slice(&header);
        assert_eq!(StoredReplica::decode(&page[..]).unwrap().state, volume.state);
        [2240, 2248, 2256, 2624, 2632].map(|at| codec::u64_at(&page[..], at))
    };
    assert_eq!(read_back(&volume), [0x33, 0x22, 0x11, 5, u64::MAX]);
    let span = |n| EpochSpan { epoch: Epoch::new(n), first: Lsn::new(n) };
    let (base, reverts, torn) = Default::default();
    let epochs = (1..=160).map(span).collect();
    volume.state = VolumeState { base, reverts, torn, epochs, ..volume.state };
    read_back(&volume);
}

#[test]
fn volume_page() {
    let (volume, page) = a_volume(0x3456);
    pinned("volume page", &page[..], include_str!("golden/volume.txt"));
    let read = StoredReplica::decode(&page[..]).unwrap();
    assert_eq!((read.state, read.removing), (volume.state, true));
    assert_eq!((read.map.root(), read.map.height()), (child(7), 2));
}

#[test]
fn block_counts_take_the_place_of_an_epoch_span() {
    let (mut volume, mut page) = a_volume(0);
    assert_eq!(StoredReplica::decode(&page[..]).unwrap().counts.known(), None);
    volume.counts = counts::BlockCounts::default();
    (volume.counts.owned, volume.counts.dropped) = (5, -1);
    volume.encode(&mut page[..]);
    volume.encode_root(&mut page[..]);
    assert_eq!(hex::encode(&page[2656..2672]), "0500000000000100ffffffffffff0000");
    assert_eq!(StoredReplica::decode(&page[..]).unwrap().counts, volume.counts);
}

/// Version 1 has no fetched LSN, so the field correctly reads as zero.
#[test]
fn a_volume_page_of_format_version_1_is_read() {
    let (volume, page) = a_volume(0);
    pinned("volume page of version 1", &page[..], include_str!("golden/volume-v1.txt"));
    assert_eq!(StoredReplica::decode(&page[..]).unwrap().state, volume.state);
}

#[test]
fn slot_state_page() {
    use slots::SlotState::{Data, Held, Meta};
    let mut slots = SlotAllocator::new(SlotAllocator::empty_tree());
    slots.grow(40_000);
    for (slot, state) in [(0, Data), (1, Meta), (2, Held), (16_191, Data), (16_192, Meta)] {
        slots.set(PhysSlot(slot), state);
    }
    let mut page = blank();
    assert!(slots.encode(0, &mut page[..]));
    seal(&mut page[..], &slots.tree.identity(0, 0), 12);
    pinned("slot-state page", &page[..], include_str!("golden/slot-states.txt"));
    let mut read = SlotAllocator::new(SlotAllocator::empty_tree());
    read.grow(40_000);
    read.decode(0, &page).unwrap();
    assert_eq!((read.total(Data), read.total(Meta), read.total(Held)), (2, 1, 0));
    assert_eq!(read.get(PhysSlot(16_191)), Some(Data));
    assert!(!slots.encode(2, &mut page[..]), "a page of free slots is not stored");
    let mut short = SlotAllocator::new(SlotAllocator::empty_tree());
    short.grow(16_191);
    slots.encode(0, &mut page[..]);
    assert!(short.decode(0, &page).is_err(), "a slot beyond the end is rejected");
}

#[test]
fn snapshot_formats_match_the_golden_bytes() {
    let snapshots =
        Some(SnapshotRoot { frozen_pages: TreeRoot { child: child(3), height: 2 }, slots: 0x4321 });
    let superblock = Superblock { snapshots, ..a_superblock() };
    let page = superblock.encode();
    pinned("superblock of version 4", &page[..], include_str!("golden/superblock-v4.txt"));
    assert_eq!(Superblock::decode(&page[..]), SuperblockCopy::Valid(Box::new(superblock)));

    let id = holdfast_types::SnapshotId::from_u128(0xabcd);
    let frozen = forest::Frozen {
        cursor: Some(0x55),
        ..forest::Frozen::new(id, 0x66, 0x77, forest::Retention::Hidden)
    };
    let lineage = forest::Lineage {
        family: StripeId::from_u128(0xfa),
        parent: Some(8),
        since: Lsn::new(0x44),
    };
    let mut stored = StoredReplica {
        lineage,
        counts: counts::BlockCounts::UNKNOWN,
        frozen: Some(Box::new(frozen)),
        ..StoredReplica::new(volume_state(1))
    };
    stored.state.replica = holdfast_types::ReplicaId::from_u128(0xbb);
    let mut page = blank();
    stored.encode(&mut page[..]);
    stored.encode_root(&mut page[..]);
    pinned("page of a frozen map", &page[..], include_str!("golden/frozen-map.txt"));
    let decoded = StoredReplica::decode(&page[..]).unwrap();
    assert_eq!(
        (decoded.lineage, format!("{:?}", decoded.frozen)),
        (lineage, format!("{:?}", stored.frozen))
    );

    let mut pages = frozen_pages::FrozenPages::new();
    [2024 * 16, 2025 * 16 + 15].into_iter().for_each(|page| pages.insert(page));
    let mut page = blank();
    assert!(pages.encode(1, &mut page[..]));
    assert_eq!(page[48..54], [1, 0, 0, 0x80, 0, 0]);

    let record = MapRecord { birth: Lsn::new(0x34), ..MapRecord::tombstone(Lsn::new(0x1234)) };
    record.encode(&mut page[..88]);
    assert_eq!(
        (&page[82..88], MapRecord::decode(&page[..88])),
        (&[0, 0x12, 0, 0, 0, 0][..], Some(record))
    );
}

#[test]
fn redirect_formats_match_the_golden_bytes() {
    let block_pool = Some(TreeRoot { child: child(4), height: 2 });
    let superblock = Superblock { block_pool, ..a_superblock() };
    let mut page = superblock.encode();
    assert_eq!((page[8], page[40]), (5, 32 | 1));
    assert_eq!(hex::encode(&page[224..248]), "0410000000000000240000000000000004ccbbaa02000000");
    assert_eq!(Superblock::decode(&page[..]), SuperblockCopy::Valid(Box::new(superblock)));

    let leaf = PageRef { annex: 0x55_4433_2211, ..child(4) };
    leaf.encode(&mut page[..]);
    assert_eq!(hex::encode(&page[..20]), "0410000000112233240000000044550004ccbbaa");
    assert_eq!(PageRef::decode(&page[..]), leaf);

    let mut redirects = Redirects::NONE;
    redirects.insert(15, Redirect { block: PhysBlock(0xff_0000_0001), birth: Lsn::new(2) });
    redirects.insert(1, Redirect { block: PhysBlock(3), birth: Lsn::new(0xee << 48 | 4) });
    let expected = "0280 0300000000 040000000000ee 01000000ff 02000000000000".replace(' ', "");
    assert_eq!(hex::encode(redirects.0), format!("{expected:0<176}"));
    let last = holdfast_types::SlotNo::new(45);
    assert_eq!(LeafFormat::Plain.redirects_at(last), 2 * 4096 - 88..2 * 4096);

    let (mut volume, mut page) = a_volume(0);
    volume.redirected = 0x0102;
    volume.encode(&mut page[..]);
    assert_eq!((page[112], &page[2640..2643]), (64 | 2 | 1, &[2, 1, 0][..]));

    let (mut pool, mut page) = (block_pool::BlockPool::new(), blank());
    page[50..52].copy_from_slice(&[1, 0x80]);
    assert!(pool.decode(1, &page[..], |_| true));
    assert_eq!(Vec::from_iter(pool.slots()), [(PhysSlot(2025), 0x8001)]);
}
