//! What the system tells about itself: the few files of `/proc` that guests read, and the limits.

use super::descriptors::Object;
use super::processes::{Life, Process};
use super::status::DRIVE_MAJOR;
use super::{Kernel, Outcome};
use crate::fs::Node;
use crate::host::{loader, memory};
use rustix::io::{Errno, Result};
use std::collections::BTreeMap;

/// Every machine has four CPUs and 4 GiB.
pub(crate) const CPU_MASK: u64 = 0b1111;
const MEMORY_KIB: u64 = 4 << 20;
const OPEN_FILES_MAX: u64 = 524_288;

enum Shown {
    Text(Vec<u8>),
    /// A directory of numbered entries.
    Numbers(Vec<u32>),
}

fn text(text: String) -> Result<Shown> {
    Ok(Shown::Text(text.into_bytes()))
}

pub(crate) fn limit(resource: u32) -> [u64; 2] {
    match resource {
        libc::RLIMIT_STACK => [loader::STACK_BYTES; 2],
        libc::RLIMIT_NOFILE => [OPEN_FILES_MAX; 2],
        _ => [libc::RLIM_INFINITY; 2],
    }
}

impl Kernel {
    fn host_name(&self) -> &str {
        &self.network.machines[self.threads[self.current].machine].name
    }

    pub(super) fn uname(&self, buffer: u64) -> Outcome {
        let fields = ["Linux", self.host_name(), "6.1.0", "simulated", "x86_64", ""];
        memory::write(buffer, fields.map(|it| format!("{it:\0<64.64}\0")).concat().as_bytes())?;
        Ok(0)
    }

    fn named_process(&self, name: &str) -> Result<&Process> {
        let id = match name {
            "self" | "thread-self" => Some(self.threads[self.current].process),
            number => number.parse().ok().and_then(|it| self.find_process(it).ok()),
        };
        id.map(|it| &self.processes[it]).ok_or(Errno::NOENT)
    }

    /// Makes an unnamed file with the current contents of a path below `/proc`.
    pub(super) fn proc_object(&mut self, path: &[String]) -> Result<Object> {
        let shown = match path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => Shown::Numbers(self.processes.iter().map(|it| it.1.number).collect()),
            ["meminfo"] => {
                text(format!("MemTotal: {MEMORY_KIB} kB\nMemAvailable: {MEMORY_KIB} kB\n"))?
            }
            ["sys", "kernel", "hostname"] => text(format!("{}\n", self.host_name()))?,
            ["sys", "kernel", "core_pattern"] => text("core\n".to_owned())?,
            [process, "fd", fd] => {
                let descriptors = &self.named_process(process)?.descriptors;
                let file = fd
                    .parse()
                    .ok()
                    .and_then(|fd: usize| *descriptors.get(fd)?)
                    .ok_or(Errno::NOENT)?
                    .file;
                return Ok(match self.files[file].object {
                    Object::Inode(inode) => Object::Inode(inode),
                    _ => Object::Reopened(file),
                });
            }
            [process, ref rest @ ..] => self.about_process(self.named_process(process)?, rest)?,
        };
        let (node, names) = match shown {
            Shown::Text(text) => (self.tree.text(&text)?, Vec::new()),
            Shown::Numbers(names) => (Node::Directory(BTreeMap::new()), names),
        };
        let inode = self.tree.create(0, node, 0o555, 0);
        for name in names {
            let entry = self.tree.create(0, Node::Directory(BTreeMap::new()), 0o555, 0);
            self.tree.link(inode, &name.to_string(), entry)?;
        }
        Ok(Object::Inode(inode))
    }

    fn about_process(&self, process: &Process, path: &[&str]) -> Result<Shown> {
        match path {
            [] => Ok(Shown::Numbers(Vec::new())),
            ["auxv"] => Ok(Shown::Text(process.auxiliary.clone())),
            ["cmdline"] => text(process.arguments.iter().flat_map(|it| [it, "\0"]).collect()),
            ["fd"] => Ok(Shown::Numbers(
                (0..).zip(&process.descriptors).filter_map(|(fd, it)| it.and(Some(fd))).collect(),
            )),
            ["task"] => Ok(Shown::Numbers(
                process.threads.iter().map(|it| self.threads[*it].number).collect(),
            )),
            ["stat"] | ["task", _, "stat"] => {
                let state = match process.life {
                    Life::Running => 'S',
                    Life::Stopped => 'T',
                    Life::Ended(_) => 'Z',
                };
                text(format!("{} (guest) {state} {}\n", process.number, process.parent))
            }
            ["status"] => {
                let kib = process.memory.as_ref().map_or(0, |it| it.resident_bytes() >> 10);
                text(format!("VmRSS:\t{kib:8} kB\nRssAnon:\t{kib:8} kB\n"))
            }
            ["mountinfo"] => {
                let line = |root: &usize| {
                    let (drive, path) = (self.tree.inodes[*root].drive, self.tree.path_of(*root));
                    format!(
                        "{} 1 {DRIVE_MAJOR}:{drive} / {path} rw - ext4 /dev/drive{drive} rw\n",
                        drive + 1
                    )
                };
                text(self.tree.mounts.iter().map(line).collect())
            }
            _ => Err(Errno::NOENT),
        }
    }
}
