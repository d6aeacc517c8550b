//! Detects that the file system expected at a path is not mounted.
//!
//! A disk that is mounted late or not at all leaves an empty mount point, in which a node would
//! start from scratch. Either of two signs distinguishes it from a new directory:
//!
//! - `/etc/fstab` lists a file system for it that is not mounted.
//! - A marker file exists next to it, such as `/srv/.disk.holdfast` for `/srv/disk`. A node writes
//!   that marker, if it has permission, when its data is on a mount that `/etc/fstab` does not
//!   list.

use crate::error::{NodeError, NotMounted};
use holdfast_io::{
    crashsafe,
    mountinfo::{self, MountEntry, unescaped},
};
use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

/// The marker's content, which explains the file to an operator.
const MARK_TEXT: &str = "\
A file system with data of a Holdfast node is mounted beside this file. While it is not, no node
begins anew in its place. Delete this file when that data is gone for good.
";
const FSTAB: &str = "/etc/fstab";
/// File systems that are empty after each boot, and therefore get no marker.
const VOLATILE_FILE_SYSTEMS: [&str; 2] = ["tmpfs", "ramfs"];

/// Fails if a mount at or above `path` is missing.
pub(crate) fn check(path: &Path) -> Result<(), NodeError> {
    missing(path)
        .map_or(Ok(()), |missing| Err(NodeError::NotMounted { path: path.into(), missing }))
}

fn missing(path: &Path) -> Option<NotMounted> {
    let path = resolved(path);
    let mounted = mountinfo::all().ok()?;
    let on = mount_of(&path, &mounted)?;
    let below = path.ancestors().take_while(|dir| **dir != on.dir);
    for (dir, mark) in below.filter_map(|dir| Some((dir, mark_of(dir)?))) {
        if mark.is_file() {
            let remedy = format!(
                "a file system with node data belongs there; mount it, or delete {} if it is \
                 permanently lost",
                mark.display()
            );
            return Some(NotMounted { mount_point: dir.to_owned(), remedy });
        }
    }
    let mount_point = expected_by_fstab(&path, &fs::read(FSTAB).ok()?, on)?;
    let remedy =
        format!("{FSTAB} lists a file system for it; mount that file system, or remove its entry");
    Some(NotMounted { mount_point, remedy })
}

/// Writes a marker next to the mount that contains `path`, unless it is the root, volatile or
/// listed in `/etc/fstab`. Errors are not fatal.
pub(crate) fn mark(path: &Path) {
    let path = resolved(path);
    let Ok(mounted) = mountinfo::all() else { return };
    let Some(on) = mount_of(&path, &mounted) else { return };
    let table = fs::read(FSTAB).unwrap_or_default();
    let is_in_table = fstab_mount_points(&table).any(|dir| dir == on.dir);
    if on.dir.parent().is_none() || VOLATILE_FILE_SYSTEMS.contains(&on.kind.as_str()) || is_in_table
    {
        return;
    }
    if let Err(error) = put_mark(&on.dir) {
        let mount_point = on.dir.display();
        tracing::debug!(%mount_point, %error, "cannot write the mount marker; a missing mount will not be detected");
    }
}

/// Writes the marker durably, because it is needed at the boot after a power failure.
fn put_mark(mount_point: &Path) -> io::Result<()> {
    match mark_of(mount_point) {
        Some(mark) if !mark.is_file() => crashsafe::atomic_write(&mark, MARK_TEXT.as_bytes()),
        _ => Ok(()),
    }
}

/// The path of a mount point's marker. It is in the parent directory, which exists without the
/// mount.
pub(crate) fn mark_of(mount_point: &Path) -> Option<PathBuf> {
    let mut name = OsString::from(".");
    name.push(mount_point.file_name()?);
    name.push(".holdfast");
    Some(mount_point.with_file_name(name))
}

/// The mount that `path` is on, or would be on if it were created.
#[must_use]
pub fn file_system_of(path: &Path) -> Option<MountEntry> {
    mount_of(&resolved(path), &mountinfo::all().ok()?).cloned()
}

/// Names the mount that `path` is on, by its mount point and the directory that is mounted there. A new
/// file system in the same place has the same identity, and whatever a mount usually hides has another.
#[must_use]
pub fn identity(path: &Path) -> Option<String> {
    let mount = file_system_of(path)?;
    serde_json::to_string(&[mount.dir.to_string_lossy(), mount.root.to_string_lossy()]).ok()
}

