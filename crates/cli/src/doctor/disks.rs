//! Checks the data directory, the disks and the log disk.

use super::{
    Finding, Severity, Verdict,
    device::{self, BlockDevice},
    flush,
};
use holdfast_io::{BackendChoice, mountinfo::MountEntry, open_disk};
use holdfast_local::{
    Config,
    added_disks::added_disks,
    data_dir::check_mounted,
    disks::{check_new_disk, check_path},
    known_disks::known_parts,
    mounts::file_system_of,
};
use holdfast_replica::disk_ids_at;
use std::{
    io,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf, absolute},
    time::Duration,
};
use tokio::{sync::oneshot, time::timeout};

/// The longest wait for the checks of one path, which normally take about a second.
const CHECK_MAX: Duration = Duration::from_secs(30);
/// The remedy for a path that this process cannot use.
pub(super) const ACCESS_REMEDY: &str = "check the path and its mount, give it to the node's user, and \
                                        run this command as that user or as root";
/// File systems whose durability depends on a server or a program that this command cannot see.
const REMOTE: [&str; 9] =
    ["nfs", "cifs", "smb", "9p", "virtiofs", "fuse", "ceph", "lustre", "vboxsf"];

/// A path at which a node stores data.
pub(super) struct Location {
    path: PathBuf,
    role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    DataDir,
    Disk,
    LogDisk,
}

/// Lists the configured paths and the disks from `disk add`, with a finding if the list of added
/// disks cannot be read.
pub(super) fn locations(config: &Config) -> (Vec<Location>, Option<Finding>) {
    let added = added_disks(&config.data_dir);
    let unreadable = added.as_ref().err().map(|error| {
        let message = format!(
            "the disks from `disk add` are not checked, because their list cannot be read: {error}"
        );
        Verdict::warning(message, ACCESS_REMEDY).about("path", config.data_dir.display())
    });
    let configured = holdfast_local::disk_parts::divided_disks(config);
    let disks =
        configured.iter().chain(added.iter().flatten()).map(|disk| (&disk.path, Role::Disk));
    let log_disk = config.store.log_disk.iter().map(|log| (&log.path, Role::LogDisk));
    let mut locations: Vec<Location> = Vec::new();
    for (path, role) in [(&config.data_dir, Role::DataDir)].into_iter().chain(disks).chain(log_disk)
    {
        let path = absolute(path).unwrap_or_else(|_| path.clone());
        if !locations.iter().any(|known| (&known.path, known.role) == (&path, role)) {
            locations.push(Location { path, role });
        }
    }
    (locations, unreadable)
}

/// The number of parts of all disks, each of which has its own ring.
pub(super) fn count(locations: &[Location], config: &Config) -> usize {
    // The node's list has the ids, and reading it cannot hang on a disk.
    let parts = |it: &Location| known_parts(&config.data_dir, &it.path);
    locations.iter().filter(|location| location.role == Role::Disk).map(parts).sum()
}

/// Names a divided drive. This is only a note, because a cap on requests cannot be seen from here.
pub(super) fn division(location: &Location, config: &Config) -> Option<Finding> {
    let parts = known_parts(&config.data_dir, &location.path);
    (location.role == Role::Disk && parts > 1).then(|| {
        let message = format!(
            "it is divided into {parts} parts with a log each; a cloud disk, or any drive that one \
             CPU can saturate, writes faster as a whole"
        );
        let remedy = "unless its shards together need more than one CPU, drain and remove the disk, \
                      and format it again without --disk-shards";
        Verdict::note(message, remedy).about("disk-shards", location.path.display())
    })
}

/// Checks one path on a thread of its own, so that a file system that hangs becomes a finding.
pub(super) async fn check(location: Location, config: &Config) -> Vec<Finding> {
    let (subject, may_overwrite) =
        (location.path.display().to_string(), !config.store.overwrite.is_empty());
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || sender.send(verdicts(&location, may_overwrite)));
    let verdicts =
        timeout(CHECK_MAX, receiver).await.ok().and_then(Result::ok).unwrap_or_else(|| {
            let message = format!("it did not respond within {} s", CHECK_MAX.as_secs());
            let remedy = format!(
                "check the kernel log, and delete any file {}* that remains there",
                flush::PREFIX
            );
            vec![("path", Verdict::failure(message, remedy))]
        });
    verdicts.into_iter().map(|(check, verdict)| verdict.about(check, &subject)).collect()
}

