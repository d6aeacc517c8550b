//! Whether the nodes of a quick start find room for what they take at once.

use crate::size::show;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::path::Path;

/// What a node takes beside its log: the first extent of its data, and the metadata group's store.
const BESIDE_LOG_BYTES: u64 = 16 << 20;

/// Refuses when there is none, which otherwise each node would find out again and again.
pub(crate) fn check(data_dir: &Path, nodes: u8, log_bytes: u64) -> Result<(), String> {
    let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let there = data_dir.ancestors().find(|place| place.exists());
    // What cannot be asked is said by who needs it.
    let Some(Ok(found)) = there.map(statvfs) else { return Ok(()) };
    let free = found.f_bavail.saturating_mul(found.f_frsize);
    let needed = u64::from(nodes) * (log_bytes + BESIDE_LOG_BYTES);
    // Where nothing can be written, more room would not help.
    if free >= needed || found.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Ok(());
    }
    Err(format!(
        "only {} is free in {}, but {nodes} nodes need {} to start; free some space, choose another directory (--data-dir), or use smaller write-ahead logs (--wal-segment-mib 1)",
        show(free),
        data_dir.display(),
        show(needed)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_little_room_is_said_with_what_would_do() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("not/there");
        check(&data, 3, 0).unwrap();
        let refused = check(&data, 3, 1 << 60).unwrap_err();
        assert!(refused.contains("3072PiB") && refused.contains("--data-dir"), "{refused}");
    }
}
