//! `holdfast kubernetes update-files` copies the changed blocks of large files for a migration.
//!
//! rsync does the same with rolling checksums, which is several times slower than comparing two
//! local files. This is only a shortcut: rsync runs afterwards, copies whatever this has skipped,
//! and verifies the result.

use rustix::fs::{Mode, OFlags};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

/// The size of each read. Smaller files are left to rsync.
const CHUNK_BYTES: usize = 256 << 10;
/// The unit of comparison, which is the block size of the target's file system.
const BLOCK_BYTES: usize = 4096;

/// Updates the large regular files that exist in both trees. It follows no symbolic link.
pub(super) fn update(source: &Path, target: &Path) -> io::Result<()> {
    let (new, old) = (fs::symlink_metadata(source)?, fs::symlink_metadata(target)?);
    if new.is_dir() && old.is_dir() {
        for entry in fs::read_dir(source)?.flatten() {
            // The application may delete or truncate any file meanwhile. rsync reports real errors.
            let _ = update(&entry.path(), &target.join(entry.file_name()));
        }
    } else if new.is_file()
        && old.is_file()
        && new.len() >= CHUNK_BYTES as u64
        && (new.len(), new.modified()?) != (old.len(), old.modified()?)
    {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let source = File::from(rustix::fs::open(source, flags, Mode::empty())?);
        let target = File::options().read(true).write(true).open(target)?;
        write_differences(&source, &target, new.len())?;
        // The time is from before the copy, so the next pass notices any concurrent write.
        target.set_modified(new.modified()?)?;
    }
    Ok(())
}

fn write_differences(source: &File, target: &File, size: u64) -> io::Result<()> {
    // Growing first keeps holes, because they then compare equal.
    target.set_len(size)?;
    let (mut new, mut old) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    for start in (0..size).step_by(CHUNK_BYTES) {
        let length = (size - start).min(CHUNK_BYTES as u64) as usize;
        source.read_exact_at(&mut new[..length], start)?;
        target.read_exact_at(&mut old[..length], start)?;
        let blocks = new[..length].chunks(BLOCK_BYTES).zip(old[..length].chunks(BLOCK_BYTES));
        for (index, (block, _)) in blocks.enumerate().filter(|(_, (new, old))| new != old) {
            target.write_all_at(block, start + (index * BLOCK_BYTES) as u64)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt as _, symlink};

    #[test]
    fn files_grow_and_shrink_with_their_holes_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let write = |name: &str, offset: u64, data: &[u8]| {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            File::create(path(name)).unwrap().write_all_at(data, offset).unwrap();
        };
        write("source/dir/grown", 8 << 20, b"end");
        write("target/dir/grown", 5000, b"stale");
        write("source/shrunk", 0, &vec![1; CHUNK_BYTES + 1]);
        write("target/shrunk", 9000, &vec![1; 2 * CHUNK_BYTES]);
        write("source/link", 1 << 20, b"end");
        write("outside", 0, b"kept");
        symlink(path("outside"), path("target/link")).unwrap();

        update(&path("source"), &path("target")).unwrap();
        for name in ["dir/grown", "shrunk"] {
            let [source, target] = ["source", "target"].map(|tree| {
                let file = path(tree).join(name);
                (fs::read(&file).unwrap(), file.metadata().unwrap().modified().unwrap())
            });
            assert!(source == target, "{name} differs");
        }
        assert!(path("target/dir/grown").metadata().unwrap().blocks() < 2048);
        assert_eq!(fs::read(path("outside")).unwrap(), b"kept");
    }
}