/// Verdicts about one path, each with the name of its check.
pub(super) type Verdicts = Vec<(&'static str, Verdict)>;

fn verdicts(location: &Location, may_overwrite: bool) -> Verdicts {
    let path = &location.path;
    if location.role == Role::Disk
        && path.metadata().is_ok_and(|it| it.file_type().is_block_device())
    {
        return device::check(path, may_overwrite);
    }
    usable_directory(location).and_then(|dir| Ok(directory(&dir)?)).unwrap_or_else(|error| {
        vec![("path", Verdict::of_error(Severity::Failure, &error, ACCESS_REMEDY))]
    })
}

/// Applies the node's own checks. Returns the directory, or the one in which it would be created.
fn usable_directory(
    Location { path, role }: &Location,
) -> Result<PathBuf, Box<dyn std::error::Error>> {
    if path.try_exists()? && !path.is_dir() {
        return Err("it is not a directory; give a directory, or a block device as a disk".into());
    }
    match role {
        Role::LogDisk if !path.exists() => {
            return Err("the directory for --wal-disk does not exist; mount or create it".into());
        }
        Role::Disk if disk_ids_at(path)?.is_empty() => check_new_disk(path)?,
        Role::Disk => {}
        Role::DataDir | Role::LogDisk if path.exists() => check_mounted(path)?,
        Role::DataDir | Role::LogDisk => {
            check_path(path)?;
            check_mounted(path)?;
        }
    }
    Ok(path.ancestors().find(|dir| dir.exists()).unwrap_or(path).to_owned())
}

fn directory(dir: &Path) -> io::Result<Verdicts> {
    // Opening a directory as a disk checks its sector size and mount options, and writes nothing.
    let warning = open_disk(dir, BackendChoice::Threads, &[])?.warning();
    let mount = file_system_of(dir);
    let device = mount.as_ref().and_then(BlockDevice::of_mount);
    let durability = durability(warning, mount.as_ref());
    // Flush latency is meaningless on a volatile file system, so it is not reported there.
    let is_volatile = durability.severity == Severity::Failure;
    let mut verdicts = vec![("durability", durability)];
    verdicts.extend(device.as_ref().map(|device| ("write-cache", device.cache())));
    match flush::measure(dir) {
        Ok(_) if is_volatile => {}
        Ok(flushes) => {
            let is_write_through = device.is_some_and(|device| device.is_write_through());
            verdicts.push(("direct-io", flushes.direct_io()));
            verdicts.push(("flush-latency", flushes.latency(is_write_through)));
        }
        Err(error) => {
            let message = format!("a test file cannot be written in {}: {error}", dir.display());
            let remedy = match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                    "free space on this file system"
                }
                _ => ACCESS_REMEDY,
            };
            verdicts.push(("path", Verdict::failure(message, remedy)));
        }
    }
    Ok(verdicts)
}

/// `warning` is the one that a node would log for this file system.
fn durability(warning: Option<String>, mount: Option<&MountEntry>) -> Verdict {
    let local = "use a directory on a local file system such as ext4 or XFS, or a raw device";
    match (warning, mount.map_or("an unknown file system", |mount| &mount.kind)) {
        (Some(warning), _) => Verdict::of_error(Severity::Failure, &warning, local),
        (None, "overlay") => Verdict::warning(
            "it is on an overlay, whose contents are usually deleted with their container",
            "mount a volume or a directory of the host at this path",
        ),
        (None, kind) if REMOTE.iter().any(|remote| kind.starts_with(remote)) => Verdict::warning(
            format!(
                "on {kind}, durability depends on a server whose settings cannot be checked from here"
            ),
            local,
        ),
        (None, kind) => Verdict::ok(format!("{kind} has no mount option that disables flushes")),
    }
}
