//! Keeps the kernel from splitting a page on its way to the volume (I21, ADR 0137).
//!
//! A direct write of an aligned page stays one request if the file system stores the page in one
//! aligned run of blocks, and if the device's queue cuts requests only between pages.

use crate::{DeviceKind, Error, ListedDevice, Mount, loop_limit, superblock, sysfs};
use holdfast_types::ATOMIC_UNIT_BYTES;
use std::{
    fs::{self, File},
    io,
    path::Path,
};

const UNIT_KIB: u64 = ATOMIC_UNIT_BYTES as u64 >> 10;
/// The smallest memory page, each of which can take one of a request's segments.
const MEMORY_PAGE_KIB: u64 = 4;

/// The arguments for `mkfs.ext4` that make it allocate whole atomic units.
pub(crate) fn make_options() -> Vec<String> {
    let cluster_bytes = ATOMIC_UNIT_BYTES.to_string();
    ["-O", "bigalloc", "-b", "4096", "-C", &cluster_bytes].map(str::to_owned).into()
}

/// The settings of a device that decide where its requests are cut.
#[derive(Clone, Copy, Debug)]
struct Queue {
    request_kib: u64,
    segments: u64,
    /// Whether a loop device uses direct I/O on its file. Other kinds have `None`.
    is_direct_loop: Option<bool>,
}

impl Queue {
    fn of(device: &Path, kind: DeviceKind) -> io::Result<Self> {
        let number = |name| sysfs::read(device, name)?.parse::<u64>().map_err(io::Error::other);
        let direct = (kind == DeviceKind::Fuse).then(|| number("loop/dio")).transpose()?;
        Ok(Self {
            request_kib: number("queue/max_sectors_kb")?,
            segments: number("queue/max_segments")?,
            is_direct_loop: direct.map(|it| it == 1),
        })
    }

    /// Returns why a page could be split, with a remedy.
    fn flaw(self) -> Option<String> {
        let Self { request_kib, segments, is_direct_loop } = self;
        if is_direct_loop == Some(false) {
            return Some("its loop device does not use direct I/O; choose another kind".to_owned());
        }
        let loop_kib = is_direct_loop.map_or(u64::MAX, |_| loop_limit::REQUEST_KIB);
        let most_kib = loop_kib.min(segments * MEMORY_PAGE_KIB);
        (request_kib > most_kib || !request_kib.is_multiple_of(UNIT_KIB)).then(|| {
            format!(
                "its device has a max_sectors_kb of {request_kib}; set it to a multiple of \
                 {UNIT_KIB} that is at most {most_kib}"
            )
        })
    }
}

/// Returns the options of the ext4 that is mounted from `device`, including those that come from its
/// superblock.
fn options_in_effect(device: &Path) -> io::Result<Option<String>> {
    let name = device.canonicalize()?;
    let dir = Path::new("/proc/fs/ext4").join(name.file_name().unwrap_or_default());
    match fs::read_to_string(dir.join("options")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        options => Ok(Some(options?.replace('\n', ","))),
    }
}

/// Whether these lists of mount options end up with `data=journal`, which sends direct writes through
/// the page cache. A later option overrides an earlier one.
fn journals_data(lists: &[&str]) -> bool {
    let mut options = lists.iter().flat_map(|list| list.split(','));
    options.rfind(|option| option.starts_with("data=")) == Some("data=journal")
}

/// Checks that neither the device nor its file system would split an aligned page under `mount`. A
/// device that `is_empty` is going to be formatted with [`make_options`]. This changes nothing.
pub(crate) fn check(device: &ListedDevice, mount: &Mount, is_empty: bool) -> Result<(), Error> {
    let volume = device.record.order.source.volume.clone();
    let flaw = flaw(device, mount, is_empty)
        .map_err(Error::system(format!("inspect {}", device.name.display())))?;
    flaw.map_or(Ok(()), |why| Err(Error::TearsPages { volume, why }))
}

fn flaw(device: &ListedDevice, mount: &Mount, is_empty: bool) -> io::Result<Option<String>> {
    let mut defaults = String::new();
    if !is_empty {
        let top = File::open(device.top())?;
        if superblock::ext4_cluster_bytes(&top)?.is_none_or(|it| it < ATOMIC_UNIT_BYTES as u64) {
            return Ok(Some(format!(
                "its file system is not ext4 with clusters of {UNIT_KIB} KiB; copy the files to a \
                 new volume that is formatted for atomic pages"
            )));
        }
        defaults = superblock::ext4_mount_options(&top)?;
    }
    // A further mount of a file system cannot change its journal mode.
    let in_effect = options_in_effect(device.top())?.unwrap_or_default();
    if journals_data(&[&defaults, mount.options.as_deref().unwrap_or_default(), &in_effect]) {
        let why = "its file system has the option data=journal, which turns direct I/O off; mount \
                   it with data=ordered";
        return Ok(Some(why.to_owned()));
    }
    Ok(Queue::of(&device.record.device, device.record.kind)?.flaw())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_journal_mode_counts() {
        assert!(journals_data(&["", "noatime,data=journal", ""]));
        assert!(journals_data(&["data=journal", "noatime,data_err=abort"]));
        assert!(!journals_data(&["data=journal", "data=ordered"]) && !journals_data(&[""]));
    }

    #[test]
    fn a_queue_must_cut_requests_by_their_size_and_between_units() {
        let is_safe = |request_kib, segments, is_direct_loop| {
            Queue { request_kib, segments, is_direct_loop }.flaw().is_none()
        };
        assert!(is_safe(128, 65535, None) && is_safe(1024, 257, None));
        assert!(is_safe(512, 128, Some(true)));
        assert!(!is_safe(1280, 128, None), "the segments run out first");
        assert!(!is_safe(1280, 65535, Some(true)), "FUSE cuts at 1 MiB");
        assert!(!is_safe(124, 65535, None) && !is_safe(512, 128, Some(false)));
    }
}
