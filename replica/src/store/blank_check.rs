//! Decides whether a disk may be formatted, and erases its previous contents (ADR 0101).
//!
//! A device is empty if its first 8 KiB are zero, and it has neither a known signature nor the
//! [remains](super::remains) of a Holdfast disk. Any other device is
//! overwritten only if the operator supplies its *fingerprint*, which identifies the contents and,
//! until the next reboot, the device. A permission left in a unit file therefore matches neither
//! another device that takes the same name nor this device a second time.
//!
//! Erasing takes these durable steps, in order, before the rest of the format:
//! 1. Write an erase marker in place of superblock copy B. Resuming from here on requires the same
//!    fingerprint.
//! 2. Zero copy A, which invalidates any previous Holdfast store.
//! 3. Zero the areas in which other tools look for signatures, and the superblocks of further parts.
//!
//! The marker is a single sector, so a power loss cannot tear it, and the rest of its page is
//! unchanged. Writing copy B, the last step of the format, removes it.

use super::{
    StoreError,
    codec::{bytes_at, u32_at},
    format::AREA_ALIGN,
    image::read_copies,
    log_location::WAL_FILES,
    page::PAGE_BYTES,
    remains,
    superblock::{FORMAT_VERSION, SUPERBLOCK_BYTES, SuperblockCopy},
};
use holdfast_io::{
    Buf, BufMut, BufPool, Disk, DiskError, FileId, Op, OpResult, OpenMode,
    signature::{self, COPIES, Fingerprint, HEAD_BYTES, HeadAndTail, WipeConsent},
};

/// The magic number of the erase marker. No superblock of any version starts with it.
const MARK: [u8; 8] = *b"HFERASED";
/// The number of bytes that the marker's checksum covers: the magic number and the fingerprint.
const MARKED: usize = 24;
/// The number of bytes that one operation zeroes or reads, which is the limit of [`Buf::zeroes`].
const STEP_BYTES: u64 = 256 << 10;
const DAMAGED: &str = "a Holdfast disk whose superblocks are damaged";

/// Returns the fingerprint if `page` starts with a valid erase marker.
pub(super) fn marked(page: &[u8]) -> Option<Fingerprint> {
    let whole = page[..8] == MARK && u32_at(page, MARKED) == crc32fast::hash(&page[..MARKED]);
    whole.then(|| Fingerprint::from_bytes(bytes_at(page, 8)))
}

fn mark(page: &mut [u8], fingerprint: Fingerprint) {
    page[..8].copy_from_slice(&MARK);
    page[8..MARKED].copy_from_slice(&fingerprint.to_bytes());
    let crc = crc32fast::hash(&page[..MARKED]);
    page[MARKED..MARKED + 4].copy_from_slice(&crc.to_le_bytes());
}

/// The permission to format the open disk that [`inspect`], its only source, has just read.
#[must_use]
pub(super) struct FormatPermit {
    file: FileId,
    /// The contents that the operator has given up, or `None` for an empty disk.
    held: Option<Fingerprint>,
}

/// Permits a format if the disk is empty, or if `consent` names what it holds now. `file` is the
/// superblock's file.
pub(super) fn inspect(
    disk: &mut dyn Disk,
    file: FileId,
    consent: &WipeConsent,
) -> Result<FormatPermit, StoreError> {
    let held = match (disk.is_device(), disk.is_thin()) {
        (false, _) => inspect_directory(disk, file).map(|()| None)?,
        (true, false) => inspect_device(disk, file, consent)?,
        // A new part owns only its first extent, on a device that was cleared as a whole.
        (true, true) => match disk.len(file).map_err(StoreError::io("cannot size the part"))? {
            holdfast_io::EXTENT_BYTES => None,
            _ => return Err(StoreError::AlreadyFormatted),
        },
    };
    Ok(FormatPermit { file, held })
}

