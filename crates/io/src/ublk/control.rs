//! Creates, recovers, resizes and removes ublk devices.
#![allow(unsafe_code)]

use super::{SECTOR_BYTES, get, put, reading, writing};
use io_uring::{IoUring, opcode, squeue::Entry128, types::Fd};
use std::{
    fs::File,
    io,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

const CONTROL: &str = "/dev/ublk-control";
/// Where a container finds the `/proc` of its machine.
const HOST_PROC: &str = "/host/proc";

/// The size of `struct ublksrv_ctrl_cmd`.
const COMMAND_BYTES: u32 = 32;
const GET_DEV_INFO: u32 = reading(0x02, COMMAND_BYTES);
const ADD_DEV: u32 = writing(0x04, COMMAND_BYTES);
const DEL_DEV: u32 = writing(0x05, COMMAND_BYTES);
const START_DEV: u32 = writing(0x06, COMMAND_BYTES);
const SET_PARAMS: u32 = writing(0x08, COMMAND_BYTES);
const START_USER_RECOVERY: u32 = writing(0x10, COMMAND_BYTES);
const END_USER_RECOVERY: u32 = writing(0x11, COMMAND_BYTES);
const UPDATE_SIZE: u32 = writing(0x15, COMMAND_BYTES);

/// `UBLK_F_USER_RECOVERY` and `UBLK_F_USER_RECOVERY_REISSUE`.
const RECOVERABLE: u64 = 1 << 3 | 1 << 4;
/// `UBLK_F_UPDATE_SIZE`, which kernels before 6.16 clear.
const RESIZABLE: u64 = 1 << 10;

/// The size of `struct ublksrv_ctrl_dev_info`, and of the part of `struct ublk_params` that is set.
const STRUCTURE_BYTES: usize = 64;
/// The device id that asks the kernel to choose a free one.
const ANY_ID: u32 = u32::MAX;
/// The device's queue depth, which matches that of a loop device.
const DEPTH: u16 = 128;
/// The largest read or write. Every request in flight has a buffer of this size.
const REQUEST_BYTES_MAX: u32 = 256 << 10;
/// The largest discard or write of zeroes, which have no data.
const DISCARD_BYTES_MAX: u64 = 1 << 30;
/// The interval at which a removal is checked.
const REMOVAL_POLL: Duration = Duration::from_millis(5);

/// The parameters of a new device.
#[derive(Clone, Copy, Debug)]
pub struct Params {
    /// The size, a multiple of `block_bytes`.
    pub size_bytes: u64,
    /// The logical block size: 512 or 4096.
    pub block_bytes: u32,
    /// Whether the kernel refuses writes.
    pub read_only: bool,
    /// The number of queues. The kernel lowers it to the number of CPUs.
    pub queues: u16,
    /// An arbitrary number by which [`Device::find`] distinguishes this device from a later device
    /// with the same id.
    pub owner: u64,
}

/// A ublk device. Every method blocks, and needs `CAP_SYS_ADMIN`.
///
/// The device has no volatile cache, so its server must complete only writes that are durable.
#[derive(Clone, Copy, Debug)]
pub struct Device {
    id: u32,
    queues: u16,
    pub(super) depth: u16,
    pub(super) request_bytes_max: u32,
    flags: u64,
}

/// Returns whether the kernel's ublk driver is loaded.
#[must_use]
pub fn is_supported() -> bool {
    Path::new(CONTROL).exists()
}

impl Device {
    /// Creates a device. Its block device appears with [`Self::start`].
    ///
    /// # Errors
    /// The kernel lacks ublk or refuses io_uring.
    pub fn add(params: Params) -> io::Result<Self> {
        let mut info = vec![0; STRUCTURE_BYTES];
        put(&mut info, 0, params.queues.to_ne_bytes());
        put(&mut info, 2, DEPTH.to_ne_bytes());
        put(&mut info, 8, REQUEST_BYTES_MAX.to_ne_bytes());
        put(&mut info, 12, ANY_ID.to_ne_bytes());
        put(&mut info, 24, (RECOVERABLE | RESIZABLE).to_ne_bytes());
        put(&mut info, 32, params.owner.to_ne_bytes());
        let device = Self::of(&call(ADD_DEV, ANY_ID, 0, info)?);
        let configured = call(SET_PARAMS, device.id, 0, encode(params));
        configured.map(|_| device).inspect_err(|_| drop(device.remove()))
    }

    /// Returns the device at `path`, if it exists and was created for `owner`.
    #[must_use]
    pub fn find(path: &Path, owner: u64) -> Option<Self> {
        let id = path.to_str()?.strip_prefix("/dev/ublkb")?.parse().ok()?;
        let info = call(GET_DEV_INFO, id, 0, vec![0; STRUCTURE_BYTES]).ok()?;
        (u64::from_ne_bytes(get(&info, 32)) == owner).then(|| Self::of(&info))
    }

    fn of(info: &[u8]) -> Self {
        Self {
            id: u32::from_ne_bytes(get(info, 12)),
            queues: u16::from_ne_bytes(get(info, 0)),
            depth: u16::from_ne_bytes(get(info, 2)),
            request_bytes_max: u32::from_ne_bytes(get(info, 8)),
            flags: u64::from_ne_bytes(get(info, 24)),
        }
    }

    /// Returns the number of queues, each of which needs a thread.
    #[must_use]
    pub fn queues(self) -> u16 {
        self.queues
    }

    /// Opens the character device that all queues share.
    ///
    /// # Errors
    /// It is already open, or the device is gone.
    pub fn channel(self) -> io::Result<File> {
        File::options().read(true).write(true).open(format!("/dev/ublkc{}", self.id))
    }

    /// Returns the path of the block device.
    #[must_use]
    pub fn path(self) -> PathBuf {
        PathBuf::from(format!("/dev/ublkb{}", self.id))
    }

    /// Makes the block device appear. Another thread must serve the queue meanwhile, because the
    /// kernel reads the partition table.
    ///
    /// # Errors
    /// The device was started before.
    pub fn start(self) -> io::Result<()> {
        with_own_pid(Path::new(HOST_PROC), |pid| self.call(START_DEV, pid))
    }

    /// Prepares a device whose server has exited for a new [`Queue`](super::Queue).
    ///
    /// # Errors
    /// `ResourceBusy` until the kernel has finished with the previous server.
    pub fn begin_recovery(self) -> io::Result<()> {
        self.call(START_USER_RECOVERY, 0)
    }

    /// Releases the held requests to the queue that was opened after [`Self::begin_recovery`].
    ///
    /// # Errors
    /// The device is not being recovered.
    pub fn end_recovery(self) -> io::Result<()> {
        with_own_pid(Path::new(HOST_PROC), |pid| self.call(END_USER_RECOVERY, pid))
    }

    /// Changes the size of the block device.
    ///
    /// # Errors
    /// `Unsupported` before Linux 6.16.
    pub fn resize(self, size_bytes: u64) -> io::Result<()> {
        if self.flags & RESIZABLE == 0 {
            let why = "resizing a ublk device needs Linux 6.16; detach it and attach it again";
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        self.call(UPDATE_SIZE, size_bytes / SECTOR_BYTES)
    }

    /// Removes the device, even if it is open. Held and later requests fail.
    ///
    /// # Errors
    /// The device does not exist.
    pub fn remove(self) -> io::Result<()> {
        // The command completes only at the device's last close, so stop waiting as soon as the
        // device has left sysfs.
        let mut ring = prepare(DEL_DEV, self.id, 0, &mut [])?;
        ring.uring.submit()?;
        while Path::new(&format!("/sys/class/ublk-char/ublkc{}", self.id)).exists() {
            if let Some(result) = ring.result() {
                return result;
            }
            sleep(REMOVAL_POLL);
        }
        Ok(())
    }

    fn call(self, op: u32, data: u64) -> io::Result<()> {
        call(op, self.id, data, Vec::new()).map(drop)
    }
}

/// Runs a command that names this process. Kernels that have "ublk: validate ublk server pid" but not
/// "ublk: fix ublksrv pid handling for pid namespaces" expect its id in the initial PID namespace.
/// They refuse any other with `EINVAL` before they change the device.
fn with_own_pid(host_proc: &Path, command: impl Fn(u64) -> io::Result<()>) -> io::Result<()> {
    match command(std::process::id().into()) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            let link = host_proc.join("self").read_link().ok();
            command(link.and_then(|pid| pid.to_str()?.parse().ok()).ok_or(error)?)
        }
        result => result,
    }
}

