//! A disk that the kernel slows down or stalls at a chosen moment.

use crate::loop_device::LoopDevice;
use crate::{Error, Result, command};
use rustix::fs::{major, minor};
use std::fs;
use std::io::Write as _;
use std::os::unix::{fs::MetadataExt as _, process::CommandExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

const CGROUP_V1: &str = "/sys/fs/cgroup/blkio";
const CGROUP_V2: &str = "/sys/fs/cgroup";
/// The names of the limits in both versions of cgroups.
const LIMITS: [(&str, &str); 4] =
    [("read_bps", "rbps"), ("write_bps", "wbps"), ("read_iops", "riops"), ("write_iops", "wiops")];
/// The lowest limit that both versions accept.
const LIMIT_MIN: u32 = 2;

/// Cleans up if its input closes without a line, which means that this process has died. A node
/// could otherwise not exit, because its requests would never complete.
const GUARD: &str = r#"
group=$0 number=$1 device=$2
read -r _ && exit
for limit in "$group"/blkio.throttle.*ps_device; do echo "$number 0" >"$limit"; done
echo "$number rbps=max wbps=max riops=max wiops=max" >"$group/io.max"
losetup --detach "$device"
for _ in $(seq 60); do rmdir "$group" && exit; sleep 1; done
"#;

/// A loop device, and a cgroup that limits the I/O to it. Call [`Self::repair`] and end the process
/// before dropping it.
#[derive(Debug)]
pub struct ThrottledDisk {
    device: LoopDevice,
    /// The device as `MAJOR:MINOR`.
    number: String,
    group: PathBuf,
    guard: Child,
}

impl ThrottledDisk {
    /// Creates a healthy device of `bytes` that is backed by a new sparse file.
    ///
    /// # Errors
    /// Loop devices or cgroups are unavailable; both need root.
    pub fn new(file: &Path, bytes: u64) -> Result<Self> {
        let device = LoopDevice::new(file, bytes)?;
        let id = fs::metadata(device.path()).map_err(Error::io("inspect a loop device"))?.rdev();
        let number = format!("{}:{}", major(id), minor(id));
        let root = if Path::new(CGROUP_V1).exists() { CGROUP_V1 } else { CGROUP_V2 };
        let group = Path::new(root).join(format!("holdfast-{}-{}", std::process::id(), minor(id)));
        fs::create_dir_all(&group).map_err(Error::io("create a cgroup"))?;
        let mut guard = command!("sh", "-c", GUARD, &group, &number, device.path());
        guard.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let guard = guard.spawn().map_err(Error::io("start a shell"))?;
        Ok(Self { device, number, group, guard })
    }

    /// Returns the device's path in `/dev`.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.device.path()
    }

    /// Subjects a process to the limits.
    ///
    /// # Errors
    /// The process has exited.
    pub fn admit(&self, process: u32) -> Result<()> {
        self.write("cgroup.procs", &process.to_string())
    }

    /// Holds all further reads and writes.
    ///
    /// # Errors
    /// The kernel lacks the I/O controller.
    pub fn hang(&self) -> Result<()> {
        self.limit([Some(LIMIT_MIN), Some(LIMIT_MIN), None, None])
    }

    /// Limits the reads and the writes in a second.
    ///
    /// # Errors
    /// The kernel lacks the I/O controller.
    pub fn slow_down(&self, reads: u32, writes: u32) -> Result<()> {
        self.limit([None, None, Some(reads.max(LIMIT_MIN)), Some(writes.max(LIMIT_MIN))])
    }

    /// Removes all limits.
    ///
    /// # Errors
    /// The kernel lacks the I/O controller.
    pub fn repair(&self) -> Result<()> {
        self.limit([None; 4])
    }

    fn limit(&self, values: [Option<u32>; 4]) -> Result<()> {
        let number = &self.number;
        LIMITS.into_iter().zip(values).try_for_each(|((v1, v2), value)| {
            if self.group.starts_with(CGROUP_V1) {
                let value = value.unwrap_or(0);
                self.write(&format!("blkio.throttle.{v1}_device"), &format!("{number} {value}"))
            } else {
                let value = value.map_or("max".to_owned(), |it| it.to_string());
                self.write("io.max", &format!("{number} {v2}={value}"))
            }
        })
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        let path = self.group.join(file);
        fs::write(&path, text).map_err(Error::io(format!("write {}", path.display())))
    }
}

impl Drop for ThrottledDisk {
    fn drop(&mut self) {
        // Both calls fail only if the guard has already exited.
        let _ = self.guard.stdin.take().map(|mut pipe| pipe.write_all(b"\n"));
        let _ = self.guard.wait();
        if let Err(error) = fs::remove_dir(&self.group) {
            eprintln!("remove {}: {error}", self.group.display());
        }
    }
}
