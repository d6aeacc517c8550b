//! Checks that this process could open a disk that another one is using.

use super::{
    StoreError,
    extent::read_superblocks,
    image::{DATA_FILE, SUPERBLOCK_FILE},
    log_location::LogLocation,
    page::PAGE_BYTES,
    superblock::{Superblock, choose},
};
use holdfast_types::DiskId;
use std::{fs::File, io, path::Path};

/// Checks the format of the disk or part at `path` and the access to its files, and returns its id.
pub(crate) fn check_reopen(path: &Path, log_disk: Option<&Path>) -> Result<DiskId, StoreError> {
    let copies = read_superblocks(path).map_err(StoreError::io("cannot read the superblock"))?;
    let (first, second) = copies.split_at(PAGE_BYTES);
    let Superblock { disk, log, .. } =
        choose(Superblock::decode(first), Superblock::decode(second))?;
    // A device is not opened for writing, because udev would then recreate its links.
    if path.is_dir() {
        [SUPERBLOCK_FILE, DATA_FILE].iter().try_for_each(|name| check_access(&path.join(name)))?;
    }
    match (log.apart, log_disk) {
        (false, _) if path.is_dir() => check_access(&path.join(log.name(disk)))?,
        (false, _) => {}
        (true, None) => {
            let source = io::Error::other("name its directory with --wal-disk");
            return Err(StoreError::io("the write-ahead log is on another disk")(source));
        }
        (true, Some(dir)) => {
            check_access(&dir.join(log.name(disk)))?;
            // The further superblocks of a device are found only through its extent tables.
            for part in disk.drive().parts().skip(1).filter(|_| !path.is_dir()) {
                let file = |second| dir.join(LogLocation { second, apart: true }.name(part));
                check_access(&file(false)).or_else(|_| check_access(&file(true)))?;
            }
        }
    }
    Ok(disk)
}

fn check_access(file: &Path) -> Result<(), StoreError> {
    let opened = File::options().read(true).write(true).open(file);
    let context = format!("cannot open {}", file.display());
    opened.map(drop).map_err(|source| StoreError::Io { context, source })
}
