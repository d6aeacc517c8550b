//! The registry of this machine's devices. Each helper writes its device's files in
//! `/run/holdfast/device`, and other processes read them.
//!
//! | file | |
//! |---|---|
//! | `NAME.json` | the [`DeviceRecord`] |
//! | `NAME.lock` | locked while the helper lives, however it ends |
//! | `NAME.client` | the client id of all helpers of the volume on this machine, in decimal |
//! | `NAME.turn` | locked while a command changes the device |
//! | `NAME.claim` | locked while a command gets the attachment for the device |
//! | `NAME.use` | locked while a command formats, unlocks or mounts the device |
//! | `NAME.trim` | locked during a step of a trim, and during an unmount |
//! | `NAME.log` | the helper's log, unless a service manager has it |
//! | `NAME.sock` | where a successor asks the helper for the device |
//! | `NAME.growth` | why the file system could not be expanded, until a later attempt succeeds |

use crate::{Error, Source, luks, nvme, sysfs, udev};
use holdfast_block::ClientIdentity;
use holdfast_io::mountinfo;
use rustix::{
    fs::{FlockOperation, flock},
    time::{ClockId, clock_gettime},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{fs::PermissionsExt as _, net::UnixListener},
    },
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The registry's directory. Like the devices, it does not survive a reboot.
const DIR: &str = "/run/holdfast/device";
/// Longer socket names are truncated and given a checksum, because a socket's path is limited to
/// 107 bytes. A `VOLUME@SNAPSHOT` name can exceed that.
const SOCKET_NAME_BYTES_MAX: usize = 80;
/// The directory of the symbolic links to devices.
pub(crate) const NAMES: &str = "/dev/holdfast";

/// The kernel interface that implements a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeviceKind {
    /// The kernel's NBD client, which has its sockets from the helper.
    Nbd,
    /// A loop device over a file that the helper serves.
    Fuse,
    /// The kernel's driver for block devices in user space. Older releases cannot read its record,
    /// so it is used only on request.
    Ublk,
    /// The kernel's NVMe/TCP host, which is the default for striped volumes.
    Nvme,
}

impl DeviceKind {
    /// Returns the name that tables show.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Nbd => "nbd",
            Self::Fuse => "fuse",
            Self::Ublk => "ublk",
            Self::Nvme => "nvme",
        }
    }

    /// Whether a device keeps its requests while it has no helper, so that a new one can recover it.
    #[must_use]
    pub fn outlives_helper(self) -> bool {
        self != Self::Fuse
    }
}

/// The specification of the device that a helper creates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceSpec {
    /// Where the volume is served, and under which attachment.
    pub source: Source,
    /// The volume's id.
    pub volume_id: String,
    /// The volume's size when it was last queried.
    pub size_bytes: u64,
    /// The management API where the volume was attached.
    pub api: String,
    /// The kernel interface to use. `None` selects the best available one.
    pub kind: Option<DeviceKind>,
    /// The kernel's NBD client gets the node's own socket where that is safe.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub direct: bool,
    /// The seconds that I/O waits for an unavailable volume before it fails. `None` means no limit.
    pub wait_s: Option<u64>,
    /// The node that serves this device read-only while another node holds the attachment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reader: Option<String>,
}

/// The state of the connection between a device and its volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "state")]
pub enum LinkState {
    /// A node serves the volume.
    Connected,
    /// The volume is unavailable, and I/O waits.
    Waiting {
        /// The start of the wait, in seconds since the Unix epoch.
        since: u64,
        /// The reason why the volume is unavailable.
        why: String,
    },
    /// The device has failed permanently.
    Over {
        /// The reason for the permanent failure.
        why: String,
    },
}

