//! A file system that simulates a power cut by discarding all writes that were not synced.
//!
//! It is a FUSE file system that a thread of this process serves from a
//! backing directory. Each write first saves the data that it replaces. An fsync drops the file's
//! saved data, and [`PowerCutFs::cut_power`] restores whatever remains. Unlike fault injection
//! inside the daemon, this sees what really reaches the kernel, so it reverts a write that was
//! meant to be durable but was never flushed. It needs root and `/dev/fuse`.

pub(crate) mod wire;

use crate::{Error, Result, command, tools};
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use wire::{Opcode, Reply, Request};

/// Longest wait for a killed process' last operations to arrive.
const CLOSED_MAX: Duration = Duration::from_secs(30);
/// `errno` numbers of Linux, as the protocol has them.
const ENOENT: i32 = 2;
const EIO: i32 = 5;
const ENOSYS: i32 = 38;

/// The mounted file system; unmounted when dropped.
#[derive(Debug)]
pub struct PowerCutFs {
    mount: PathBuf,
    shared: Arc<Shared>,
    server: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    closed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The backing directory.
    backing_dir: PathBuf,
    files: BTreeMap<String, BackingFile>,
    /// The relative paths of files and subdirectories by node number, from [`FIRST_NODE`].
    nodes: Vec<String>,
    /// Open files that were not released.
    open: u64,
    writes: u64,
    syncs: u64,
}

/// The node id of the first file. The root directory has id 1.
const FIRST_NODE: u64 = 2;

#[derive(Debug)]
struct BackingFile {
    file: File,
    /// What writes replaced since the last fsync, oldest first.
    undo_log: Vec<(u64, Vec<u8>)>,
}

impl PowerCutFs {
    /// Mounts the file system on `DIR/NAME`, with the backing directory `DIR/NAME.below`.
    ///
    /// # Errors
    /// Without root, or where there is no FUSE.
    pub fn new(dir: &Path, name: &str) -> Result<PowerCutFs> {
        let mount = dir.join(name);
        let backing_dir = dir.join(format!("{name}.below"));
        for path in [&mount, &backing_dir] {
            std::fs::create_dir(path).map_err(Error::io("make a directory"))?;
        }
        let device = OpenOptions::new().read(true).write(true).open("/dev/fuse");
        let device = device.map_err(Error::io("open /dev/fuse"))?;
        let stdin = device.try_clone().map_err(Error::io("share /dev/fuse"))?;
        // The kernel looks the descriptor up in the `mount` process, where it is standard input.
        let options = "fd=0,rootmode=40000,user_id=0,group_id=0,allow_other";
        let mut command = command!("mount", "-i", "-t", "fuse", "-o", options, "forgetful", &mount);
        tools::succeed(command.stdin(stdin))?;
        let shared = Arc::new(Shared::default());
        shared.lock().backing_dir = backing_dir;
        let serving = Arc::clone(&shared);
        let server = std::thread::spawn(move || serve(device, &serving));
        Ok(PowerCutFs { mount, shared, server: Some(server) })
    }

    /// Returns the mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Returns the numbers of writes and of syncs so far.
    #[must_use]
    pub fn write_and_sync_counts(&self) -> (u64, u64) {
        let state = self.shared.lock();
        (state.writes, state.syncs)
    }

    /// Reverts all writes that were not synced. The caller has killed the file system's user, and
    /// this first waits until its files are closed, so that no operation is in flight.
    ///
    /// # Errors
    /// Files stay open, or the backing files cannot be written.
    pub fn cut_power(&self) -> Result<()> {
        let state = self.shared.lock();
        let is_open = |state: &mut State| state.open > 0;
        let waited = self.shared.closed.wait_timeout_while(state, CLOSED_MAX, is_open);
        let (mut state, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            return Err(Error::Server(format!("{} files are still open", state.open)));
        }
        for backing in state.files.values_mut() {
            for (offset, bytes) in backing.undo_log.drain(..).rev() {
                let put_back = backing.file.write_all_at(&bytes, offset);
                put_back.map_err(Error::io("revert an unsynced write"))?;
            }
        }
        Ok(())
    }
}