/// Encodes `struct ublk_params` with its basic and discard parts.
fn encode(params: Params) -> Vec<u8> {
    let sectors = |bytes: u64| ((bytes / SECTOR_BYTES) as u32).to_ne_bytes();
    let mut bytes = vec![0; STRUCTURE_BYTES];
    put(&mut bytes, 0, (STRUCTURE_BYTES as u32).to_ne_bytes());
    put(&mut bytes, 4, 0b11_u32.to_ne_bytes());
    put(&mut bytes, 8, u32::from(params.read_only).to_ne_bytes());
    // The logical, physical, optimal and minimum block sizes, as powers of two.
    put(&mut bytes, 12, [params.block_bytes.ilog2() as u8, 12, 12, 12]);
    put(&mut bytes, 16, sectors(REQUEST_BYTES_MAX.into()));
    put(&mut bytes, 24, (params.size_bytes / SECTOR_BYTES).to_ne_bytes());
    // The granularity of discards, their size, the size of writes of zeroes, and one segment.
    put(&mut bytes, 44, 4096_u32.to_ne_bytes());
    put(&mut bytes, 48, sectors(DISCARD_BYTES_MAX));
    put(&mut bytes, 52, sectors(DISCARD_BYTES_MAX));
    put(&mut bytes, 56, 1_u16.to_ne_bytes());
    bytes
}

