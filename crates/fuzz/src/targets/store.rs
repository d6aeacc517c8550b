//! Corrupts a disk's superblocks, metadata pages, log records and data, and then opens it.
//!
//! Unless checksums were forged, a read must never return wrong data (I9), even if the log has lost
//! committed records. Inspection must not modify the disk. A disk with forged checksums may be
//! rejected or return wrong data, but must not cause a panic.

mod base;

use crate::{
    BLOCK, Input, Labels, Target,
    forge::{log, store},
    rig::FuzzedStore,
};
use base::{BaseImage, EPOCH, VOLUMES};
use holdfast_replica::{ReadError, StoreError, inspect};
use holdfast_testkit::disk::{Image, TestDisk};
use holdfast_types::{BlockNo, BlockRange, StripeId};

pub(super) const TARGET: Target = Target {
    name: "store",
    about: "superblocks, metadata pages and log records of a disk that is opened",
    run,
    // This covers the blocks that the input or a checkpoint changes, the disk store's caches (512
    // KiB), the log's read-ahead, and reads of a few hundred KiB.
    heap_bytes_max: 8 << 20,
    seeds: base::seeds,
};

/// The maximum number of corruptions in one input.
const DAMAGE_MAX: usize = 16;
/// The limit on the bytes that one corruption overwrites.
const BYTES_MAX: usize = 64;
/// The size of each verifying read.
const READ_BLOCKS: u64 = 64;

/// The kinds of corruption.
mod damage {
    /// Bytes of one superblock or both.
    pub(super) const SUPERBLOCK: u8 = 0;
    /// Bytes of a metadata page.
    pub(super) const PAGE: u8 = 1;
    /// Bytes of a frame's header blocks.
    pub(super) const FRAME: u8 = 2;
    /// Bytes of any block of the data file.
    pub(super) const DATA: u8 = 3;
    /// A metadata page copied over another.
    pub(super) const PAGE_MOVED: u8 = 4;
    /// Bytes of any block of the log.
    pub(super) const LOG: u8 = 5;
    pub(super) const COUNT: u8 = 6;
}

/// If this bit of the first byte is set, checksums are recomputed after the corruption.
const FORGE: u8 = 1;
/// With or without `FORGE`, this first byte selects the disk with snapshots.
const SNAPSHOTS: u8 = 0x5a;

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let mode = input.u8();
    let (forge, base) = (mode & FORGE != 0, base::base(mode & !FORGE == SNAPSHOTS));
    let mut image = base.image.clone();
    for _ in 0..DAMAGE_MAX {
        if input.is_empty() {
            break;
        }
        damage_once(&mut input, base, &mut image);
    }
    if forge {
        reseal(base, &mut image);
    }
    check_inspection(&image, labels);
    open(base, image, forge, labels);
}

fn damage_once(input: &mut Input<'_>, base: &BaseImage, image: &mut Image) {
    match input.u8() % damage::COUNT {
        damage::SUPERBLOCK => {
            let copies = input.u8();
            let (from, bytes) = change(input);
            for copy in [0, 1] {
                // Selecting neither copy corrupts both, because one intact copy masks damage to the
                // other.
                if copies.is_multiple_of(4) || copies >> copy & 1 == 1 {
                    put(image, base.files.superblock, copy, from, bytes);
                }
            }
        }
        damage::PAGE => overwrite(input, image, base.files.data, &base.pages),
        damage::FRAME => overwrite(input, image, base.ring.file, &base.frames),
        damage::DATA => overwrite(input, image, base.files.data, &base.data),
        damage::PAGE_MOVED => {
            let from = base.pages[input.below(base.pages.len())];
            let to = base.pages[input.below(base.pages.len())];
            let bytes = image.block(base.files.data, from);
            image.set_block(base.files.data, to, &bytes);
        }
        damage::LOG => overwrite(input, image, base.ring.file, &base.log),
        _ => unreachable!("the kind of damage is out of range"),
    }
}

/// Overwrites bytes in one of `blocks`.
fn overwrite(input: &mut Input<'_>, image: &mut Image, file: holdfast_io::FileId, blocks: &[u64]) {
    let (block, (from, bytes)) = (input.pick(blocks), change(input));
    put(image, file, block, from, bytes);
}

/// Takes an offset within a block, and the bytes to write there, from the input.
fn change<'a>(input: &mut Input<'a>) -> (usize, &'a [u8]) {
    let from = usize::from(input.u16()) % BLOCK;
    let len = usize::from(input.u8()) % BYTES_MAX;
    (from, input.bytes(len.min(BLOCK - from)))
}

