//! Loop devices: block devices over an open file (loop(4), `<linux/loop.h>`).
#![allow(unsafe_code)]

use rustix::{
    fs::{FileType, Mode, OFlags, fstat, major, makedev, minor, mknodat, open},
    io::Errno,
};
use std::{
    fs::read_to_string,
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::{Path, PathBuf},
    ptr::{from_mut, null_mut},
    thread::sleep,
    time::Duration,
};

/// The control device, which finds free loop devices.
const CONTROL: &str = "/dev/loop-control";
/// The number of attempts, since another process may claim a free device first.
const TRIES: u32 = 64;
/// The pause after such a claim. A process that only changes the device's settings leaves it free.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

const LOOP_CLR_FD: libc::Ioctl = 0x4c01;
const LOOP_SET_CAPACITY: libc::Ioctl = 0x4c07;
const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;

const LO_FLAGS_READ_ONLY: u32 = 1;
const LO_FLAGS_DIRECT_IO: u32 = 16;

/// `struct loop_info64`.
#[repr(C)]
#[derive(Clone, Copy)]
struct LoopInfo {
    device: u64,
    inode: u64,
    rdevice: u64,
    offset: u64,
    size_limit: u64,
    number: u32,
    encrypt_type: u32,
    encrypt_key_size: u32,
    flags: u32,
    file_name: [u8; 64],
    crypt_name: [u8; 64],
    encrypt_key: [u8; 32],
    init: [u64; 2],
}

/// `struct loop_config`.
#[repr(C)]
struct LoopConfig {
    fd: u32,
    block_size: u32,
    info: LoopInfo,
    reserved: [u64; 8],
}

/// Attaches a loop device to a whole file, and returns its path. It uses direct I/O, so that data
/// is not cached twice. `name` is what `losetup` shows.
///
/// # Errors
/// The caller is not root, loop devices are unavailable, or the kernel is older than 5.8.
pub fn lay(file: impl AsFd, name: &str, block_bytes: u32, read_only: bool) -> io::Result<PathBuf> {
    let control = open(CONTROL, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    let mut file_name = [0; 64];
    // Leave the last byte as the NUL terminator.
    let shown = &name.as_bytes()[..name.len().min(63)];
    file_name[..shown.len()].copy_from_slice(shown);
    let read_only = if read_only { LO_FLAGS_READ_ONLY } else { 0 };
    for _ in 0..TRIES {
        // SAFETY: the call takes no argument, and the descriptor is open.
        let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) };
        if number < 0 {
            return Err(io::Error::last_os_error());
        }
        let path = node(number.cast_unsigned())?;
        let device = open(&path, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
        let info = LoopInfo {
            device: 0,
            inode: 0,
            rdevice: 0,
            offset: 0,
            size_limit: 0,
            number: 0,
            encrypt_type: 0,
            encrypt_key_size: 0,
            flags: LO_FLAGS_DIRECT_IO | read_only,
            file_name,
            crypt_name: [0; 64],
            encrypt_key: [0; 32],
            init: [0; 2],
        };
        let fd = file.as_fd().as_raw_fd().cast_unsigned();
        let mut config = LoopConfig { fd, block_size: block_bytes, info, reserved: [0; 8] };
        // SAFETY: the call reads a `loop_config`, which lives until it returns and has the kernel's
        // layout; both descriptors are open.
        match unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, from_mut(&mut config)) } {
            0 => return Ok(path),
            _ => match io::Error::last_os_error() {
                error if error.raw_os_error() == Some(Errno::BUSY.raw_os_error()) => {
                    sleep(RETRY_PAUSE)
                }
                error => return Err(error),
            },
        }
    }
    Err(io::Error::from(Errno::BUSY))
}

/// Detaches a loop device from its file. If it is open, this happens on the last close.
///
/// # Errors
/// The caller is not root. A device that is already detached is not an error.
pub fn lift(device: &Path) -> io::Result<()> {
    call(device, LOOP_CLR_FD)
}

/// Resizes a loop device after its file has grown.
///
/// # Errors
/// The caller is not root, or the device is not attached.
pub fn grow(device: &Path) -> io::Result<()> {
    call(device, LOOP_SET_CAPACITY)
}

fn call(device: &Path, request: libc::Ioctl) -> io::Result<()> {
    let device: OwnedFd = open(device, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    // SAFETY: neither of the requests that come here looks at its argument, and the descriptor is open.
    match unsafe { libc::ioctl(device.as_raw_fd(), request, null_mut::<u8>()) } {
        0 => Ok(()),
        _ => match io::Error::last_os_error() {
            error
                if request == LOOP_CLR_FD
                    && error.raw_os_error() == Some(Errno::NXIO.raw_os_error()) =>
            {
                Ok(())
            }
            error => Err(error),
        },
    }
}

/// Returns the path of a loop device, and creates the node if devtmpfs or udev has not.
fn node(number: u32) -> io::Result<PathBuf> {
    let path = PathBuf::from(format!("/dev/loop{number}"));
    if !path.exists() {
        let numbers = read_to_string(format!("/sys/block/loop{number}/dev"))?;
        let numbers = numbers.trim().split_once(':');
        let parsed = numbers.and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
        let (major, minor) = parsed.ok_or(Errno::INVAL)?;
        let mode = Mode::RUSR | Mode::WUSR;
        let made =
            mknodat(rustix::fs::CWD, &path, FileType::BlockDevice, mode, makedev(major, minor));
        match made {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(path)
}

/// Returns the major and minor numbers of `path`, or `None` if it is not a block device.
///
/// # Errors
/// The path is inaccessible.
pub fn numbers(path: &Path) -> io::Result<Option<(u32, u32)>> {
    let device = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let stat = fstat(device)?;
    let is_device = FileType::from_raw_mode(stat.st_mode) == FileType::BlockDevice;
    Ok(is_device.then(|| (major(stat.st_rdev), minor(stat.st_rdev))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        fs::File,
        io::{Read as _, Seek as _, SeekFrom, Write as _},
    };

    #[test]
    fn struct_layouts_match_the_kernel() {
        // The expected values come from `<linux/loop.h>`, and hold on every 64-bit architecture.
        assert_eq!((size_of::<LoopInfo>(), size_of::<LoopConfig>()), (232, 304));
    }

    #[test]
    fn a_loop_device_exposes_its_file_until_it_is_detached() {
        let mut file = tempfile::tempfile_in("/var/tmp").unwrap();
        file.set_len(1 << 20).unwrap();
        file.seek(SeekFrom::Start(4096)).unwrap();
        file.write_all(b"holdfast").unwrap();
        file.sync_all().unwrap();
        let device = lay(&file, "holdfast-test", 4096, true).unwrap();
        let seen = File::open(&device).and_then(|mut opened| {
            let mut bytes = [0; 8];
            opened.seek(SeekFrom::Start(4096))?;
            opened.read_exact(&mut bytes)?;
            Ok(bytes)
        });
        let found = numbers(&device);
        lift(&device).unwrap();
        assert_eq!(&seen.unwrap(), b"holdfast");
        assert!(found.unwrap().is_some());
        assert_eq!(numbers(Path::new("/dev/null")).unwrap(), None);
        // Detaching is idempotent.
        lift(&device).unwrap();
    }
}
