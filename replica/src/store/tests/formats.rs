//! Tests of formatting a disk and of recognising foreign ones.

use super::{
    super::*,
    disk::TestDisk,
    rig::{CACHE_BYTES, ModelledStore, fsck_clean, options},
};
use crate::store::page::crc_without;
use holdfast_types::SLOT_BYTES;

fn open(disk: &mut TestDisk) -> Result<(SlotStore, LogInfo), StoreError> {
    SlotStore::open(disk, BufPool::new(0), CACHE_BYTES)
}

#[test]
fn a_format_is_atomic_under_power_loss() {
    for device in [false, true] {
        let blank =
            || if device { TestDisk::device(64 << 20) } else { TestDisk::directory(64 << 20) };
        let (mut unformatted, mut formatted) = (0, 0);
        for cut in 0.. {
            let mut disk = blank();
            disk.rng.0 = cut;
            disk.cut_after(cut);
            let done = SlotStore::format(&mut disk, &options(), &WipeConsent::default()).is_ok();
            disk.power_cut();
            match open(&mut disk) {
                Ok(_) => formatted += 1,
                Err(StoreError::NotFormatted) => {
                    assert!(!done);
                    unformatted += 1;
                    SlotStore::format(&mut disk, &options(), &WipeConsent::default()).unwrap();
                }
                Err(other) => panic!("cut {cut}: {other}"),
            }
            let report = fsck_clean(&mut disk, true);
            assert_eq!((report.generation, report.device), (1, device));
            let again = SlotStore::format(&mut disk, &options(), &WipeConsent::default());
            assert!(matches!(again, Err(StoreError::AlreadyFormatted)), "{again:?}");
            if done {
                break;
            }
        }
        assert!(unformatted > 3 && formatted > 1, "{unformatted}, {formatted}");
    }
}

#[test]
fn format_rejects_foreign_data() {
    let mut disk = TestDisk::directory(1 << 30);
    disk.add_file("data", &[9; 4096]);
    assert!(matches!(
        SlotStore::format(&mut disk, &options(), &WipeConsent::default()),
        Err(StoreError::Foreign(_))
    ));
    assert!(matches!(open(&mut disk), Err(StoreError::NotFormatted)));

    let mut disk = TestDisk::directory(1 << 30);
    disk.add_file("superblock", &[9; 8192]);
    assert!(matches!(
        SlotStore::format(&mut disk, &options(), &WipeConsent::default()),
        Err(StoreError::Foreign(_))
    ));
    assert!(matches!(open(&mut disk), Err(StoreError::NotFormatted)));

    // An ext4 superblock lies at byte 1024.
    let mut disk = TestDisk::device(64 << 20);
    disk.flip("device", 1080, 1);
    let refused = SlotStore::format(&mut disk, &options(), &WipeConsent::default());
    assert!(matches!(refused, Err(StoreError::Occupied { held, .. }) if held.contains("unknown")));
    assert!(matches!(open(&mut disk), Err(StoreError::NotFormatted)));
}

