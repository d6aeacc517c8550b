//! The kernel's view of a block device: its identity and its partitions.
#![allow(unsafe_code)]

use super::fingerprint::hash;
use rustix::{
    fs::{FileType, Mode, OFlags, fstat, open},
    io::Errno,
};
use std::{
    fs::read,
    io,
    mem::size_of_val,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
    ptr::from_mut,
    thread::sleep,
    time::Duration,
};

/// Identifies a device from its attachment until its removal or a reboot. A later device with the
/// same name differs, even if it is a byte-for-byte copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceInstance(pub(super) u128);

impl DeviceInstance {
    /// Returns the instance of the block device at `path`, or the default value for any other file.
    ///
    /// # Errors
    /// The device cannot be opened.
    pub fn of(path: &Path) -> io::Result<Self> {
        let device =
            open(path, OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?;
        let stat = fstat(&device)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::BlockDevice {
            return Ok(Self::default());
        }
        // Before Linux 5.15 there is no disk sequence number, so the device number must suffice.
        let count = sequence(&device).unwrap_or(0);
        let boot = read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        Ok(Self(hash([count, stat.st_rdev], &boot)))
    }
}

/// Returns the disk's sequence number, which is unique per boot and shared by its partitions.
fn sequence(device: &OwnedFd) -> Option<u64> {
    let mut count = 0u64;
    // BLKGETDISKSEQ, <linux/fs.h>.
    let request = 0x8008_1280;
    // SAFETY: the call writes a number of 64 bits to where `count` is, and the descriptor is open.
    let answer = unsafe { libc::ioctl(device.as_raw_fd(), request, from_mut(&mut count)) };
    (answer == 0).then_some(count)
}

/// The retries for a busy partition. Programs such as udev briefly open each device after a write.
const BUSY_TRIES: u32 = 20;
const BUSY_POLL: Duration = Duration::from_millis(50);
/// The maximum number of partitions per disk in Linux.
const PARTITIONS_MAX: i32 = 255;

/// `struct blkpg_partition`, <linux/blkpg.h>.
#[repr(C)]
struct BlkpgPartition {
    start: i64,
    length: i64,
    number: i32,
    names: [u8; 128],
}

/// `struct blkpg_ioctl_arg`, <linux/blkpg.h>.
#[repr(C)]
struct BlkpgRequest {
    op: i32,
    flags: i32,
    len: i32,
    data: *mut BlkpgPartition,
}

/// Removes the kernel's partitions of a device whose partition table was wiped. Otherwise they
/// would remain usable, although their space now belongs to something else.
///
/// # Errors
/// A partition is in use, or the caller is not root.
pub fn forget_partitions(device: &Path) -> io::Result<()> {
    let device = open(device, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    let mut tries = 0;
    for number in 1..=PARTITIONS_MAX {
        loop {
            match delete_partition(&device, number) {
                Ok(()) | Err(Errno::NXIO) => break,
                // The device is itself a partition, or cannot be partitioned.
                Err(Errno::INVAL | Errno::NOTTY) => return Ok(()),
                Err(Errno::BUSY) if tries < BUSY_TRIES => sleep(BUSY_POLL),
                Err(error) => return Err(error.into()),
            }
            tries += 1;
        }
    }
    Ok(())
}

fn delete_partition(device: &OwnedFd, number: i32) -> Result<(), Errno> {
    let mut partition = BlkpgPartition { start: 0, length: 0, number, names: [0; 128] };
    let len = size_of_val(&partition) as i32;
    // BLKPG_DEL_PARTITION.
    let mut request = BlkpgRequest { op: 2, flags: 0, len, data: from_mut(&mut partition) };
    // SAFETY: BLKPG (<linux/fs.h>) reads the request and the partition that it points to; both
    // live until the call has returned, have the kernel's layout, and the descriptor is open.
    match unsafe { libc::ioctl(device.as_raw_fd(), 0x1269, from_mut(&mut request)) } {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)),
    }
}
