//! Tests of formatting a device that is not empty. It is rejected with a description of its
//! contents, is overwritten only with its fingerprint, and never looks blank in between.

use super::{
    super::{blank_check::read_ends, *},
    disk::TestDisk,
    rig::{CACHE_BYTES, ModelledStore, fsck_clean, options},
};
use holdfast_io::{
    FileId,
    signature::{self, DeviceInstance, Fingerprint},
};

const SIZE: u64 = 64 << 20;
const DEVICE: FileId = FileId(0);

fn format(disk: &mut TestDisk, overwrite: &[Fingerprint]) -> Result<DiskId, StoreError> {
    let consent = WipeConsent { device: DeviceInstance::default(), given: overwrite.to_vec() };
    SlotStore::format(disk, &options(), &consent)
}

fn open(disk: &mut TestDisk) -> Result<SlotStore, StoreError> {
    SlotStore::open(disk, BufPool::new(0), CACHE_BYTES).map(|(store, _)| store)
}

/// Writes `bytes` at offset `at`, and zeroes the rest of that sector.
fn put(disk: &mut TestDisk, at: u64, bytes: &[u8]) {
    let mut sector = [0; 512];
    let within = (at % 512) as usize;
    sector[within..within + bytes.len()].copy_from_slice(bytes);
    disk.overwrite(DEVICE, at - at % 512, &sector);
}

/// Returns the description and the fingerprint with which a format rejects the disk.
fn refusal(disk: &mut TestDisk) -> (String, Fingerprint) {
    match format(disk, &[]) {
        Err(StoreError::Occupied { held, fingerprint }) => (held, fingerprint),
        other => panic!("{other:?}"),
    }
}

fn signatures(disk: &mut TestDisk) -> Vec<&'static str> {
    let ends = read_ends(disk, &BufPool::new(0), DEVICE).unwrap();
    signature::find(&ends).into_iter().map(|found| found.name).collect()
}

#[test]
fn a_device_with_a_signature_at_any_known_offset_is_rejected() {
    for (name, at, bytes) in [
        ("btrfs", 65600, &b"_BHRfS_M"[..]),
        ("jfs", 32768, b"JFS1"),
        ("udf", 32769, b"NSR02"),
        ("gpt", SIZE - 512, b"EFI PART"),
        ("VMFS", 2 << 20, &[0x5e, 0xf1, 0xab, 0x2f]),
        ("LVM2_member", 536, b"LVM2 001"),
        ("unknown", 4096, b"\x01"),
    ] {
        let mut disk = TestDisk::device(SIZE);
        put(&mut disk, at, bytes);
        let before = disk.ops;
        let (held, _) = refusal(&mut disk);
        assert!(held.contains(name), "{name}: {held}");
        assert!(matches!(open(&mut disk), Err(StoreError::NotFormatted)));
        let wrong = Fingerprint::from_bytes([1; 16]);
        assert!(matches!(format(&mut disk, &[wrong]), Err(StoreError::Occupied { .. })));
        assert!(disk.ops > before);
        let again = refusal(&mut disk);
        assert_eq!(again.0, held, "nothing was written");
    }
}

/// Returns a device with a btrfs superblock, its mirror, and an old GPT header at the end.
fn used() -> TestDisk {
    let mut disk = TestDisk::device(SIZE + (1 << 20));
    put(&mut disk, 65600, b"_BHRfS_M");
    put(&mut disk, (64 << 20) + 64, b"_BHRfS_M");
    put(&mut disk, SIZE + (1 << 20) - 512, b"EFI PART");
    put(&mut disk, 8192, b"something");
    disk
}

#[test]
fn power_loss_during_an_overwrite_leaves_a_device_rejected_or_formatted() {
    let (mut refused, mut marked, mut formatted) = (0, 0, 0);
    for cut in 0.. {
        let mut disk = used();
        let (_, consent) = refusal(&mut disk);
        disk.rng.0 = cut;
        disk.cut_after(cut);
        let done = format(&mut disk, &[consent]).is_ok();
        disk.power_cut();
        match open(&mut disk) {
            Ok(_) => formatted += 1,
            Err(StoreError::NotFormatted) => {
                assert!(!done);
                let (held, now) = refusal(&mut disk);
                match held.contains("interrupted") {
                    true => marked += 1,
                    false => refused += 1,
                }
                // The original fingerprint still permits the overwrite.
                assert_eq!(now, consent, "{held}");
                format(&mut disk, &[consent]).unwrap();
            }
            Err(other) => panic!("cut {cut}: {other}"),
        }
        assert_eq!(fsck_clean(&mut disk, true).generation, 1);
        assert_eq!(signatures(&mut disk), [""; 0]);
        let mut copy = [0; 4096];
        disk.look(DEVICE, 64 << 20, &mut copy);
        assert_eq!(copy, [0; 4096], "a copy of the old signature remains");
        assert!(matches!(format(&mut disk, &[consent]), Err(StoreError::AlreadyFormatted)));
        if done {
            break;
        }
    }
    assert!(refused > 3 && marked > 3 && formatted > 0, "{refused}, {marked}, {formatted}");
}

#[test]
fn an_overwrite_of_a_holdfast_disk_can_be_repeated_after_power_loss() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::device(SIZE));
    rig.write(stripe, 3, 0xffff).unwrap();
    rig.checkpoint();
    let old = rig.store.disk_id();
    let consent = Fingerprint::of_id(old.to_bytes(), DeviceInstance::default());
    let other = Fingerprint::from_bytes([7; 16]);
    assert!(matches!(format(&mut rig.disk, &[other]), Err(StoreError::AlreadyFormatted)));
    let (mut kept, mut marked) = (0, 0);
    for cut in 0.. {
        let mut disk = rig.disk.fork(cut);
        disk.cut_after(cut);
        let done = format(&mut disk, &[consent]).is_ok();
        disk.power_cut();
        match open(&mut disk) {
            Ok(store) if store.disk_id() == old => {
                assert!(!done);
                kept += 1;
                assert_eq!(fsck_clean(&mut disk, true).volumes.len(), 1);
                format(&mut disk, &[consent]).unwrap();
            }
            Ok(_) => {}
            Err(StoreError::NotFormatted) => {
                marked += 1;
                assert_eq!(refusal(&mut disk).1, consent);
                format(&mut disk, &[consent]).unwrap();
            }
            Err(other) => panic!("cut {cut}: {other}"),
        }
        assert_ne!(open(&mut disk).unwrap().disk_id(), old);
        assert_eq!(fsck_clean(&mut disk, true).volumes.len(), 0);
        if done {
            break;
        }
    }
    assert!(kept > 1 && marked > 3, "{kept}, {marked}");
}

/// The host would mistake a guest's RAID or pool metadata at the end of the device for its own.
#[test]
fn no_slot_overlaps_the_signature_area_at_the_end_of_a_device() {
    let (mut rig, stripe) = ModelledStore::with_volume(TestDisk::device(SIZE));
    let mut slots = 0;
    while rig.write(stripe, slots, 0xffff).is_some() {
        slots += 1;
    }
    assert!(slots > 500, "{slots}");
    let mut tail = vec![0; signature::TAIL_BYTES as usize];
    rig.disk.look(DEVICE, SIZE - signature::TAIL_BYTES, &mut tail);
    assert!(tail.iter().all(|byte| *byte == 0));
}