/// Accepts a directory whose files are new, or left over from an interrupted format.
fn inspect_directory(disk: &mut dyn Disk, file: FileId) -> Result<(), StoreError> {
    match read_copies(disk, &BufPool::new(0), file)? {
        (SuperblockCopy::Blank | SuperblockCopy::Damaged(_), SuperblockCopy::Blank) => {}
        (SuperblockCopy::Newer(found), _) | (_, SuperblockCopy::Newer(found)) => {
            return Err(StoreError::NewerFormat { found, supported: FORMAT_VERSION });
        }
        (SuperblockCopy::Valid(_) | SuperblockCopy::Damaged(_), _)
        | (_, SuperblockCopy::Valid(_) | SuperblockCopy::Damaged(_)) => {
            return Err(StoreError::AlreadyFormatted);
        }
        (SuperblockCopy::Foreign | SuperblockCopy::Erased(_), _)
        | (_, SuperblockCopy::Foreign | SuperblockCopy::Erased(_)) => {
            return Err(StoreError::Foreign("the superblock's file is not Holdfast's".to_owned()));
        }
    }
    // A format only allocates these files. The log may have moved to a log disk since.
    for name in WAL_FILES.into_iter().chain([super::image::DATA_FILE]) {
        match disk.open(name, OpenMode::ReadOnly) {
            Ok(file) if remains::is_written(disk, file)? => {
                return Err(StoreError::Foreign(format!("the directory holds {DAMAGED}")));
            }
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(StoreError::io(format!("cannot open file {name}"))(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Inspects a device. Returns `None` if it is empty, or its fingerprint if `consent` permits
/// overwriting its contents. Any other device is an error.
fn inspect_device(
    disk: &mut dyn Disk,
    file: FileId,
    consent: &WipeConsent,
) -> Result<Option<Fingerprint>, StoreError> {
    let pool = BufPool::new(0);
    let granted = |found: Fingerprint| consent.given.contains(&found).then_some(found);
    // A description of the superblock area's contents, unless it counts as empty.
    let held = match read_copies(disk, &pool, file)? {
        (SuperblockCopy::Newer(found), _) | (_, SuperblockCopy::Newer(found)) => {
            return Err(StoreError::NewerFormat { found, supported: FORMAT_VERSION });
        }
        (SuperblockCopy::Valid(ours), _) | (_, SuperblockCopy::Valid(ours)) => {
            let fingerprint = Fingerprint::of_id(ours.disk.to_bytes(), consent.device);
            return granted(fingerprint).map(Some).ok_or(StoreError::AlreadyFormatted);
        }
        (SuperblockCopy::Erased(fingerprint), _) | (_, SuperblockCopy::Erased(fingerprint)) => {
            let held = "data left by an interrupted overwrite".to_owned();
            let refused = StoreError::Occupied { held, fingerprint };
            return granted(fingerprint).map(Some).ok_or(refused);
        }
        (SuperblockCopy::Blank | SuperblockCopy::Damaged(_), SuperblockCopy::Blank) => {
            let was_used = remains::has_log(disk, file, AREA_ALIGN)?
                || !remains::used_parts(disk, file)?.is_empty();
            was_used.then(|| DAMAGED.to_owned())
        }
        (SuperblockCopy::Damaged(_), _) | (_, SuperblockCopy::Damaged(_)) => {
            Some(DAMAGED.to_owned())
        }
        (SuperblockCopy::Foreign, _) | (_, SuperblockCopy::Foreign) => {
            Some("data of an unknown kind".to_owned())
        }
    };
    let ends = read_ends(disk, &pool, file)?;
    let found: Vec<String> = signature::find(&ends).iter().map(ToString::to_string).collect();
    let held = if found.is_empty() { held } else { Some(found.join(" and ")) };
    let Some(held) = held else { return Ok(None) };
    let fingerprint = Fingerprint::of(&ends, consent.device);
    granted(fingerprint).map(Some).ok_or(StoreError::Occupied { held, fingerprint })
}

pub(super) fn read_ends(
    disk: &mut dyn Disk,
    pool: &BufPool,
    file: FileId,
) -> Result<HeadAndTail, StoreError> {
    let size = disk.len(file).map_err(StoreError::io("cannot size the device"))?;
    let ends = HeadAndTail::read(size, |from, len| {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let step = (len - bytes.len()).min(STEP_BYTES as usize);
            let (offset, buf) = (from + bytes.len() as u64, pool.alloc(step));
            bytes.extend_from_slice(&read(disk, file, offset, buf)?);
        }
        Ok::<_, DiskError>(bytes)
    });
    Ok(ends?)
}

/// Zeroes both superblock copies and, if the device was not empty, every area in which other tools
/// look for signatures.
pub(super) fn clear(
    disk: &mut dyn Disk,
    FormatPermit { file, held }: FormatPermit,
) -> Result<(), StoreError> {
    let Some(fingerprint) = held else { return zero(disk, file, 0, SUPERBLOCK_BYTES) };
    let size = disk.len(file).map_err(StoreError::io("cannot size the device"))?;
    // Step 1: write the erase marker.
    let at = PAGE_BYTES as u64;
    let mut page = read(disk, file, at, BufPool::new(0).alloc(PAGE_BYTES))?;
    mark(&mut page, fingerprint);
    write(disk, file, at, page.freeze())?;
    // Step 2: zero superblock copy A.
    zero(disk, file, 0, at)?;
    // Step 3: zero the signature areas.
    zero(disk, file, SUPERBLOCK_BYTES, HEAD_BYTES)?;
    for copy in COPIES.into_iter().filter(|copy| copy + PAGE_BYTES as u64 <= size) {
        zero(disk, file, copy, copy + PAGE_BYTES as u64)?;
    }
    for part in remains::used_parts(disk, file)? {
        zero(disk, file, part, part + SUPERBLOCK_BYTES)?;
    }
    zero(disk, file, HeadAndTail::tail_at(size), size)
}

fn zero(disk: &mut dyn Disk, file: FileId, from: u64, to: u64) -> Result<(), StoreError> {
    for at in (from..to).step_by(STEP_BYTES as usize) {
        // Round up to whole blocks, because the device may end within the last one.
        let bytes = (to - at).min(STEP_BYTES).next_multiple_of(PAGE_BYTES as u64);
        write(disk, file, at, Buf::zeroes(bytes as usize))?;
    }
    Ok(())
}

fn read(disk: &mut dyn Disk, file: FileId, offset: u64, buf: BufMut) -> Result<BufMut, DiskError> {
    match disk.run(Op::Read { file, offset, buf })? {
        OpResult::Read(buf) => Ok(buf),
        other => unreachable!("a read ended as {other:?}"),
    }
}

fn write(disk: &mut dyn Disk, file: FileId, offset: u64, buf: Buf) -> Result<(), StoreError> {
    disk.run(Op::Write { file, offset, bufs: vec![buf], durable: true })?;
    Ok(())
}