#[test]
fn a_newer_format_is_reported_and_one_damaged_superblock_is_tolerated() {
    let mut rig = ModelledStore::new(TestDisk::directory(1 << 30));
    rig.checkpoint();
    let file = rig.store.files.superblock;
    let page = rig.store.superblock.encode();

    let mut newer = *page;
    newer[8] = 7;
    let crc = crc_without(&newer, 12);
    newer[12..16].copy_from_slice(&crc.to_le_bytes());
    let mut disk = rig.disk.fork(0);
    disk.overwrite(file, 4096, &newer);
    let found = open(&mut disk).map(|_| ());
    assert!(matches!(found, Err(StoreError::NewerFormat { found: 7, supported: 6 })));
    assert!(matches!(
        SlotStore::format(&mut disk, &options(), &WipeConsent::default()),
        Err(StoreError::NewerFormat { .. })
    ));

    for byte in 0..4096 {
        let mut disk = rig.disk.fork(0);
        disk.flip("superblock", byte, 2);
        assert_eq!(open(&mut disk).unwrap().0.superblock, rig.store.superblock);
    }
    let mut disk = rig.disk.fork(0);
    disk.flip("superblock", 50, 2);
    disk.flip("superblock", 4096 + 60, 2);
    assert!(matches!(open(&mut disk).map(|_| ()), Err(StoreError::Damaged(_))));
    assert!(matches!(
        SlotStore::format(&mut disk, &options(), &WipeConsent::default()),
        Err(StoreError::AlreadyFormatted)
    ));

    // The newer of two valid copies is used, whether it is A or B.
    let mut older = rig.store.superblock.clone();
    older.generation -= 1;
    let mut disk = rig.disk.fork(0);
    disk.overwrite(file, 0, &older.encode()[..]);
    assert_eq!(open(&mut disk).unwrap().0.superblock.generation, older.generation + 1);
    let mut disk = rig.disk.fork(0);
    disk.overwrite(file, 4096, &older.encode()[..]);
    assert_eq!(open(&mut disk).unwrap().0.superblock.generation, older.generation + 1);
}

#[test]
fn a_shortened_or_missing_file_and_a_changed_kind_are_damage() {
    let rig = ModelledStore::new(TestDisk::directory(1 << 30));
    let mut superblock = vec![0; 8192];
    superblock[..4096].copy_from_slice(&rig.store.superblock.encode()[..]);

    let mut disk = TestDisk::directory(0);
    disk.add_file("superblock", &superblock);
    assert!(matches!(open(&mut disk).map(|_| ()), Err(StoreError::Damaged(_))));
    disk.add_file("wal", &vec![0; 2 << 20]);
    disk.add_file("data", &[0; 65536]);
    assert!(matches!(open(&mut disk).map(|_| ()), Err(StoreError::Damaged(_))));

    let mut disk = TestDisk::device(1 << 30);
    disk.overwrite(holdfast_io::FileId(0), 0, &superblock);
    assert!(matches!(open(&mut disk).map(|_| ()), Err(StoreError::Damaged(_))));
}

#[test]
fn a_disk_that_is_too_small_reports_the_required_size() {
    for mut disk in [TestDisk::directory(4 << 20), TestDisk::device(4 << 20)] {
        let result = SlotStore::format(&mut disk, &options(), &WipeConsent::default());
        assert!(matches!(result, Err(StoreError::TooSmall { needed, .. }) if needed > 4 << 20));
    }
    let odd = StoreOptions { segment_bytes: 1000, ..options() };
    let result =
        SlotStore::format(&mut TestDisk::directory(1 << 30), &odd, &WipeConsent::default());
    assert!(matches!(result, Err(StoreError::Options(_))));
}

/// An interrupted format left a sparse ring: its last bytes became durable, but the allocation
/// before them did not.
#[test]
fn holes_in_a_leftover_ring_do_not_count_as_data_space() {
    let ring = u64::from(options().segment_bytes) * u64::from(options().segments);
    let mut disk = TestDisk::directory(ring + (16 << 20));
    disk.add_file("superblock", &[0; 8192]);
    disk.add_file("wal", &vec![0; ring as usize]);
    disk.holes = ring;
    SlotStore::format(&mut disk, &options(), &WipeConsent::default()).unwrap();
    assert!(fsck_clean(&mut disk, true).slots <= (16 << 20) / SLOT_BYTES as u64);
}

#[test]
fn a_device_has_all_its_slots_from_the_start() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::device(64 << 20));
    rig.write_every(stripe, 1, 100, 0xffff);
    rig.checkpoint();
    let report = rig.fsck();
    // 64 MiB less 1 MiB for the superblock, 3 MiB for the WAL with its indexes and 2 MiB at the end.
    assert_eq!((report.slots, report.slot_capacity), (58 * 16, 58 * 16));
    assert!(!rig.store.can_grow());
    let model = rig.model.clone();
    assert_eq!(ModelledStore::open(rig.disk).contents(), model);
}
