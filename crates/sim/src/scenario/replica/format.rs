//! Power cuts during a format. Afterwards, the disk must be either formatted and empty, or
//! unformatted and ready for another attempt. Some disks are then rewritten in the first release's
//! format.

use super::ReplicaParams;
use crate::{
    counters::Counts,
    disk::SimDisk,
    invariants::{
        Violation,
        i5_nothing_acknowledged_is_lost::{check_formatted, check_opens},
        i7_applied_is_committed::check_store,
    },
    rng::SimRng,
    trace::Trace,
};
use holdfast_io::{BufPool, Disk, Op, OpenMode};
use holdfast_replica::{DiskStore, FsckOptions, StoreError, fsck};
use holdfast_types::block_crc;
use std::ops::Range;

/// The percentage of formats that a power cut interrupts.
const CUT_PERCENT: u32 = 60;
/// The maximum number of interrupted formats per disk.
const CUTS_MAX: u32 = 4;
/// The last operations of a format write the superblocks: half of the cuts fall there.
const LAST_COMPLETIONS: u64 = 6;

/// The percentage of disks in the first release's format.
const FIRST_RELEASE_PERCENT: u32 = 25;
/// The layout of the first release's superblock, from `docs/format/store.md`.
const SUPERBLOCK: &str = "superblock";
const VERSION_AT: usize = 8;
const FIRST_VERSION: u8 = 2;
const CRC: Range<usize> = 12..16;
const FLAGS_AT: usize = 40;
const FLAG_INDEXED: u8 = 4;

/// Returns a formatted disk, in the current format or that of the first release.
pub(super) fn ready(
    seed: u64,
    params: &ReplicaParams,
    pool: &BufPool,
    trace: &Trace,
) -> Result<(SimDisk, Counts), Violation> {
    let (mut disk, counts) = formatted(seed, params, pool, trace)?;
    if SimRng::of(seed, "release").percent(FIRST_RELEASE_PERCENT) {
        check_formatted(downgrade(&mut disk, pool).is_some(), || {
            "the superblock cannot be rewritten".to_owned()
        })?;
    }
    Ok((disk, counts))
}

/// Whether the disk has not been converted yet.
pub(super) fn is_first_release(disk: &SimDisk) -> bool {
    disk.content(SUPERBLOCK, 0).is_some_and(|page| page[VERSION_AT] == FIRST_VERSION)
}

/// Gives an empty disk the first release's format: its log has no indexes.
fn downgrade(disk: &mut SimDisk, pool: &BufPool) -> Option<()> {
    let mut page = disk.content(SUPERBLOCK, 0)?;
    page[VERSION_AT] = FIRST_VERSION;
    page[FLAGS_AT] &= !FLAG_INDEXED;
    page[CRC].fill(0);
    let crc = block_crc(&page);
    page[CRC].copy_from_slice(&crc.to_le_bytes());
    let mut copies = pool.alloc(2 * page.len());
    copies.copy_from_slice(&page.repeat(2));
    let file = disk.open(SUPERBLOCK, OpenMode::Existing).ok()?;
    let write = Op::Write { file, offset: 0, bufs: vec![copies.freeze()], durable: true };
    disk.run(write).ok().map(drop)
}

/// Formats a disk, sometimes after several interrupted attempts.
fn formatted(
    seed: u64,
    params: &ReplicaParams,
    pool: &BufPool,
    trace: &Trace,
) -> Result<(SimDisk, Counts), Violation> {
    let mut rng = SimRng::of(seed, "format");
    let mut disk = SimDisk::new(seed, params.disk, trace.clone());
    let mut counts = Counts::default();
    let whole = format_completions(params)?;
    let mut cuts = 0;
    while cuts < CUTS_MAX && rng.percent(CUT_PERCENT) {
        cuts += 1;
        let from = if rng.percent(50) { whole.saturating_sub(LAST_COMPLETIONS) } else { 0 };
        let after = rng.within(from..whole + 1);
        trace.note(&[23, after], || format!("format, cut after {after} of {whole} operations"));
        disk.power_off_after(after);
        let result = DiskStore::format(&mut disk, &params.format);
        let (done, off) = (result.is_ok(), disk.is_off());
        if let (Err(error), false) = (result, off) {
            return Err(check_opens(&error));
        }
        disk = disk.power_cut(rng.bits());
        counts.cuts += 1;
        counts.cuts_in_format += u64::from(off);
        counts.changes_torn += disk.counts().torn;
        if opens_empty(&mut disk, params, pool)? {
            // A disk that opens as formatted must refuse another format.
            let again = DiskStore::format(&mut disk, &params.format);
            check_formatted(matches!(again, Err(StoreError::AlreadyFormatted)), || {
                format!("a formatted disk is formatted again: {again:?}")
            })?;
            return Ok((disk, counts));
        }
        check_formatted(!done, || "a successful format was lost".to_owned())?;
    }
    if let Err(error) = DiskStore::format(&mut disk, &params.format) {
        return Err(check_opens(&error));
    }
    if cuts > 0 {
        let opens = opens_empty(&mut disk, params, pool)?;
        check_formatted(opens, || "a reformatted disk does not open".to_owned())?;
    }
    Ok((disk, counts))
}

/// Returns the number of disk operations in an uninterrupted format.
fn format_completions(params: &ReplicaParams) -> Result<u64, Violation> {
    let mut disk = SimDisk::new(0, params.disk, Trace::default());
    match DiskStore::format(&mut disk, &params.format) {
        Ok(_) => Ok(disk.completions()),
        Err(error) => Err(check_opens(&error)),
    }
}

/// Returns whether the disk opens. If so, it must be empty and consistent. Otherwise it must report
/// that it is not formatted.
fn opens_empty(
    disk: &mut SimDisk,
    params: &ReplicaParams,
    pool: &BufPool,
) -> Result<bool, Violation> {
    match DiskStore::open(disk, pool.clone(), params.disk_store.clone()) {
        Ok((disk_store, report)) => {
            let empty = disk_store.volumes().is_empty() && report.records == 0 && !report.suspect;
            check_formatted(empty, || {
                format!("a disk that was only formatted opens as {report:?}")
            })?;
        }
        Err(StoreError::NotFormatted) => return Ok(false),
        Err(error) => return Err(check_opens(&error)),
    }
    match fsck(disk, &FsckOptions { deep: true, ..FsckOptions::default() }) {
        Ok(report) => check_store(&report.faults)?,
        Err(error) => check_store(&[error])?,
    }
    Ok(true)
}
