//! What devices there are: a file for each in `/run/holdfast/device`, which its helper writes and whoever
//! wants to know reads.
//!
//! | file | |
//! |---|---|
//! | `NAME.json` | the [`DeviceRecord`] |
//! | `NAME.lock` | locked while the helper lives, however it ends |
//! | `NAME.client` | the client id of all helpers of the volume on this machine, in decimal |
//! | `NAME.turn` | locked while a command changes the device |
//! | `NAME.log` | the helper's log, unless a service manager has it |

use crate::{Error, Source, luks};
use holdfast_block::ClientIdentity;
use holdfast_io::mountinfo;
use rustix::{
    fs::{FlockOperation, flock},
    time::{ClockId, clock_gettime},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Where the files are. Gone after a restart of the machine, as the devices are.
const DIR: &str = "/run/holdfast/device";
/// Where the names of devices are.
pub(crate) const NAMES: &str = "/dev/holdfast";

/// What a device is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeviceKind {
    /// The kernel's NBD client, which has its sockets from the helper.
    Nbd,
    /// A loop device over a file that the helper serves.
    Fuse,
}

impl DeviceKind {
    /// As it is written in tables.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Nbd => "nbd",
            Self::Fuse => "fuse",
        }
    }
}

/// What a helper is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceSpec {
    /// Where the volume is served, and under which attachment.
    pub source: Source,
    /// The volume's id.
    pub volume_id: String,
    /// Its size, as it was when it was last asked for.
    pub size_bytes: u64,
    /// The management API where the volume was attached.
    pub api: String,
    /// What the device is to be made of; `None`: the best that there is.
    pub kind: Option<DeviceKind>,
    /// I/O waits for so many seconds for a node that serves the volume, and then fails; `None`: for ever.
    pub wait_s: Option<u64>,
    /// The node that serves this device read-only while another node holds the attachment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reader: Option<String>,
}

/// Between a device and its volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "state")]
pub enum LinkState {
    /// A node serves it.
    Connected,
    /// I/O waits.
    Waiting {
        /// Seconds since 1970.
        since: u64,
        /// For what.
        why: String,
    },
    /// I/O fails, for good.
    Over {
        /// The reason for the permanent failure.
        why: String,
    },
}

/// A device, as its helper last described it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRecord {
    /// What the helper was asked for.
    pub order: DeviceSpec,
    /// Its process.
    pub helper: u32,
    /// What the device is made of.
    pub kind: DeviceKind,
    /// Its node, `/dev/nbd0` or `/dev/loop0`.
    pub device: PathBuf,
    /// How it is.
    pub link: LinkState,
}

/// A device and what others have made of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListedDevice {
    /// Its name, `/dev/holdfast/NAME`.
    pub name: PathBuf,
    /// What its helper said.
    #[serde(flatten)]
    pub record: DeviceRecord,
    /// Whether the helper lives.
    pub helper_lives: bool,
    /// Where it is mounted.
    pub mounted: Vec<PathBuf>,
    /// The device with the plain text of an encrypted volume that is unlocked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plain: Option<PathBuf>,
}

impl ListedDevice {
    /// What applications and file systems use.
    #[must_use]
    pub fn top(&self) -> &Path {
        self.plain.as_ref().unwrap_or(&self.record.device)
    }

    /// Whether I/O is done, or waits. The kernel's NBD client waits for another helper.
    #[must_use]
    pub fn works(&self) -> bool {
        (self.helper_lives || self.record.kind == DeviceKind::Nbd)
            && !matches!(self.record.link, LinkState::Over { .. })
    }
}

/// Seconds since 1970.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "people read it, and nothing depends on it")]
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs()
}

/// The name of a volume's device.
pub(crate) fn name_of(volume: &str) -> PathBuf {
    Path::new(NAMES).join(volume)
}

/// A file about a volume's device.
pub(crate) fn file(volume: &str, kind: &str) -> PathBuf {
    Path::new(DIR).join(format!("{volume}.{kind}"))
}

/// A lock on a file, until it is dropped or its process ends.
#[derive(Debug)]
pub(crate) struct Lock(#[expect(dead_code, reason = "open for as long as the lock is held")] File);

impl Lock {
    /// Waits until nobody else changes the device of a volume.
    pub(crate) fn turn(volume: &str) -> Result<Self, Error> {
        let lock = open(volume, "turn").and_then(|file| {
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(Self(file))
        });
        lock.map_err(Error::system(format!("lock the device of volume {volume}")))
    }

    /// That of the helper; `None` while another one lives.
    pub(crate) fn helper(volume: &str) -> io::Result<Option<Self>> {
        let file = open(volume, "lock")?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Self(file))),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn open(volume: &str, kind: &str) -> io::Result<File> {
    fs::create_dir_all(DIR)?;
    File::options().create(true).truncate(false).write(true).open(file(volume, kind))
}

/// Returns the identity of a volume's helper, whose lock the caller holds.
///
/// The kernel may still retransmit the writes of a helper that was killed. Its successor fences
/// them by using the same client id. Generations start at the nanoseconds since boot, which no
/// predecessor can have reached by reconnecting.
pub(crate) fn identity(volume: &str) -> io::Result<ClientIdentity> {
    let path = file(volume, "client");
    let client = match fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()) {
        Some(client) => client,
        None => {
            let client = ClientIdentity::random().client;
            fs::write(&path, client.to_string())?;
            client
        }
    };
    let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).map_err(io::Error::other)?;
    Ok(ClientIdentity { client, generation: uptime.as_nanos() as u64 })
}

/// Whether the helper of a volume's device lives.
pub(crate) fn lives(volume: &str) -> bool {
    // Without its file there never was one.
    let Ok(lock) = File::open(file(volume, "lock")) else { return false };
    match flock(&lock, FlockOperation::NonBlockingLockShared) {
        Ok(()) => false,
        Err(error) => error == rustix::io::Errno::WOULDBLOCK,
    }
}

impl DeviceRecord {
    /// For all to see, in one step.
    pub(crate) fn publish(&self) -> io::Result<()> {
        let volume = &self.order.source.volume;
        let new = file(volume, "new");
        fs::write(&new, serde_json::to_vec_pretty(self)?)?;
        fs::rename(new, file(volume, "json"))
    }
}

/// The device of a volume.
#[must_use]
pub fn find(volume: &str) -> Option<ListedDevice> {
    let record: DeviceRecord =
        serde_json::from_slice(&fs::read(file(volume, "json")).ok()?).ok()?;
    let helper_lives = lives(volume);
    let plain = luks::plain(&record);
    let mounted = mountinfo::of_device(plain.as_ref().unwrap_or(&record.device));
    let mounted = mounted.into_iter().map(|mount| mount.dir).collect();
    Some(ListedDevice { name: name_of(volume), record, helper_lives, mounted, plain })
}

/// All devices of this machine, by name.
#[must_use]
pub fn list() -> Vec<ListedDevice> {
    volumes().iter().filter_map(|name| find(name)).collect()
}

/// The volumes that have one.
pub(crate) fn volumes() -> Vec<String> {
    let files = fs::read_dir(DIR).into_iter().flatten().flatten();
    let names =
        files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()));
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

/// Forgets the device of a volume. The locks stay, because another process may wait for one, and so
/// does the client id.
pub(crate) fn forget(volume: &str) {
    // What is not there needs not be removed.
    for gone in [name_of(volume), file(volume, "json"), file(volume, "log")] {
        let _ = fs::remove_file(gone);
    }
}
