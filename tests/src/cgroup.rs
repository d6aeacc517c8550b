//! Control groups of either version, which limit the memory and the I/O of processes.

use crate::cleanup::Cleanup;
use crate::{Error, Result, command, injectors::wrap};
use rustix::fs::{major, minor};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

const ROOT: &str = "/sys/fs/cgroup";
/// The names of the I/O limits in both versions.
const LIMITS: [(&str, &str); 4] =
    [("read_bps", "rbps"), ("write_bps", "wbps"), ("read_iops", "riops"), ("write_iops", "wiops")];
const REMOVE: &str = r#"for dir; do for _ in $(seq 300); do rmdir "$dir" 2>/dev/null; [ -d "$dir" ] || break; sleep 0.1; done; done"#;
const ENTER: &str =
    r#"echo $$ >"$0/cgroup.procs" && echo $$ >"$1/cgroup.procs" && shift && exec "$@""#;

/// A new control group. End its processes before dropping it.
#[derive(Debug)]
pub struct Cgroup {
    /// The directories of the two controllers, which are the same in version 2.
    io: PathBuf,
    memory: PathBuf,
    cleanup: Cleanup,
}

impl Cgroup {
    /// Creates a group without limits.
    ///
    /// # Errors
    /// Without root, or where cgroups are read-only.
    pub fn new() -> Result<Self> {
        static GROUPS: AtomicU32 = AtomicU32::new(0);
        let name =
            format!("holdfast-{}-{}", std::process::id(), GROUPS.fetch_add(1, Ordering::Relaxed));
        let own = fs::read_to_string("/proc/self/cgroup").map_err(Error::io("find this cgroup"))?;
        let [io, memory] = ["blkio", "memory"].map(|controller| {
            let v1 = own.lines().find_map(|line| line.split_once(&format!(":{controller}:")));
            let parent =
                v1.map_or(ROOT.to_owned(), |(_, path)| format!("{ROOT}/{controller}{path}"));
            Path::new(&parent).join(&name)
        });
        let cleanup = Cleanup::new(&[io.as_path(), memory.as_path()])?;
        cleanup.defer(REMOVE)?;
        [&io, &memory]
            .into_iter()
            .try_for_each(fs::create_dir_all)
            .map_err(Error::io("create a cgroup"))?;
        Ok(Self { io, memory, cleanup })
    }

    /// Subjects a running process to the I/O limits.
    ///
    /// # Errors
    /// The process has exited.
    pub fn admit(&self, process: u32) -> Result<()> {
        write(&self.io.join("cgroup.procs"), &process.to_string())
    }

    /// Makes a command start in the group, so that it finds its limits.
    pub fn confine<'a>(&self, inner: &'a mut Command) -> &'a mut Command {
        let mut outer = command!("sh", "-c", ENTER, &self.io, &self.memory);
        if let Some(dir) = inner.get_current_dir() {
            outer.current_dir(dir);
        }
        wrap(inner, outer)
    }

    /// Limits the memory of the group's processes, including their page cache.
    ///
    /// # Errors
    /// The kernel lacks the memory controller.
    pub fn limit_memory(&self, bytes: u64) -> Result<()> {
        let file = if self.is_v2() { "memory.max" } else { "memory.limit_in_bytes" };
        write(&self.memory.join(file), &bytes.to_string())
    }

    /// Limits the bytes read, the bytes written, the reads and the writes in a second. `disk` is a
    /// block device, or the directory on which it is mounted.
    ///
    /// # Errors
    /// The kernel lacks the I/O controller.
    pub fn limit_io(&self, disk: &Path, values: [Option<u32>; 4]) -> Result<()> {
        let found = fs::metadata(disk).map_err(Error::io("inspect a disk"))?;
        let id = if found.is_dir() { found.dev() } else { found.rdev() };
        let number = format!("{}:{}", major(id), minor(id));
        LIMITS.into_iter().zip(values).try_for_each(|((v1, v2), value)| {
            let (file, key, unlimited) = match self.is_v2() {
                true => ("io.max".to_owned(), format!("{number} {v2}="), "max"),
                false => (format!("blkio.throttle.{v1}_device"), format!("{number} "), "0"),
            };
            // A process cannot exit while its requests are held.
            self.cleanup.defer(&format!(r#"echo '{key}{unlimited}' 2>/dev/null >"$1/{file}""#))?;
            let value = value.map_or(unlimited.to_owned(), |it| it.to_string());
            write(&self.io.join(file), &format!("{key}{value}"))
        })
    }

    fn is_v2(&self) -> bool {
        self.io == self.memory
    }
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).map_err(Error::io(format!("write {}", path.display())))
}
