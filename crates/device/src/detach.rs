//! Removes devices, and cleans up after helpers that have died.

use crate::{
    DeviceKind, Error, LinkState, ListedDevice,
    attach::needs_root,
    attach::restart,
    filesystem::unmount,
    loop_limit, luks,
    netlink::{Nbd, index_of},
    nvme,
    registry::{self, Lock},
    source::ConnectFailure,
    supervisor::{self, Request},
};
use holdfast_frontend::nbd::Mode as Format;
use holdfast_io::{loop_device, ublk};
use rustix::{
    fs::{Mode, OFlags, open},
    io::Errno,
    process::{Pid, Signal, kill_process},
};
use std::{
    fs, io,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    thread::{self, sleep},
    time::{Duration, Instant},
};

/// The longest wait for a helper to exit. It takes longer only while its device is open.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval while a command waits for a helper.
pub(crate) const HELPER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Unmounts and removes a volume's device. Returns its state before the removal, or `None` if there
/// is no device. `force` discards unwritten data, and proceeds even if the device is in use.
///
/// # Errors
/// The process is not root, or the device is in use.
pub fn detach(volume: &str, force: bool) -> Result<Option<ListedDevice>, Error> {
    needs_root()?;
    if force && let Some(device) = registry::find(volume) {
        // The command that holds the lock may be blocked on I/O, which this signal fails.
        tell(&device, Signal::INT);
    }
    let _turn = Lock::turn(volume)?;
    let Some(device) = registry::find(volume) else {
        registry::forget(volume);
        return Ok(None);
    };
    if let LinkState::Waiting { why, .. } = &device.record.link
        && device.helper_lives
        && !force
    {
        let why = format!("its I/O is waiting for the volume: {why}");
        return Err(Error::InUse { device: device.name, why });
    }
    let alone = Lock::unused(volume).map_err(Error::system("lock the device"))?;
    if alone.is_none() && !force {
        let why = "another command is formatting or mounting it".to_owned();
        return Err(Error::InUse { device: device.name, why });
    }
    // The mounts may have changed before that lock was taken.
    let device = registry::find(volume).unwrap_or(device);
    clear(&device, force)?;
    Ok(Some(device))
}

/// Removes a device that was created for a mount which has been refused. Returns `None`, and keeps the
/// device, if another command has mounted it meanwhile, or is doing so.
///
/// # Errors
/// The same as for [`detach`].
pub fn withdraw(volume: &str) -> Result<Option<ListedDevice>, Error> {
    let alone = Lock::unused(volume).map_err(Error::system("lock the device"))?;
    let is_unused =
        alone.is_some() && registry::find(volume).is_some_and(|it| it.mounted.is_empty());
    // No data is unwritten, and a probe by udev must not prevent the removal.
    if is_unused { detach(volume, true) } else { Ok(None) }
}

/// Removes a device in an order that loses no data, unless `force` is set. The removal is also
/// forced if the device has lost its volume, because nothing can be written back then.
pub(crate) fn clear(device: &ListedDevice, force: bool) -> Result<(), Error> {
    let record = &device.record;
    // An NVMe device is removed by its name, which is safe whoever has its number.
    if record.kind != DeviceKind::Nvme && record.is_reused(device.helper_lives) {
        registry::forget(&record.order.source.volume);
        return Ok(());
    }
    let in_use = |why: &str| Error::InUse { device: device.name.clone(), why: why.to_owned() };
    let force = match record.kind {
        _ if force || matches!(record.link, LinkState::Over { .. }) => true,
        _ if device.helper_lives => false,
        DeviceKind::Fuse => true,
        DeviceKind::Nbd | DeviceKind::Nvme | DeviceKind::Ublk => match connect_directly(device) {
            Ok(true) => false,
            Ok(false) => return clear(&with_new_helper(device)?, false),
            Err(ConnectFailure::AttachmentEnded(_)) => true,
            Err(ConnectFailure::Unavailable(why)) => {
                return Err(in_use(&format!("its I/O is waiting for the volume: {why}")));
            }
        },
    };
    // Remove a device that has no helper before unmounting it. Otherwise its requests would block,
    // and so would the unmount.
    let ends_first = force && record.kind.outlives_helper() && !device.helper_lives;
    if ends_first {
        end_without_helper(device);
    } else if force {
        tell(device, Signal::INT);
    }
    // Thaw first. A frozen file system would keep the device busy after the unmount, and would have
    // no mount point through which to thaw it.
    crate::freeze::thaw_abandoned();
    let _no_trim = (!force).then(|| crate::trim::suspend(&record.order.source.volume));
    for dir in &device.mounted {
        unmount(dir, force).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => in_use(&format!("files on {} are open", dir.display())),
            _ => Error::system(format!("unmount {}", dir.display()))(error),
        })?;
    }
    if device.plain.is_some() {
        luks::lock(record, force)?;
    }
    // Other mounts, volume groups and swap hold a device exclusively, so `O_EXCL` detects them.
    let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC;
    if !force && open(&record.device, flags, Mode::empty()).is_err_and(|error| error == Errno::BUSY)
    {
        return Err(in_use("another mount, a volume group or swap is using it"));
    }
    // The kernel cannot defer the removal of a ublk or NVMe device until it is closed, so refuse to
    // detach one that is open.
    if !force
        && matches!(record.kind, DeviceKind::Ublk | DeviceKind::Nvme)
        && is_open(&record.device)
    {
        return Err(in_use("a process has it open"));
    }
    tell(device, Signal::TERM);
    let until = Instant::now() + EXIT_TIMEOUT;
    let volume = &record.order.source.volume;
    while registry::lives(volume) {
        if Instant::now() > until {
            if !force {
                return Err(in_use(
                    "a process has it open; it will be removed when that process closes it",
                ));
            }
            if Instant::now() > until + EXIT_TIMEOUT {
                return Err(in_use("its helper process does not exit"));
            }
            tell(device, Signal::KILL);
        }
        sleep(HELPER_POLL_INTERVAL);
    }
    if record.kind == DeviceKind::Fuse {
        reset_loop_limit(device);
    }
    if !device.helper_lives && !ends_first {
        end_without_helper(device);
    }
    registry::forget(volume);
    Ok(())
}

