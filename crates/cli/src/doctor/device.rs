//! Checks block devices through sysfs (`Documentation/ABI/stable/sysfs-block`) and by reading them.
//! A device is never opened for writing.

use super::{
    Severity, Verdict,
    disks::{ACCESS_REMEDY, Verdicts},
};
use holdfast_io::{
    buf::ALIGN,
    loop_device,
    mountinfo::{self, MountEntry},
};
use holdfast_local::mounts::file_system_of;
use holdfast_replica::disk_ids_at;
use rustix::fs::{Access, access};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The sysfs directory of a whole device.
pub(super) struct BlockDevice(PathBuf);

impl BlockDevice {
    fn of_numbers((major, minor): (u32, u32)) -> Option<Self> {
        let dir = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
        // A partition has no `queue` directory, so use its parent device.
        let whole = dir.ancestors().take(2).find(|dir| dir.join("queue").exists())?;
        Some(Self(whole.to_owned()))
    }

    fn at(path: &Path) -> Option<Self> {
        Self::of_numbers(loop_device::numbers(path).ok()??)
    }

    /// Finds the device under a mount. btrfs has virtual device numbers, so its mount source is
    /// used.
    pub(super) fn of_mount(mount: &MountEntry) -> Option<Self> {
        let by_name = || Self::at(Path::new(&mount.what)).filter(|_| mount.kind == "btrfs");
        Self::of_numbers(mount.numbers).or_else(by_name)
    }

    fn attribute(&self, name: &str) -> Option<String> {
        Some(fs::read_to_string(self.0.join(name)).ok()?.trim().to_owned())
    }

    /// Whether the kernel believes that the device has no volatile cache.
    pub(super) fn is_write_through(&self) -> bool {
        self.attribute("queue/write_cache").is_some_and(|mode| mode == "write through")
    }

    pub(super) fn cache(&self) -> Verdict {
        let name = self.0.file_name().unwrap_or_default().to_string_lossy();
        let backing = self.attribute("loop/backing_file");
        let backing_mount = backing.as_ref().and_then(|file| file_system_of(Path::new(file)));
        let is_in_memory =
            backing_mount.is_some_and(|it| matches!(&*it.kind, "tmpfs" | "ramfs" | "devtmpfs"));
        if is_in_memory || name.starts_with("zram") || name.starts_with("ram") {
            let message =
                format!("{name} is in memory, so its contents are lost when the machine stops");
            return Verdict::failure(message, "use a persistent device");
        }
        if self.is_write_through() {
            return Verdict::note(
                format!("{name} is in write-through mode, so the kernel sends it no flushes"),
                "confirm that its cache is disabled or survives a power cut, also in any RAID controller or hypervisor",
            );
        }
        match backing {
            Some(file) => Verdict::note(
                format!("{name} is a loop device, and is only as durable as its file {file}"),
                "check the directory of that file too, or use it directly",
            ),
            None => Verdict::ok(format!(
                "{name} has a write-back cache, and the kernel sends it flushes"
            )),
        }
    }
}

/// Checks a raw device that is a disk, or is to become one.
pub(super) fn check(path: &Path, may_overwrite: bool) -> Verdicts {
    let device = BlockDevice::at(path);
    let usable = usable(path, device.as_ref(), may_overwrite).unwrap_or_else(|error| {
        Verdict::failure(format!("the device cannot be used: {error}"), ACCESS_REMEDY)
    });
    let unmeasured = Verdict::note(
        "flushes are not measured, because this command never writes to a raw device",
        "once a node uses the device, see the metric holdfast_disk_operation_seconds_total",
    );
    let mut verdicts = vec![("path", usable)];
    verdicts.extend(device.map(|device| ("write-cache", device.cache())));
    verdicts.push(("flush-latency", unmeasured));
    verdicts
}

fn usable(path: &Path, device: Option<&BlockDevice>, may_overwrite: bool) -> io::Result<Verdict> {
    let failure = |message: String, remedy| Ok(Verdict::failure(message, remedy));
    let attribute = |name| device?.attribute(name)?.parse::<usize>().ok();
    if let Some(mount) = mountinfo::of_device(path).first() {
        return failure(
            format!("it is mounted at {}", mount.dir.display()),
            "give a directory on it, or another device",
        );
    }
    if attribute("ro") == Some(1) {
        return failure(
            "it is read-only".to_owned(),
            "run `blockdev --setrw` on it, or use another device",
        );
    }
    if let Some(bytes) = attribute("queue/logical_block_size").filter(|bytes| *bytes > ALIGN) {
        return failure(
            format!("its sectors have {bytes} bytes"),
            "reformat it with sectors of 4096 or 512 bytes",
        );
    }
    access(path, Access::READ_OK | Access::WRITE_OK)?;
    if !disk_ids_at(path)?.is_empty() {
        return Ok(Verdict::ok("the device is a Holdfast disk"));
    }
    if holdfast_local::disks::drive_without_first_part(path).is_some() {
        return Ok(Verdict::warning(
            "the device is a Holdfast disk whose first part is damaged".to_owned(),
            "keep it until the replicas on its other parts have moved",
        ));
    }
    Ok(match holdfast_local::disks::signatures(path)?.first() {
        None => Verdict::ok("the device has no known signature; a node formats it if it is empty"),
        Some(found) => Verdict::new(
            if may_overwrite { Severity::Warning } else { Severity::Failure },
            format!(
                "the device holds {found}, and a node formats it only with a matching --overwrite"
            ),
            "make sure that it is the right device, and that nobody needs its contents",
        ),
    })
}
