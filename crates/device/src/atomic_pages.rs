//! Keeps the kernel from splitting a page on its way to the volume (I21, ADR 0137).
//!
//! A direct write of an aligned page stays one request if the file system stores the page in one
//! aligned run of blocks, and if the device's queue cuts requests only between pages.

use crate::{DeviceKind, Error, ListedDevice, superblock, sysfs};
use holdfast_types::ATOMIC_UNIT_BYTES;
use std::{
    fs::{self, File},
    io,
    path::Path,
};

const UNIT_KIB: u64 = ATOMIC_UNIT_BYTES as u64 >> 10;
/// The smallest memory page, each of which can take one of a request's segments.
const MEMORY_PAGE_KIB: u64 = 4;
/// The largest request of a loop device. FUSE would cut a request at 1 MiB or 256 memory pages, and
/// the block layer at the device's 128 segments. Either cut can fall inside a page.
const LOOP_REQUEST_KIB: u64 = 512;

/// The arguments for `mkfs.ext4` that make it allocate whole atomic units.
pub(crate) fn make_options() -> Vec<String> {
    let cluster_bytes = ATOMIC_UNIT_BYTES.to_string();
    ["-O", "bigalloc", "-b", "4096", "-C", &cluster_bytes].map(str::to_owned).into()
}

/// Limits the requests of a loop device to what FUSE passes on in one piece. The kernel may wait for
/// the requests in flight, so the thread that serves them must not call this.
pub(crate) fn limit_loop_requests(device: &Path) {
    sysfs::tune(device, "max_sectors_kb", &LOOP_REQUEST_KIB.to_string());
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
        let loop_kib = is_direct_loop.map_or(u64::MAX, |_| LOOP_REQUEST_KIB);
        let most_kib = loop_kib.min(segments * MEMORY_PAGE_KIB);
        (request_kib > most_kib || !request_kib.is_multiple_of(UNIT_KIB)).then(|| {
            format!(
                "its device has a max_sectors_kb of {request_kib}; set it to a multiple of \
                 {UNIT_KIB} that is at most {most_kib}"
            )
        })
    }
}

/// Whether ext4 is mounted from `device` with `data=journal`, which sends direct writes through the
/// page cache. The kernel's list includes the options that come from the superblock.
fn journals_data(device: &Path) -> io::Result<bool> {
    let name = device.canonicalize()?;
    let dir = Path::new("/proc/fs/ext4").join(name.file_name().unwrap_or_default());
    match fs::read_to_string(dir.join("options")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        options => Ok(options?.lines().any(|option| option == "data=journal")),
    }
}

/// Checks that neither the device nor the file system on it would split an aligned page. The mount
/// options are checked only while the file system is mounted.
pub(crate) fn check(device: &ListedDevice) -> Result<(), Error> {
    let cannot = || Error::system(format!("inspect {}", device.name.display()));
    let queue = Queue::of(&device.record.device, device.record.kind).map_err(cannot())?;
    let cluster_bytes = File::open(device.top()).and_then(|it| superblock::ext4_cluster_bytes(&it));
    let flaw = match cluster_bytes.map_err(cannot())? {
        _ if journals_data(device.top()).map_err(cannot())? => Some(
            "its file system has the option data=journal, which turns direct I/O off; mount it with \
             data=ordered"
                .to_owned(),
        ),
        Some(bytes) if bytes >= ATOMIC_UNIT_BYTES as u64 => queue.flaw(),
        _ => Some(format!(
            "its file system is not ext4 with clusters of {UNIT_KIB} KiB; copy the files to a new \
             volume that is formatted for atomic pages"
        )),
    };
    let volume = device.record.order.source.volume.clone();
    flaw.map_or(Ok(()), |why| Err(Error::TearsPages { volume, why }))
}

#[cfg(test)]
mod tests {
    use super::*;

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