/// A device, as its helper last described it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRecord {
    /// The specification with which the helper was started.
    pub order: DeviceSpec,
    /// The helper's process id.
    pub helper: u32,
    /// The supervisor in whose PID namespace that process runs. Supervisors that cannot hand over
    /// do not set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub supervisor: Option<u64>,
    /// The kernel interface in use.
    pub kind: DeviceKind,
    /// The device node, such as `/dev/nbd0`, `/dev/ublkb0` or `/dev/loop0`.
    pub device: PathBuf,
    /// The state of the connection to the volume.
    pub link: LinkState,
    /// Why the device is of a slower kind than its volume could use, unless the user chose the kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<String>,
}

/// A device's record, with its current mounts and the state of its helper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedDevice {
    /// The stable path, `/dev/holdfast/NAME`.
    pub name: PathBuf,
    /// The record that the helper last published.
    #[serde(flatten)]
    pub record: DeviceRecord,
    /// Whether the helper process is running.
    pub helper_lives: bool,
    /// The device's mount points.
    pub mounted: Vec<PathBuf>,
    /// The decrypted device, if the volume uses LUKS and is unlocked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plain: Option<PathBuf>,
}

impl ListedDevice {
    /// Returns the device that applications use, which is the decrypted one if there is one.
    #[must_use]
    pub fn top(&self) -> &Path {
        self.plain.as_ref().unwrap_or(&self.record.device)
    }

    /// Returns whether I/O completes or waits, possibly for a new helper, instead of failing.
    #[must_use]
    pub fn works(&self) -> bool {
        (self.helper_lives || self.record.kind.outlives_helper())
            && !matches!(self.record.link, LinkState::Over { .. })
    }

    /// Returns why the device will never serve I/O again, if that is certain. Unlike
    /// [`Self::works`], this does not take an unreadable lock file for a dead helper.
    #[must_use]
    pub fn loss(&self) -> Option<&str> {
        if !self.helper_lives && !self.is_abandoned_loop_device() {
            return None;
        }
        match &self.record.link {
            LinkState::Over { why } => Some(why),
            _ => (!self.helper_lives).then_some("its helper process has exited"),
        }
    }

    /// Whether the helper has certainly exited, and the kernel has not given the device's number to
    /// something else since.
    pub(crate) fn is_abandoned_loop_device(&self) -> bool {
        self.record.has_own_file() == Some(true)
            && is_locked(&self.record.order.source.volume) == Some(false)
    }
}

/// Returns the seconds since the Unix epoch.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the time is only displayed, or schedules trims")]
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs()
}

/// Returns the stable path of a volume's device.
pub(crate) fn name_of(volume: &str) -> PathBuf {
    Path::new(NAMES).join(volume)
}

/// Returns the path of a volume's registry file with the extension `kind`.
pub(crate) fn file(volume: &str, kind: &str) -> PathBuf {
    let is_socket = matches!(kind, "sock" | "bind");
    if is_socket && volume.len() > SOCKET_NAME_BYTES_MAX {
        let digest = crc32c::crc32c(volume.as_bytes());
        return Path::new(DIR).join(format!("{volume:.70}~{digest:08x}.{kind}"));
    }
    Path::new(DIR).join(format!("{volume}.{kind}"))
}

/// A lock on a file, until it is dropped or its process ends.
#[derive(Debug)]
pub(crate) struct Lock(File);

/// Every duplicate of the descriptor holds the lock, also in another process.
impl AsFd for Lock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<OwnedFd> for Lock {
    fn from(locked: OwnedFd) -> Self {
        Self(locked.into())
    }
}

impl Lock {
    /// Takes the lock that serialises changes to a volume's device, and waits for it if necessary.
    pub(crate) fn turn(volume: &str) -> Result<Self, Error> {
        Self::wait_for(volume, "turn", "change")
    }