/// The path of `path` within its file system.
pub(crate) fn place_of(path: &Path) -> Option<PathBuf> {
    let mount = file_system_of(path)?;
    Some(mount.root.join(resolved(path).strip_prefix(&mount.dir).ok()?))
}

/// Resolves symbolic links in the part of `path` that exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for dir in path.ancestors() {
        if let (Ok(real), Ok(rest)) = (dir.canonicalize(), path.strip_prefix(dir)) {
            return if rest.as_os_str().is_empty() { real } else { real.join(rest) };
        }
    }
    path
}

/// The mount that contains `path`. Of two mounts on one directory, the later hides the earlier.
fn mount_of<'a>(path: &Path, mounted: &'a [MountEntry]) -> Option<&'a MountEntry> {
    let on = mounted.iter().filter(|mount| path.starts_with(&mount.dir));
    on.max_by_key(|mount| mount.dir.as_os_str().len())
}

/// Returns the deepest mount point in `table` that contains `path` and lies below the mount `on`.
fn expected_by_fstab(path: &Path, table: &[u8], on: &MountEntry) -> Option<PathBuf> {
    let wanted = fstab_mount_points(table)
        .filter(|dir| path.starts_with(dir) && dir.starts_with(&on.dir) && *dir != on.dir);
    wanted.max_by_key(|dir| dir.as_os_str().len())
}

/// The mount points that `table`, in fstab(5) format, mounts at boot.
fn fstab_mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    table.split(|&byte| byte == b'\n').filter_map(|line| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.next().filter(|device| !device.starts_with(b"#"))?;
        let dir = unescaped(fields.next()?);
        let options = fields.nth(1).unwrap_or_default();
        let by_hand = options.split(|&byte| byte == b',').any(|option| option == b"noauto");
        (dir.is_absolute() && !by_hand).then_some(dir)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"# <file system> <mount point> <type> <options>\n\
        UUID=1 / ext4 defaults 0 1\n\
        UUID=2\t/srv/a\\040disk\text4\tnofail 0 2\n\
        UUID=3 /srv ext4 defaults 0 2\n\
        UUID=4 /usb ext4 noauto,user 0 0\n\
        UUID=5 none swap sw 0 0\n\n";

    fn missing_with(path: &str, points: &[&str]) -> Option<String> {
        let mounted = |dir: &&str| MountEntry {
            numbers: (8, 1),
            root: "/".into(),
            dir: dir.into(),
            kind: "ext4".to_owned(),
            what: "/dev/x".to_owned(),
        };
        let mounted: Vec<MountEntry> = points.iter().map(mounted).collect();
        let on = mount_of(Path::new(path), &mounted).unwrap();
        let dir = expected_by_fstab(Path::new(path), TABLE, on)?;
        Some(dir.to_str().unwrap().to_owned())
    }

    #[test]
    fn fstab_reveals_a_missing_mount() {
        let disk = "/srv/a disk";
        for (path, there, missing) in [
            ("/srv/a disk/node", &["/", "/srv"][..], Some("/srv/a disk")),
            ("/srv/a disk", &["/", "/srv", disk], None),
            ("/srv/a disk", &["/", disk], None),
            ("/srv/other", &["/"], Some("/srv")),
            ("/srv/other", &["/", "/srv"], None),
            ("/srv/mine/node", &["/", "/srv/mine"], None),
            ("/var/lib/holdfast", &["/"], None),
            ("/srvx", &["/"], None),
            ("/usb/node", &["/"], None),
            ("/none", &["/"], None),
        ] {
            assert_eq!(missing_with(path, there).as_deref(), missing, "{path} {there:?}");
        }
    }

    #[test]
    fn a_marker_next_to_an_ancestor_reveals_a_missing_mount() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().canonicalize().unwrap().join("disk");
        let data = disk.join("deep/data");
        assert_eq!(missing(&data), None);
        for _ in 0..2 {
            put_mark(&disk).unwrap();
            let found = missing(&data).unwrap();
            assert_eq!(found.mount_point, disk);
            assert!(found.to_string().contains("/.disk.holdfast"), "{found}");
        }
        assert_eq!(missing(&dir.path().join("other")), None);
    }

    #[test]
    fn symlinks_are_resolved_in_the_existing_part_of_a_path() {
        let dir = tempfile::tempdir().unwrap();
        let real = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink(&real, real.join("link")).unwrap();
        assert_eq!(resolved(&real.join("link/not/there")), real.join("not/there"));
        assert_eq!(resolved(&real.join("link")), real);
    }
}
