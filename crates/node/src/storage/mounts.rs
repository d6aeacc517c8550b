//! Whether the file system that belongs at a path is there.
//!
//! A disk that is mounted late, or not at all, leaves its mount point: an empty directory, on
//! which a node would begin a new life. Two things tell it from a place that is new:
//!
//! - `/etc/fstab` names a file system for it that is not mounted;
//! - a mark stands beside it: `/srv/.disk.holdfast` for `/srv/disk`. A node whose data is on a file
//!   system that that table does not mount leaves one there, if it may write there.

use crate::NotMounted;
use holdfast_io::{
    crashsafe,
    mountinfo::{self, MountEntry, unescaped},
};
use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

/// What a mark says to whoever finds it.
const MARK_TEXT: &str = "\
A file system with data of a Holdfast node is mounted beside this file. While it is not, no node
begins anew in its place. Delete this file when that data is gone for good.
";
const FSTAB: &str = "/etc/fstab";
/// File systems that are empty after each boot: what is on them is not meant to last.
const VOLATILE_FILE_SYSTEMS: [&str; 2] = ["tmpfs", "ramfs"];

/// What should be mounted at `path` or above, and is not.
pub(crate) fn missing(path: &Path) -> Option<NotMounted> {
    let path = resolved(path);
    let mounted = mountinfo::all().ok()?;
    let on = mount_of(&path, &mounted)?;
    let below = path.ancestors().take_while(|place| **place != on.dir);
    for (place, mark) in below.filter_map(|place| Some((place, mark_of(place)?))) {
        if mark.is_file() {
            let remedy = format!(
                "a file system with node data belongs there; mount it, or delete {} if it is \
                 permanently lost",
                mark.display()
            );
            return Some(NotMounted { mount_point: place.to_owned(), remedy });
        }
    }
    let mount_point = expected_by_fstab(&path, &fs::read(FSTAB).ok()?, on)?;
    let remedy =
        format!("{FSTAB} lists a file system for it; mount that file system, or remove its entry");
    Some(NotMounted { mount_point, remedy })
}

/// Leaves a mark beside the mount that `path` is on, if that can be away without the table of the
/// system saying so. What goes wrong is no reason not to serve.
pub(crate) fn mark(path: &Path) {
    let path = resolved(path);
    let Ok(mounted) = mountinfo::all() else { return };
    let Some(on) = mount_of(&path, &mounted) else { return };
    let table = fs::read(FSTAB).unwrap_or_default();
    let is_in_table = fstab_mount_points(&table).any(|place| place == on.dir);
    if on.dir.parent().is_none() || VOLATILE_FILE_SYSTEMS.contains(&on.kind.as_str()) || is_in_table
    {
        return;
    }
    if let Err(error) = put_mark(&on.dir) {
        let mount_point = on.dir.display();
        tracing::debug!(%mount_point, %error, "cannot write the mount marker; a missing mount will not be detected");
    }
}

/// Durable on return: it is for the boot after a cut of power.
fn put_mark(mount_point: &Path) -> io::Result<()> {
    match mark_of(mount_point) {
        Some(mark) if !mark.is_file() => crashsafe::atomic_write(&mark, MARK_TEXT.as_bytes()),
        _ => Ok(()),
    }
}

/// The mark of a mount point. What that is in is there when it is not.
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

/// The path without links, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for place in path.ancestors() {
        if let (Ok(real), Ok(rest)) = (place.canonicalize(), path.strip_prefix(place)) {
            return if rest.as_os_str().is_empty() { real } else { real.join(rest) };
        }
    }
    path
}

/// The mount that a path is on. Of two on the same place the later one is seen.
fn mount_of<'a>(path: &Path, mounted: &'a [MountEntry]) -> Option<&'a MountEntry> {
    let on = mounted.iter().filter(|mount| path.starts_with(&mount.dir));
    on.max_by_key(|mount| mount.dir.as_os_str().len())
}

/// The deepest place at or above `path` for which the table has a file system, and which is below
/// the mount that the path is on.
fn expected_by_fstab(path: &Path, table: &[u8], on: &MountEntry) -> Option<PathBuf> {
    let wanted = fstab_mount_points(table)
        .filter(|place| path.starts_with(place) && place.starts_with(&on.dir) && *place != on.dir);
    wanted.max_by_key(|place| place.as_os_str().len())
}

/// Where the table (fstab(5)) has the system mount something at boot.
fn fstab_mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    table.split(|&byte| byte == b'\n').filter_map(|line| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.next().filter(|device| !device.starts_with(b"#"))?;
        let place = unescaped(fields.next()?);
        let options = fields.nth(1).unwrap_or_default();
        let by_hand = options.split(|&byte| byte == b',').any(|option| option == b"noauto");
        (place.is_absolute() && !by_hand).then_some(place)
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
        let place = expected_by_fstab(Path::new(path), TABLE, on)?;
        Some(place.to_str().unwrap().to_owned())
    }

    #[test]
    fn the_table_says_what_is_missing() {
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
    fn a_mark_beside_a_place_above_is_found() {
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
    fn links_are_followed_as_far_as_they_lead() {
        let dir = tempfile::tempdir().unwrap();
        let real = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink(&real, real.join("link")).unwrap();
        assert_eq!(resolved(&real.join("link/not/there")), real.join("not/there"));
        assert_eq!(resolved(&real.join("link")), real);
    }
}
