//! The machines that users have, simulated for tests and benchmarks (ADR 0114).
//!
//! A machine changes only what a node finds. It passes no setting but the paths of its drives.

mod capped_file;
mod drives;

pub use drives::{Cap, FastDrive, SharedCapDrive};

use crate::{Error, Result, cgroup::Cgroup, command, loop_device::LoopDevice, tools};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A kind of machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Machine {
    /// Two CPUs, 512 MiB of memory and a slow disk.
    Small,
    /// 16 CPUs, and a disk that allows 3,000 requests and 125 MB a second.
    Cloud,
    /// 64 CPUs, and three sparse raw devices of 4 TiB.
    Large,
}

/// The resources of a [`Machine`].
#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    /// The processors that a node finds. Its threads still share the real ones.
    pub cpus: u32,
    /// The limit of the node's cgroup.
    pub memory_bytes: Option<u64>,
    /// The number of raw devices.
    pub drives: usize,
    /// The size of each device.
    pub drive_bytes: u64,
    /// The limits of each device.
    pub cap: Option<Cap>,
}

impl Machine {
    /// Returns the machine's definition.
    #[must_use]
    pub fn hardware(self) -> Hardware {
        let (cpus, memory_bytes, drives, drive_bytes, cap) = match self {
            Self::Small => (2, Some(512 << 20), 1, 16 << 30, Some(Cap::SLOW)),
            Self::Cloud => (16, None, 1, 64 << 30, Some(Cap::CLOUD)),
            Self::Large => (64, None, 3, 4 << 40, None),
        };
        Hardware { cpus, memory_bytes, drives, drive_bytes, cap }
    }
}

/// The machine of one node, which must end before this is dropped.
#[derive(Debug)]
pub(crate) struct Host {
    group: Cgroup,
    pub(crate) drives: Vec<LoopDevice>,
    cap: Option<Cap>,
    /// The library that reports the processors.
    library: PathBuf,
}

impl Host {
    /// Creates the machine, with its files in `dir`.
    pub(crate) fn new(machine: Machine, dir: &Path) -> Result<Self> {
        let Hardware { cpus, memory_bytes, drives, drive_bytes, cap } = machine.hardware();
        let (source, library) = (dir.join("cpus.c"), dir.join("cpus.so"));
        std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(&source, include_str!("machine/cpus.c")))
            .map_err(Error::io("create a machine's files"))?;
        let cpus = format!("-DCPUS={cpus}");
        tools::succeed(&mut command!("cc", "-shared", "-fPIC", cpus, "-o", &library, source))?;
        let mut host = Self { group: Cgroup::new()?, drives: Vec::new(), cap, library };
        if let Some(bytes) = memory_bytes {
            host.group.limit_memory(bytes)?;
        }
        for number in 0..drives {
            let drive = drives::ssd(&dir.join(format!("drive{number}")), drive_bytes)?;
            host.cap(drive.path())?;
            host.drives.push(drive);
        }
        Ok(host)
    }

    /// Applies the machine's cap to the reads of a disk, and separately to its writes.
    pub(crate) fn cap(&self, disk: &Path) -> Result<()> {
        let Some(Cap { iops, bytes_per_s }) = self.cap else { return Ok(()) };
        self.group.limit_io(disk, [bytes_per_s, bytes_per_s, iops, iops].map(Some))
    }

    /// Makes a node's command run on this machine.
    pub(crate) fn confine(&self, node: &mut Command) {
        let mut libraries = self.library.clone().into_os_string();
        if let Some((_, Some(others))) = node.get_envs().find(|(name, _)| *name == "LD_PRELOAD") {
            libraries.push(":");
            libraries.push(others);
        }
        self.group.confine(node.env("LD_PRELOAD", libraries));
    }
}