/// A ring with one command.
struct ControlRing {
    uring: IoUring<Entry128>,
    _control: File,
}

impl ControlRing {
    fn result(&mut self) -> Option<io::Result<()>> {
        let result = self.uring.completion().next()?.result();
        Some(if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(()) })
    }
}

/// Runs a command, and returns its buffer, which the kernel may have filled.
fn call(op: u32, id: u32, data: u64, mut buffer: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut ring = prepare(op, id, data, &mut buffer)?;
    loop {
        match ring.uring.submit_and_wait(1) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                // Leak the buffer, because the kernel may still be using it.
                buffer.leak();
                return Err(error);
            }
            _ => {}
        }
        if let Some(result) = ring.result() {
            return result.map(|()| buffer);
        }
    }
}

/// Queues a command without submitting it. `buffer` must stay allocated and unused until the
/// command completes.
fn prepare(op: u32, id: u32, data: u64, buffer: &mut [u8]) -> io::Result<ControlRing> {
    let control = File::options().read(true).write(true).open(CONTROL)?;
    let mut command = [0; 80];
    put(&mut command, 0, id.to_ne_bytes());
    // The command concerns no particular queue.
    put(&mut command, 4, u16::MAX.to_ne_bytes());
    if !buffer.is_empty() {
        put(&mut command, 6, (buffer.len() as u16).to_ne_bytes());
        put(&mut command, 8, (buffer.as_mut_ptr() as u64).to_ne_bytes());
    }
    put(&mut command, 16, data.to_ne_bytes());
    let entry = opcode::UringCmd80::new(Fd(control.as_raw_fd()), op).cmd(command).build();
    let mut uring = IoUring::<Entry128>::builder().build(1)?;
    // SAFETY: the only memory that the command names is `buffer`. `call` keeps it until the
    // completion or leaks it, and `remove` passes none. The descriptor lives as long as the ring.
    unsafe { uring.submission().push(&entry) }.map_err(io::Error::other)?;
    Ok(ControlRing { uring, _control: control })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_pid_is_replaced_by_that_on_the_machine() {
        let proc = tempfile::tempdir().unwrap();
        let is_accepted = |wanted: u64| {
            let refusal = || Err(io::Error::from(rustix::io::Errno::INVAL));
            with_own_pid(proc.path(), |pid| if pid == wanted { Ok(()) } else { refusal() }).is_ok()
        };
        assert!(!is_accepted(5_000_000));
        std::os::unix::fs::symlink("5000000", proc.path().join("self")).unwrap();
        assert!(is_accepted(5_000_000) && is_accepted(std::process::id().into()));
    }
}