impl Drop for PowerCutFs {
    fn drop(&mut self) {
        let unmounted = tools::succeed(&mut command!("umount", &self.mount))
            .or_else(|_| tools::succeed(&mut command!("umount", "--lazy", &self.mount)));
        match (unmounted, self.server.take()) {
            (Ok(_), Some(server)) => drop(server.join()),
            (Err(error), _) => eprintln!("{error}"),
            (Ok(_), None) => {}
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Answers the kernel until the file system is unmounted.
fn serve(mut device: File, shared: &Shared) {
    let mut buffer = vec![0; wire::REQUEST_BYTES_MAX];
    loop {
        let bytes = match device.read(&mut buffer) {
            Ok(bytes) => bytes,
            // The request was aborted (ENOENT), or the read must be retried (EINTR, EAGAIN).
            Err(error) if matches!(error.raw_os_error(), Some(ENOENT | 4 | 11)) => continue,
            Err(_) => return,
        };
        let Some(request) = Request::parse(&buffer[..bytes]) else { return };
        let mut state = shared.lock();
        let reply = state.answer(&request);
        if state.open == 0 {
            shared.closed.notify_all();
        }
        drop(state);
        if let Some(reply) = reply {
            // This fails if the request has been interrupted, and then needs no reply.
            let _ = device.write(&reply.encode(request.unique));
        }
    }
}

/// Converts an I/O error to an error reply.
fn errno(error: &io::Error) -> Reply {
    Reply::Error(error.raw_os_error().unwrap_or(EIO))
}

impl State {
    fn answer(&mut self, request: &Request<'_>) -> Option<Reply> {
        let answered = match request.opcode {
            Opcode::Forget => return None,
            Opcode::Init => Ok(Reply::init()),
            Opcode::Lookup => self
                .open_backing(&self.child(request, 0), false)
                .and_then(|node| Ok(Reply::entry(node, self.len_of(node)?))),
            Opcode::Create => self.open_backing(&self.child(request, 16), true).map(|node| {
                self.open += 1;
                Reply::created(node)
            }),
            Opcode::MkDir => {
                let name = self.child(request, 8);
                std::fs::create_dir(self.backing_dir.join(&name))
                    .and_then(|()| self.open_backing(&name, false))
                    .map(|node| Reply::entry(node, None))
            }
            Opcode::GetAttr => self.len_of(request.node).map(|len| Reply::attr(request.node, len)),
            Opcode::SetAttr => self.set_attr(request),
            Opcode::Open => {
                self.open += 1;
                Ok(Reply::opened())
            }
            Opcode::Release => {
                self.open -= 1;
                Ok(Reply::Done)
            }
            Opcode::OpenDir => Ok(Reply::opened()),
            Opcode::ReadDir => Ok(self.read_dir(request)),
            Opcode::Read => self.read(request),
            Opcode::Write => self.write(request),
            Opcode::Fsync => {
                self.syncs += 1;
                self.backing(request.node).map(|backing| {
                    backing.undo_log.clear();
                    Reply::Done
                })
            }
            Opcode::Fallocate => self.allocate(request),
            Opcode::StatFs => Ok(Reply::stat_fs()),
            Opcode::Nothing => Ok(Reply::Done),
            Opcode::Other => Ok(Reply::Error(ENOSYS)),
        };
        Some(answered.unwrap_or_else(|error| errno(&error)))
    }

    /// The path of a node below the backing directory.
    fn path_of(&self, node: u64) -> &str {
        let path = node.checked_sub(FIRST_NODE).and_then(|at| self.nodes.get(at as usize));
        path.map_or(".", String::as_str)
    }

    /// The path of the directory entry whose name begins at `at` in the request.
    fn child(&self, request: &Request<'_>, at: usize) -> String {
        format!("{}/{}", self.path_of(request.node), request.name(at))
    }

    /// The node of the file or directory `name`, which must exist unless `create` is set.
    fn open_backing(&mut self, name: &str, create: bool) -> io::Result<u64> {
        if let Some(at) = self.nodes.iter().position(|known| known == name) {
            return Ok(FIRST_NODE + at as u64);
        }
        let path = self.backing_dir.join(name);
        if !path.is_dir() {
            let file = OpenOptions::new().read(true).write(true).create(create).open(path)?;
            self.files.insert(name.to_owned(), BackingFile { file, undo_log: Vec::new() });
        }
        self.nodes.push(name.to_owned());
        Ok(FIRST_NODE + self.nodes.len() as u64 - 1)
    }

    fn backing(&mut self, node: u64) -> io::Result<&mut BackingFile> {
        let number = node.checked_sub(FIRST_NODE).map(|at| at as usize);
        let name = number.and_then(|at| self.nodes.get(at));
        let backing = name.and_then(|name| self.files.get_mut(name));
        backing.ok_or_else(|| io::Error::from_raw_os_error(ENOENT))
    }

    /// Length of a file; `None` for a directory.
    fn len_of(&mut self, node: u64) -> io::Result<Option<u64>> {
        if !self.files.contains_key(self.path_of(node)) {
            return Ok(None);
        }
        Ok(Some(self.backing(node)?.file.metadata()?.len()))
    }

    fn set_attr(&mut self, request: &Request<'_>) -> io::Result<Reply> {
        if let Some(len) = request.new_len() {
            self.backing(request.node)?.file.set_len(len)?;
        }
        let len = self.len_of(request.node)?;
        Ok(Reply::attr(request.node, len))
    }

    fn read_dir(&self, request: &Request<'_>) -> Reply {
        let names: Vec<String> =
            std::fs::read_dir(self.backing_dir.join(self.path_of(request.node)))
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.file_name().to_string_lossy().into_owned())
                .collect();
        Reply::names(&names, request.offset())
    }

    fn read(&mut self, request: &Request<'_>) -> io::Result<Reply> {
        let mut bytes = vec![0; request.size()];
        let file = &self.backing(request.node)?.file;
        let mut done = 0;
        while done < bytes.len() {
            match file.read_at(&mut bytes[done..], request.offset() + done as u64)? {
                0 => break,
                more => done += more,
            }
        }
        bytes.truncate(done);
        Ok(Reply::Bytes(bytes))
    }

    fn write(&mut self, request: &Request<'_>) -> io::Result<Reply> {
        self.writes += 1;
        let (offset, data) = (request.offset(), request.data());
        let backing = self.backing(request.node)?;
        let mut before = vec![0; data.len()];
        let there = backing.file.metadata()?.len().saturating_sub(offset).min(data.len() as u64);
        backing.file.read_exact_at(&mut before[..there as usize], offset)?;
        backing.undo_log.push((offset, before));
        backing.file.write_all_at(data, offset)?;
        Ok(Reply::written(data.len()))
    }

    fn allocate(&mut self, request: &Request<'_>) -> io::Result<Reply> {
        let (offset, len, mode) = request.allocation();
        let mode = FallocateFlags::from_bits_retain(mode);
        fallocate(&self.backing(request.node)?.file, mode, offset, len)?;
        Ok(Reply::Done)
    }
}