fn put(image: &mut Image, file: holdfast_io::FileId, block: u64, from: usize, bytes: &[u8]) {
    let mut all = image.block(file, block);
    all[from..from + bytes.len()].copy_from_slice(bytes);
    image.set_block(file, block, &all);
}

fn reseal(base: &BaseImage, image: &mut Image) {
    for copy in [0, 1] {
        store::reseal(image, base.files, copy);
    }
    rechain(image, base.files, &base.ring);
}

/// Recomputes the log's checksums from the superblock's start, and returns the blocks of its
/// frames.
fn rechain(image: &mut Image, files: store::Files, ring: &holdfast_wal::Ring) -> Vec<u64> {
    let start = &image.block(files.superblock, 0)[store::WAL_START_AT..];
    log::rechain(image, ring, Input::new(start).u64(), Input::new(&start[24..]).u32())
}

/// Runs the offline inspection, and asserts that it leaves the disk unchanged.
fn check_inspection(image: &Image, labels: &mut Labels) {
    let mut disk = TestDisk::over(image.clone());
    match inspect::inspect(&mut disk, true) {
        Ok(found) => {
            let suspect = if found.suspect { ", suspect" } else { "" };
            labels
                .see(format_args!("inspect: {} faults{suspect}", found.store.faults.len().min(1)));
            for fault in &found.store.faults {
                labels.see(format_args!("fault: {}", name_of(&format!("{fault:?}"))));
            }
        }
        Err(inspect::InspectError::Store(error)) => see(&error, "inspect", labels),
        Err(inspect::InspectError::Log(error)) => {
            labels.see(format_args!("inspect: log: {}", name_of(&format!("{error:?}"))));
        }
    }
    assert!(disk.image == *image, "the inspection modified the disk");
}

fn open(base: &BaseImage, image: Image, forged: bool, labels: &mut Labels) {
    let (mut rig, report) = match FuzzedStore::open(TestDisk::over(image)) {
        Ok(opened) => opened,
        Err(StoreError::Damaged(why)) => return damaged("open", &why, labels),
        Err(error) => {
            return labels.see(format_args!("open: {}", name_of(&format!("{error:?}"))));
        }
    };
    let suspect = if report.suspect { "suspect" } else { "sound" };
    labels.see(format_args!("opened: {suspect}"));
    for (stripe, size) in VOLUMES {
        read(base, &mut rig, stripe, size, forged, labels);
    }
    if !forged {
        rig.drain();
        for (stripe, size) in VOLUMES {
            read(base, &mut rig, stripe, size, forged, labels);
        }
    }
}

/// Reads a whole volume at its commit LSN, and verifies the data unless checksums were forged.
fn read(
    base: &BaseImage,
    rig: &mut FuzzedStore,
    stripe: StripeId,
    size: u64,
    forged: bool,
    labels: &mut Labels,
) {
    for start in (0..size).step_by(READ_BLOCKS as usize) {
        let range = BlockRange::new(BlockNo::new(start), READ_BLOCKS.min(size - start));
        let Some(result) = rig.read(stripe, EPOCH, base.committed, range) else {
            assert!(forged, "a read never completed");
            continue;
        };
        match result {
            Ok(fills) => {
                labels.see(format_args!("read: data"));
                if forged {
                    continue;
                }
                let wanted = (start..).map(|block| base.fill(stripe, block));
                for (at, (found, wanted)) in fills.into_iter().zip(wanted).enumerate() {
                    assert_eq!(found, wanted, "block {} of {stripe}", start + at as u64);
                }
            }
            Err(ReadError::Refused(refusal)) => {
                labels.see(format_args!("read: {}", name_of(&format!("{refusal:?}"))));
            }
            Err(error) => labels.see(format_args!("read: {}", name_of(&format!("{error:?}")))),
        }
    }
}

fn see(error: &StoreError, what: &str, labels: &mut Labels) {
    match error {
        StoreError::Damaged(why) => damaged(what, why, labels),
        error => labels.see(format_args!("{what}: {}", name_of(&format!("{error:?}")))),
    }
}

/// Labels a corruption error by its first words, which precede any numbers and ids.
fn damaged(what: &str, why: &str, labels: &mut Labels) {
    let words: Vec<&str> = why.split(' ').take(4).collect();
    let why = words.join(" ");
    let why = why.split(|char: char| char.is_ascii_digit()).next().unwrap_or_default();
    labels.see(format_args!("{what}: damaged: {}", why.trim()));
}

/// Extracts the variant name from an error's `Debug` output.
fn name_of(debug: &str) -> &str {
    debug.split(|char: char| !char.is_alphanumeric()).next().unwrap_or_default()
}
