//! Checks that there is enough free space for what the quick start's nodes allocate at startup.

use crate::failure::Failure;
use holdfast_types::size::show;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::path::Path;

/// The space that a node needs besides its log: the first data extent and the metadata store.
const OVERHEAD_BYTES: u64 = 16 << 20;

/// Fails if there is too little free space. Otherwise each node would fail and restart repeatedly.
pub(crate) fn check(data_dir: &Path, nodes: u8, log_bytes: u64) -> Result<(), Failure> {
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let there = data_dir.ancestors().find(|ancestor| ancestor.exists());
    // If the file system cannot be queried, the code that uses it reports the error.
    let Some(Ok(found)) = there.map(statvfs) else { return Ok(()) };
    let free = found.f_bavail.saturating_mul(found.f_frsize);
    let needed = u64::from(nodes) * (log_bytes + OVERHEAD_BYTES);
    // On a read-only file system, more free space would not help.
    if free >= needed || found.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Ok(());
    }
    Err(format!(
        "only {} is free in {}, but {nodes} nodes need {} to start; free some space, choose another directory (--data-dir), or use smaller write-ahead logs (--wal-segment-mib 1)",
        show(free),
        data_dir.display(),
        show(needed)
    ).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_free_space_is_reported_with_a_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("not/there");
        check(&data, 3, 0).unwrap();
        let refused = check(&data, 3, 1 << 60).unwrap_err().to_string();
        assert!(refused.contains("3072PiB") && refused.contains("--data-dir"), "{refused}");
    }
}
