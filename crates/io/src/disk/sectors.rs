//! Rejects disks whose logical sectors are larger than a 4 KiB block.
//!
//! A device writes whole sectors. With larger sectors, each write would also rewrite adjacent
//! blocks, so a power loss could damage durable data such as the other superblock or acknowledged
//! log records. The check applies both to raw devices and to directories on them.

use crate::buf::ALIGN;
use rustix::fs::stat;
use std::{io, path::Path};

/// Checks the disk's sector size. An inaccessible path passes, because opening it reports the
/// error.
pub(super) fn check(disk: &Path) -> io::Result<()> {
    let Ok(stat) = stat(disk) else { return Ok(()) };
    match super::queue::attribute(&stat, "logical_block_size").and_then(|size| size.parse().ok()) {
        Some(bytes) => check_size(disk, bytes),
        None => Ok(()),
    }
}

fn check_size(disk: &Path, sector_bytes: usize) -> io::Result<()> {
    if sector_bytes <= ALIGN {
        return Ok(());
    }
    let message = format!(
        "the sectors of {} have {sector_bytes} bytes, but Holdfast needs sectors of at most \
         {ALIGN} so that a torn write cannot damage adjacent blocks; reformat the drive with \
         4096- or 512-byte sectors if it supports them (nvme format, sg_format), or use another \
         disk",
        disk.display()
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_larger_than_a_block_are_refused_by_name() {
        for bytes in [512, 1024, 2048, 4096] {
            assert!(check_size(Path::new("/d"), bytes).is_ok(), "{bytes}");
        }
        for bytes in [8192, 16384, 65536] {
            let error = check_size(Path::new("/d"), bytes).unwrap_err().to_string();
            assert!(error.contains(&bytes.to_string()) && error.contains("another"), "{error}");
        }
    }
}
