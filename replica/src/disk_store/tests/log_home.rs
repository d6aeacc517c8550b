//! The space that the parts of a raw device keep for logs that are on a log disk.

use super::{
    super::WantedLog,
    drive_rig::TestDrive,
    rig::{MIB, Writer},
};
use holdfast_io::{Disk as _, EXTENT_BYTES, FileId, Op};
use holdfast_types::StripeId;

const VOLUME: StripeId = StripeId::from_u128(5);
/// Such a log covers a part's second and third extent in full.
const SEGMENTS: u32 = 46;
/// The logs take just less than an eighth of such a drive.
const EXTENTS: u64 = 66;

fn run(drive: &mut TestDrive, op: Op) {
    drive.parts[0].part.as_mut().unwrap().run(op).unwrap();
}

/// Restarts the drive, and returns the segments of the first part's log once it is in place.
fn start(drive: &mut TestDrive, apart: bool) -> u32 {
    drive.crash();
    let segments = if apart { 4 } else { SEGMENTS };
    let wanted = WantedLog {
        segment_bytes: MIB as u32,
        segments,
        apart,
        once_used: false,
        drive_bytes: drive.bytes,
    };
    let rig = &mut drive.parts[0];
    rig.disk_store.shape_log(rig.part.as_mut().unwrap(), &wanted).unwrap();
    (0..200).for_each(|_| drive.tick(20));
    assert_eq!(drive.parts[0].disk_store.wal_on_dedicated_disk(), apart);
    drive.parts[0].disk_store.log_shape().1
}

fn reserved_mib(drive: &mut TestDrive) -> u64 {
    let rig = &mut drive.parts[0];
    rig.disk_store.reserved_log_bytes(rig.part.as_mut().unwrap()) / MIB
}

/// A drive with one written block, whose first part has its log on the log disk.
fn away(extents: u64) -> TestDrive {
    let mut drive = TestDrive::with_log(1, extents, SEGMENTS);
    let rig = &mut drive.parts[0];
    Writer::create(rig, VOLUME, 16).commit_write(rig, 3, 1, 33);
    rig.drain();
    start(&mut drive, true);
    drive
}

/// Returns the extents of the log to the pool, as releases up to 0.8 did.
fn give_away(drive: &mut TestDrive) {
    run(drive, Op::Discard { file: FileId(0), offset: EXTENT_BYTES, len: 2 * EXTENT_BYTES });
}

/// Takes all but `left` free extents, at the end of the first part's addresses.
fn fill(drive: &mut TestDrive, left: u64) {
    let len = drive.pool.free_bytes() - left * EXTENT_BYTES;
    run(drive, Op::Allocate { file: FileId(0), offset: drive.bytes - EXTENT_BYTES - len, len });
}

fn assert_intact(drive: &mut TestDrive) {
    drive.crash();
    let rig = &mut drive.parts[0];
    assert_eq!(Writer::serve(rig, VOLUME, 2).read(rig, 3, 1), [33]);
}

#[test]
fn a_log_returns_at_its_size_to_a_full_drive() {
    let mut drive = away(EXTENTS);
    fill(&mut drive, 0);
    assert_eq!(start(&mut drive, false), SEGMENTS);
    assert_intact(&mut drive);
}

#[test]
fn space_that_was_given_away_is_reserved_again_while_a_fifth_of_the_drive_stays_free() {
    for (left, expected_mib) in [(18, 63), (16, 31), (15, 15)] {
        let mut drive = away(EXTENTS);
        give_away(&mut drive);
        fill(&mut drive, left);
        start(&mut drive, true);
        assert_eq!(reserved_mib(&mut drive), expected_mib, "{left} free extents");
    }
}

#[test]
fn a_log_returns_smaller_if_data_has_taken_its_space() {
    for (left, segments) in [(0, 14), (16, 30)] {
        let mut drive = away(EXTENTS);
        give_away(&mut drive);
        fill(&mut drive, left);
        assert_eq!(start(&mut drive, false), segments, "{left} free extents");
        assert_intact(&mut drive);
    }
}

#[test]
fn an_oversized_log_keeps_an_eighth_of_the_drive_and_takes_the_rest_back_if_it_is_free() {
    let mut drive = away(32);
    assert_eq!(reserved_mib(&mut drive), 31);
    start(&mut drive, true);
    assert_eq!(reserved_mib(&mut drive), 31);
    assert_eq!(start(&mut drive, false), SEGMENTS);
}
