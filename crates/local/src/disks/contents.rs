//! Finds out what is at the path of a disk that has not opened, and changes nothing there.

use super::{DiskSize, check_new_disk, is_device_name, signatures};
use crate::{
    config::DiskConfig,
    data_dir::if_found,
    disk_format::check_device,
    known_disks::{KnownDisks, is_blank},
    mounts,
};
use holdfast_io::dirlock::LOCK_FILE;
use holdfast_replica::{StoreError, disk_ids_at, drive_of_further_parts};
use holdfast_types::DriveId;
use std::{fs, io, path::Path};

/// What a path holds. Only [`Self::Empty`] is evidence of a wipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// A device that a format would accept, or an empty or absent directory on the recorded mount.
    Empty,
    /// A directory with only the files of a disk, and without a superblock.
    Leftovers,
    /// This disk, or a part of it.
    Disk(DriveId),
    /// Other data, or the remains of a disk.
    Foreign,
    Unreadable,
    /// The device does not exist, or the directory is not known to be on its usual mount.
    Missing,
}

impl Contents {
    /// Inspects a path at which the node has had a disk. This call blocks.
    #[must_use]
    pub fn at(path: &Path, known: &KnownDisks) -> Self {
        inspect(path, known).unwrap_or(Self::Unreadable)
    }
}

/// The capacity that a disk would have on a device, which is 0 if the device is unreadable. A directory
/// has `None`, because a new file system may differ in size. This call blocks.
#[must_use]
pub fn device_capacity_bytes(config: &DiskConfig) -> Option<u64> {
    let is_device = fs::metadata(&config.path).is_ok_and(|it| !it.is_dir());
    is_device.then(|| DiskSize::of(config).map_or(0, |it| it.capacity_bytes))
}

fn inspect(path: &Path, known: &KnownDisks) -> io::Result<Contents> {
    let whole = disk_ids_at(path)?.first().map(|it| it.drive());
    if let Some(drive) = whole.or_else(|| drive_of_further_parts(path)) {
        return Ok(Contents::Disk(drive));
    }
    match if_found(fs::metadata(path))? {
        Some(found) if !found.is_dir() => inspect_device(path),
        None if is_device_name(path) => Ok(Contents::Missing),
        _ => inspect_directory(path, known),
    }
}

fn inspect_device(path: &Path) -> io::Result<Contents> {
    // These checks only read. The last one opens the device exclusively, which could disturb its user.
    if !signatures(path)?.is_empty() || !is_blank(path) {
        return Ok(Contents::Foreign);
    }
    Ok(match check_device(path, &[]) {
        Ok(()) => Contents::Empty,
        Err(StoreError::Occupied { .. }) => Contents::Foreign,
        Err(_) => Contents::Unreadable,
    })
}

fn inspect_directory(path: &Path, known: &KnownDisks) -> io::Result<Contents> {
    // A mount may have neither a marker nor a line in fstab, so only the record proves its presence.
    let recorded = known.at(path).and_then(|drive| known.mount_of(drive));
    if recorded.is_none() || recorded != mounts::identity(path) || mounts::check(path).is_err() {
        return Ok(Contents::Missing);
    }
    for entry in if_found(fs::read_dir(path))?.into_iter().flatten() {
        let name = entry?.file_name();
        if name != LOCK_FILE && name != "lost+found" {
            return Ok(check_new_disk(path).map_or(Contents::Foreign, |()| Contents::Leftovers));
        }
    }
    Ok(Contents::Empty)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::known_disks::FILE;

    const DRIVE: DriveId = DriveId::from_u128(1);

    #[test]
    fn a_directory_is_empty_only_on_its_recorded_mount() {
        let dir = tempfile::tempdir().unwrap();
        let (list, disk) = (dir.path().join(FILE), dir.path().join("disk"));
        let contents = || Contents::at(&disk, &KnownDisks::load(list.clone()).unwrap());
        fs::create_dir_all(disk.join("lost+found")).unwrap();
        KnownDisks::load(list.clone()).unwrap().record([(disk.clone(), DRIVE)]).unwrap();
        assert_eq!(contents(), Contents::Empty);
        for (name, expected) in [("data", Contents::Leftovers), ("photos", Contents::Foreign)] {
            fs::write(disk.join(name), "x").unwrap();
            assert_eq!(contents(), expected);
        }
        fs::remove_dir_all(&disk).unwrap();
        assert_eq!(contents(), Contents::Empty);

        let text = fs::read_to_string(&list).unwrap();
        for other in [text.replace("[\"", "[\"/elsewhere"), text.replace("\nmount ", "\nother ")] {
            fs::write(&list, other).unwrap();
            assert_eq!(contents(), Contents::Missing);
        }
    }

    #[test]
    fn a_missing_device_and_one_with_data_are_not_empty() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownDisks::load(dir.path().join(FILE)).unwrap();
        let device = dir.path().join("device");
        fs::write(&device, vec![7; 1 << 20]).unwrap();
        assert_eq!(Contents::at(&device, &known), Contents::Foreign);
        let absent = Path::new("/dev/holdfast-no-such-device");
        assert_eq!(Contents::at(absent, &known), Contents::Missing);
    }
}
