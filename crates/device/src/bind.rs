//! Bind-mounts a device or its file system at further paths, which Kubernetes calls publishing.

use crate::Error;
use holdfast_io::mountinfo;
use rustix::{
    fs::{FileType, stat, statvfs},
    io::Errno,
    mount::{MountFlags, UnmountFlags, mount_bind, mount_remount, unmount},
};
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// Bind-mounts `source`, a directory or a device, at `target`. The call is idempotent.
///
/// # Errors
/// Something else is mounted at `target`, or the mount fails.
pub fn bind(source: &Path, target: &Path, read_only: bool) -> Result<(), Error> {
    let cannot =
        || Error::system(format!("bind-mount {} at {}", source.display(), target.display()));
    remove(&staging_path(target))?;
    if is_same(source, target).map_err(cannot())? {
        return Ok(());
    }
    if let Some(there) = mountinfo::on(target) {
        return Err(Error::Taken { dir: target.to_owned(), other: there.what });
    }
    if !read_only {
        return create_and_bind(source, target).map_err(cannot());
    }
    // A mount propagates to other namespaces with its initial flags, and a later remount does not.
    // The mount is therefore made read-only at a temporary path first.
    let first = staging_path(target);
    let mounted = create_and_bind(source, &first)
        .and_then(|()| remount_read_only(&first))
        .and_then(|()| create_and_bind(&first, target));
    remove(&first)?;
    mounted.map_err(cannot())
}

/// Returns the temporary path at which a mount is made read-only before it appears at `target`.
fn staging_path(target: &Path) -> PathBuf {
    target.with_added_extension("read-only")
}

fn create_and_bind(source: &Path, target: &Path) -> io::Result<()> {
    if source.is_dir() {
        fs::create_dir_all(target)?;
    } else {
        fs::create_dir_all(target.parent().unwrap_or(target))?;
        File::options().create(true).append(true).open(target)?;
    }
    Ok(mount_bind(source, target)?)
}

/// Remounts `target` read-only. Flags such as `nosuid` are repeated, because a remount clears those
/// that it omits (mount(2)).
fn remount_read_only(target: &Path) -> io::Result<()> {
    let kept = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    let kept = kept & MountFlags::from_bits_retain(statvfs(target)?.f_flag.bits() as u32);
    Ok(mount_remount(target, kept | MountFlags::BIND | MountFlags::RDONLY, "")?)
}

/// Undoes [`bind()`], and removes the mount point. The call is idempotent.
///
/// # Errors
/// The mount is in use.
pub fn unbind(target: &Path) -> Result<(), Error> {
    remove(&staging_path(target)).and_then(|()| remove(target))
}

fn remove(target: &Path) -> Result<(), Error> {
    let cannot = || Error::system(format!("unmount and remove {}", target.display()));
    while mountinfo::on(target).is_some() {
        unmount(target, UnmountFlags::empty()).map_err(io::Error::from).map_err(cannot())?;
    }
    let gone = match fs::symlink_metadata(target) {
        Ok(there) if there.is_dir() => fs::remove_dir(target),
        Ok(_) => fs::remove_file(target),
        Err(error) => Err(error),
    };
    match gone {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(cannot()(error)),
        _ => Ok(()),
    }
}

/// Returns the files on which the device node itself is bind-mounted.
#[must_use]
pub fn bound(device: &Path) -> Vec<PathBuf> {
    let files = mountinfo::all().unwrap_or_default().into_iter().filter(|there| {
        there.dir != device
            && there.dir.is_absolute()
            && there.root.file_name() == device.file_name()
    });
    let files = files.map(|there| there.dir);
    files.filter(|file| is_same(device, file).unwrap_or(false)).collect()
}

/// Whether both are the same directory of a file system, or the same device.
fn is_same(source: &Path, target: &Path) -> io::Result<bool> {
    let source = stat(source)?;
    let target = match stat(target) {
        Err(Errno::NOENT) => return Ok(false),
        target => target?,
    };
    Ok(match FileType::from_raw_mode(source.st_mode) {
        FileType::BlockDevice => {
            FileType::from_raw_mode(target.st_mode) == FileType::BlockDevice
                && source.st_rdev == target.st_rdev
        }
        _ => (source.st_dev, source.st_ino) == (target.st_dev, target.st_ino),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbind_removes_the_target_and_keeps_the_source() {
        let dir = tempfile::tempdir().unwrap();
        let (source, target) = (dir.path().join("source"), dir.path().join("deep/target"));
        fs::create_dir(&source).unwrap();
        fs::write(source.join("file"), "text").unwrap();
        for read_only in [false, true] {
            for _ in 0..2 {
                bind(&source, &target, read_only).unwrap();
            }
            assert_eq!(fs::read(target.join("file")).unwrap(), b"text");
            assert_eq!(fs::write(target.join("new"), "").is_err(), read_only);
            let other = dir.path().join("other");
            fs::create_dir_all(&other).unwrap();
            assert!(matches!(bind(&other, &target, false), Err(Error::Taken { .. })));
            for _ in 0..2 {
                unbind(&target).unwrap();
            }
            assert!(!target.exists() && source.join("file").exists());
        }
    }

    #[test]
    fn a_non_empty_directory_is_not_removed() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("data"), "").unwrap();
        assert!(unbind(dir.path()).is_err());
        assert!(dir.path().join("data").exists());
    }
}