    fn wait_for(volume: &str, kind: &str, holder: &str) -> Result<Self, Error> {
        let lock = open(volume, kind).and_then(|file| {
            if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
                let name = format!("another {holder} of the device of volume {volume}");
                let lock = || flock(&file, FlockOperation::LockExclusive);
                crate::overdue::watch(name, Vec::new(), lock)?;
            }
            Ok(Self(file))
        });
        lock.map_err(Error::system(format!("lock the device of volume {volume}")))
    }

    /// Takes the helper's lock, or returns `None` if another process holds it.
    pub(crate) fn helper(volume: &str) -> io::Result<Option<Self>> {
        Self::try_take(open(volume, "lock")?)
    }

    /// Takes the lock that keeps trims and unmounts apart, or returns `None` if it is held.
    pub(crate) fn trim(volume: &str) -> io::Result<Option<Self>> {
        Self::try_take(open(volume, "trim")?)
    }

    /// Takes the lock with which commands take turns to format, unlock or mount a device.
    pub(crate) fn usage(volume: &str) -> Result<Self, Error> {
        Self::wait_for(volume, "use", "mount")
    }

    /// Takes that lock, or returns `None` if a command holds it.
    pub(crate) fn unused(volume: &str) -> io::Result<Option<Self>> {
        Self::try_take(open(volume, "use")?)
    }

    fn try_take(file: File) -> io::Result<Option<Self>> {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Self(file))),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// The right to attach a volume to this machine. Two commands would end each other's attachment.
#[derive(Debug)]
pub struct Claim {
    _lock: Lock,
}

impl Claim {
    /// Waits until no other command on this machine attaches the volume.
    ///
    /// # Errors
    /// The lock file cannot be opened.
    pub fn take(volume: &str) -> Result<Self, Error> {
        Ok(Self { _lock: Lock::wait_for(volume, "claim", "attach")? })
    }
}

fn open(volume: &str, kind: &str) -> io::Result<File> {
    fs::create_dir_all(DIR)?;
    File::options().create(true).truncate(false).write(true).open(file(volume, kind))
}

/// Listens on `NAME.sock`, which only root may use. The caller holds the lock of that name.
pub(crate) fn listen(name: &str) -> io::Result<UnixListener> {
    let new = file(name, "bind");
    let _ = fs::remove_file(&new);
    let listener = UnixListener::bind(&new)?;
    fs::set_permissions(&new, Permissions::from_mode(0o600))?;
    fs::rename(new, file(name, "sock"))?;
    Ok(listener)
}

/// Returns the nanoseconds since the machine booted.
pub(crate) fn uptime_ns() -> io::Result<u64> {
    let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).map_err(io::Error::other)?;
    Ok(uptime.as_nanos() as u64)
}

/// Returns the identity of a volume's helper, whose lock the caller holds.
///
/// The kernel may still retransmit the writes of a helper that was killed. Its successor fences
/// them by using the same client id. Generations start at the nanoseconds since boot, which no
/// predecessor can have reached by reconnecting.
pub(crate) fn identity(volume: &str) -> io::Result<ClientIdentity> {
    let client = match client(volume) {
        Some(client) => client,
        None => {
            let client = ClientIdentity::random().client;
            fs::write(file(volume, "client"), client.to_string())?;
            client
        }
    };
    Ok(ClientIdentity { client, generation: uptime_ns()? })
}

/// Returns the client id of a volume's helpers, if there has been one.
pub(crate) fn client(volume: &str) -> Option<u64> {
    fs::read_to_string(file(volume, "client")).ok()?.parse().ok()
}

/// Returns whether the helper of a volume's device is running.
pub(crate) fn lives(volume: &str) -> bool {
    // A missing lock file means that no helper has ever run.
    is_locked(volume) == Some(true)
}

/// Returns `None` if the lock cannot be tested.
fn is_locked(name: &str) -> Option<bool> {
    match flock(File::open(file(name, "lock")).ok()?, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Some(false),
        Err(error) => (error == rustix::io::Errno::WOULDBLOCK).then_some(true),
    }
}

impl DeviceRecord {
    /// Returns whether the device is a loop device over this volume, or `None` if it has no file.
    fn has_own_file(&self) -> Option<bool> {
        let backing = sysfs::read(&self.device, "loop/backing_file").ok()?;
        let backing = backing.trim_end_matches(" (deleted)");
        Some(backing.ends_with(&format!("/holdfast:{}", self.order.source.volume)))
    }