/// Does what a helper that was killed has left undone.
fn reset_loop_limit(device: &ListedDevice) {
    let path = &device.record.device;
    // A loop device keeps its file while it is open, so its number cannot be reused meanwhile.
    let _open = fs::File::open(path);
    if device.is_abandoned_loop_device() {
        loop_limit::reset(path);
    } else {
        loop_limit::reset_if_unused(path);
    }
}

/// Returns whether a process in this PID namespace has `device` open.
fn is_open(device: &Path) -> bool {
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let mut descriptors = entries("/proc".into()).flat_map(|it| entries(it.path().join("fd")));
    // Compare only file names, because an NVMe device has a second node (see `nvme::copy_node`).
    let is_device =
        |path: PathBuf| path.starts_with("/dev") && path.file_name() == device.file_name();
    descriptors.any(|it| fs::read_link(it.path()).is_ok_and(is_device))
}

fn with_new_helper(device: &ListedDevice) -> Result<ListedDevice, Error> {
    let order = &device.record.order;
    restart(&device.record)?;
    let taken_up = registry::find(&order.source.volume).filter(|device| device.helper_lives);
    taken_up
        .ok_or_else(|| Error::Helper("the device's helper process exited immediately".to_owned()))
}

fn end_without_helper(device: &ListedDevice) {
    let path = &device.record.device;
    let gone = match (device.record.kind, index_of(path)) {
        (DeviceKind::Ublk, _) => registry::client(&device.record.order.source.volume)
            .and_then(|owner| ublk::Device::find(path, owner))
            .map_or(Ok(()), ublk::Device::remove),
        (DeviceKind::Nvme, _) => nvme::disconnect(&device.record.order),
        (_, Some(index)) => Nbd::open().and_then(|nbd| nbd.disconnect(index)),
        // While the device is open, its number cannot pass to another volume.
        (_, None) => {
            fs::File::open(path).and_then(|_open| match device.is_abandoned_loop_device() {
                true => loop_device::lift(path),
                false => Ok(()),
            })
        }
    };
    // The device may be gone by now, or its number may have been reused.
    if let Err(error) = gone {
        tracing::debug!(%error, "cannot remove {}; it may be gone already", path.display());
    }
}

/// Connects the kernel's NBD client to the node, so that pending writes complete without a helper.
/// Returns false if the node is available but the device needs a helper, because it uses ublk,
/// NVMe or TLS.
fn connect_directly(device: &ListedDevice) -> Result<bool, ConnectFailure> {
    let record = &device.record;
    let connect = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| ConnectFailure::Unavailable(error.to_string()))?.block_on(async {
            let (stream, _) = record.order.source.connect(Format::Simple).await?;
            if stream.is_tls() || record.kind != DeviceKind::Nbd {
                return Ok(false);
            }
            let taken = Nbd::open().and_then(|nbd| {
                nbd.reconnect(index_of(&record.device).ok_or(Errno::NODEV)?, stream.as_fd())
            });
            taken.map(|()| true).map_err(|error| ConnectFailure::AttachmentEnded(error.to_string()))
        })
    };
    // Use a new thread, because the caller's may already be inside a tokio runtime.
    thread::scope(|scope| scope.spawn(connect).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(crate) fn tell(device: &ListedDevice, told: Signal) {
    let volume = &device.record.order.source.volume;
    if !supervisor::is_there() {
        return signal(volume, told);
    }
    // The caller waits for the signal's effect, and reports an error if there is none.
    if let Err(error) =
        supervisor::ask(&Request::Tell { volume: volume.clone(), signal: told.as_raw() })
    {
        tracing::debug!(volume, %error, "cannot signal the device's helper process");
    }
}

/// Signals a helper directly. The caller must be in the helper's PID namespace.
pub(crate) fn signal(volume: &str, signal: Signal) {
    let record = registry::record(volume).filter(|_| registry::lives(volume));
    if let Some(pid) = record.and_then(|record| Pid::from_raw(record.helper.cast_signed())) {
        // This fails if the helper has just exited, which is harmless.
        let _ = kill_process(pid, signal);
    }
}
