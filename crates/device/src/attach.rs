//! Creates devices, and recovers those whose helper process has died.

use crate::{
    DeviceKind, DeviceSpec, Error, LinkState, ListedDevice,
    detach::{HELPER_POLL_INTERVAL, clear, tell},
    helper::Launch,
    luks, overdue,
    registry::{self, Lock, file},
    supervisor::{self, Request},
};
use rustix::process::{Signal, geteuid};
use std::{
    fs::File,
    io::{BufRead as _, BufReader, Seek as _, SeekFrom, Write as _},
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

/// The running executable. This path stays valid after the file has been replaced.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// Set by systemd when the log goes to the journal.
const JOURNAL: &str = "JOURNAL_STREAM";
/// The longest wait for a device to reach the size of its expanded volume.
const GROW_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval between scans for devices that need a new helper.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(2);

/// Checks that this process has the privileges to create devices.
///
/// # Errors
/// The process does not run as root.
pub fn needs_root() -> Result<(), Error> {
    if geteuid().is_root() { Ok(()) } else { Err(Error::NeedsRoot) }
}

/// Ensures that a volume has a device. This first cleans up what an earlier attachment or a dead
/// helper has left behind.
///
/// # Errors
/// The process is not root, the volume is unreachable, or the kernel lacks this kind of device.
pub fn attach(order: &DeviceSpec) -> Result<ListedDevice, Error> {
    needs_root()?;
    let volume = &order.source.volume;
    let _turn = Lock::turn(volume)?;
    // A device that is recovered keeps its kind.
    let mut kind = order.kind;
    if let Some(known) = registry::find(volume) {
        let of = &known.record.order;
        let is_over = matches!(known.record.link, LinkState::Over { .. });
        if known.helper_lives && !is_over {
            if of.volume_id != order.volume_id {
                return Err(Error::OtherVolume(volume.clone()));
            }
            if of.source.attachment == order.source.attachment {
                grow(&known, order.size_bytes)?;
                if known.plain.is_some() && order.size_bytes > of.size_bytes {
                    luks::grow(&known.record)?;
                }
                return Ok(known);
            }
        }
        let is_recoverable = known.record.kind.outlives_helper() && !known.helper_lives && !is_over;
        if is_recoverable && of.source.is_same(&order.source) {
            kind = Some(known.record.kind);
        } else {
            clear(&known, true)?;
        }
    }
    start(&DeviceSpec { kind, ..order.clone() })?;
    let device = registry::find(volume);
    let device = device.ok_or_else(|| {
        Error::Helper("the device disappeared immediately after it was created".to_owned())
    })?;
    Ok(device)
}

/// Loops forever, and starts a new helper for each device that has outlived its helper.
pub fn recover_orphans() -> ! {
    let is_orphan = |device: &ListedDevice| device.works() && !device.helper_lives;
    loop {
        // The cheap lock test comes first: there may be hundreds of devices, and `find` searches
        // thousands of mounts for each.
        let dead = registry::volumes().into_iter().filter(|volume| !registry::lives(volume));
        for device in dead.filter_map(|volume| registry::find(&volume)).filter(is_orphan) {
            let volume = &device.record.order.source.volume;
            let taken = Lock::turn(volume).and_then(|_turn| {
                registry::find(volume).filter(is_orphan).map_or(Ok(()), |it| restart(&it.record))
            });
            match taken {
                Ok(()) => {
                    tracing::info!(volume, "restarted the helper process of the volume's device")
                }
                Err(error) => {
                    tracing::warn!(volume, %error, "cannot restart the helper process of the volume's device yet")
                }
            }
        }
        sleep(RECOVERY_INTERVAL);
    }
}

/// Starts a new helper for an existing device, which keeps its kind.
pub(crate) fn restart(record: &registry::DeviceRecord) -> Result<(), Error> {
    start(&DeviceSpec { kind: Some(record.kind), ..record.order.clone() })
}

fn start(order: &DeviceSpec) -> Result<(), Error> {
    match supervisor::is_there() {
        true => supervisor::ask(&Request::Start(order.clone())),
        false => spawn(&Launch { order: order.clone(), supervisor: None, takes_over: false }),
    }
}

/// Tells the helper that its volume has grown, and waits until the device has the new size.
fn grow(device: &ListedDevice, size_bytes: u64) -> Result<(), Error> {
    let is_smaller = || {
        let size =
            File::open(&device.record.device).and_then(|mut file| file.seek(SeekFrom::End(0)));
        size.is_ok_and(|size| size < size_bytes)
    };
    if !is_smaller() {
        return Ok(());
    }
    tell(device, Signal::HUP);
    let until = Instant::now() + GROW_TIMEOUT;
    while is_smaller() {
        if Instant::now() > until {
            let hint = match device.record.kind {
                DeviceKind::Ublk => "; before Linux 6.16, detach a ublk device and attach it again",
                DeviceKind::Nbd | DeviceKind::Nvme | DeviceKind::Fuse => "",
            };
            return Err(Error::Helper(format!(
                "the volume was expanded, but its device did not take the new size in time{hint}"
            )));
        }
        sleep(HELPER_POLL_INTERVAL);
    }
    Ok(())
}

/// Starts a helper as a child of this process, which has to be `holdfast`.
pub(crate) fn spawn(launch: &Launch) -> Result<(), Error> {
    let volume = &launch.order.source.volume;
    let cannot = || Error::system("start the device's helper process");
    let mut command = Command::new(THIS_PROGRAM);
    command
        .arg0("holdfast")
        .args(["device", "serve", volume])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    if std::env::var_os(JOURNAL).is_none() {
        let log = File::options().create(true).append(true).open(file(volume, "log"));
        let log = log.map_err(cannot())?;
        if !launch.takes_over {
            log.set_len(0).map_err(cannot())?;
        }
        command.stderr(log);
    }
    let mut helper = command.spawn().map_err(cannot())?;
    if let Some(mut stdin) = helper.stdin.take() {
        let order = serde_json::to_vec(launch).map_err(std::io::Error::other).map_err(cannot())?;
        stdin.write_all(&order).map_err(cannot())?;
    }
    let mut status_line = String::new();
    if let Some(stdout) = helper.stdout.take() {
        // A helper is not killed, because it may already have taken over a mounted device.
        let name = format!("the start of the helper of volume {volume} (process {})", helper.id());
        let read = || BufReader::new(stdout).read_line(&mut status_line);
        overdue::watch(name, Vec::new(), read).map_err(cannot())?;
    }
    match status_line.trim() {
        "ready" => {
            // This reaps the helper, so that a long-running parent accumulates no zombies.
            std::thread::spawn(move || helper.wait());
            Ok(())
        }
        why => {
            let ended = helper.wait().map_err(cannot())?;
            // Remove the registry files only if there is no device. After a failed recovery, the
            // device still exists and needs them.
            if registry::find(volume).is_none() {
                registry::forget(volume);
            }
            Err(Error::Helper(match why {
                "" => format!("the device's helper process exited ({ended})"),
                why => why.to_owned(),
            }))
        }
    }
}