    /// Returns whether the device is gone, and the kernel has given its number to another one. Its path
    /// and its mounts then belong to somebody else.
    pub(crate) fn is_reused(&self, helper_lives: bool) -> bool {
        let has_taken =
            |other: Self| other.device == self.device && lives(&other.order.source.volume);
        match self.kind {
            DeviceKind::Nvme => nvme::is_reused(self),
            _ if helper_lives => false,
            DeviceKind::Fuse => self.has_own_file() == Some(false),
            DeviceKind::Nbd | DeviceKind::Ublk => records()
                .filter(|other| other.order.source.volume != self.order.source.volume)
                .any(has_taken),
        }
    }

    /// Atomically replaces the record in the registry.
    pub(crate) fn publish(&self) -> io::Result<()> {
        let volume = &self.order.source.volume;
        let new = file(volume, "new");
        fs::write(&new, serde_json::to_vec_pretty(self)?)?;
        fs::rename(new, file(volume, "json"))
    }
}

/// Reads a device's record, which is much cheaper than [`find`].
pub(crate) fn record(volume: &str) -> Option<DeviceRecord> {
    serde_json::from_slice(&fs::read(file(volume, "json")).ok()?).ok()
}

/// Returns the device of a volume, if it has one on this machine.
#[must_use]
pub fn find(volume: &str) -> Option<ListedDevice> {
    let record = record(volume)?;
    let helper_lives = lives(volume);
    let plain = luks::plain(&record);
    let mounted = mountinfo::of_device(plain.as_ref().unwrap_or(&record.device));
    let is_own = plain.is_some() || !record.is_reused(helper_lives);
    let mounted = mounted.into_iter().filter(|_| is_own).map(|mount| mount.dir).collect();
    Some(ListedDevice { name: name_of(volume), record, helper_lives, mounted, plain })
}

/// Returns all devices of this machine, sorted by name.
#[must_use]
pub fn list() -> Vec<ListedDevice> {
    volumes().iter().filter_map(|name| find(name)).collect()
}

/// The devices that have a [`ListedDevice::loss`]. This is cheap while there are none.
#[must_use]
pub fn lost() -> Vec<ListedDevice> {
    let is_over = |it: DeviceRecord| matches!(it.link, LinkState::Over { .. });
    let suspects = volumes().into_iter().filter(|it| !lives(it) || record(it).is_some_and(is_over));
    suspects.filter_map(|volume| find(&volume)).filter(|device| device.loss().is_some()).collect()
}

/// Returns the volume, the kind and the reason of each device that has fallen back to a slower kind.
pub fn fallbacks() -> impl Iterator<Item = (String, DeviceKind, String)> {
    records().filter_map(|it| {
        // A helper before release 0.8 recorded no reason.
        let lacks_nbd = it.kind == DeviceKind::Fuse && it.order.kind.is_none();
        let implied = lacks_nbd.then(|| "the kernel module nbd is unavailable".to_owned());
        Some((it.order.source.volume, it.kind, it.fallback.or(implied)?))
    })
}

/// Reads the records of all devices, which is much cheaper than [`list`].
pub(crate) fn records() -> impl Iterator<Item = DeviceRecord> {
    volumes().into_iter().filter_map(|volume| record(&volume))
}

/// Returns the names of the volumes that have a device record.
pub(crate) fn volumes() -> Vec<String> {
    names_with(".json")
}

/// The sorted names that have a file with this suffix.
pub(crate) fn names_with(suffix: &str) -> Vec<String> {
    let files = fs::read_dir(DIR).into_iter().flatten().flatten();
    let names =
        files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(suffix)?.to_owned()));
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// Forgets the device of a volume. The locks stay, because another process may wait for one, and so
/// does the client id.
pub(crate) fn forget(volume: &str) {
    nvme::remove_node(volume);
    udev::forget(volume);
    // Some of these files may not exist, so errors are ignored.
    let files = ["json", "log", "sock", "growth"].map(|kind| file(volume, kind));
    for gone in [name_of(volume)].into_iter().chain(files) {
        let _ = fs::remove_file(gone);
    }
}
