//! A FUSE file in memory that has the latency and the cap of a cloud disk.
//!
//! One thread performs each request when it arrives, and holds the reply back until it is due.
//! Requests therefore overlap as on a real disk, without a thread for each.

use super::drives::{Cap, Pacer};
use crate::power_cut_fs::wire::{self, Opcode, Reply, Request};
use crate::{Error, Result, cleanup::Cleanup, command, tools};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

/// The mounted file. Its thread ends, and frees the memory, once the file is dropped and closed.
#[derive(Debug)]
pub(super) struct CappedFile {
    _cleanup: Cleanup,
}

impl CappedFile {
    /// Mounts an empty file at `path`.
    pub(super) fn new(path: &Path, cap: Cap, latency: Duration) -> Result<Self> {
        // A file on a disk would add that disk's writeback and its stalls.
        let contents = tempfile::tempfile_in("/dev/shm").map_err(Error::io("use /dev/shm"))?;
        File::create(path).map_err(Error::io("make a mount point"))?;
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let kernel = File::options().read(true).write(true).custom_flags(flags).open("/dev/fuse");
        let kernel = kernel.map_err(Error::io("open /dev/fuse"))?;
        let stdin = kernel.try_clone().map_err(Error::io("share /dev/fuse"))?;
        let cleanup = Cleanup::new(&[path])?;
        // The kernel looks the descriptor up in the `mount` process, where it is standard input.
        let options = "fd=0,rootmode=100000,user_id=0,group_id=0,allow_other";
        let mut mount = command!("mount", "-i", "-t", "fuse", "-o", options, "capped", path);
        tools::succeed(mount.stdin(stdin))?;
        cleanup.defer(r#"umount --lazy "$1""#)?;
        let server = Server { kernel, contents, pacer: Pacer::new(cap, latency) };
        std::thread::spawn(move || server.run());
        Ok(Self { _cleanup: cleanup })
    }
}

struct Server {
    kernel: File,
    contents: File,
    pacer: Pacer,
}

impl Server {
    /// Answers the kernel until the file is unmounted.
    fn run(mut self) {
        // By default, a timer may be 50 µs late. If the kernel refuses, that only adds to the latency.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        let mut buffer = vec![0; wire::REQUEST_BYTES_MAX];
        // The pacer's times never decrease, so the first reply is due first.
        let mut held = VecDeque::<(Instant, Vec<u8>)>::new();
        loop {
            let now = Instant::now();
            while let Some((_, reply)) = held.pop_front_if(|(due, _)| *due <= now) {
                self.send(&reply);
            }
            if !self.has_request_before(held.front().map(|(due, _)| *due)) {
                continue;
            }
            let bytes = match rustix::io::read(&self.kernel, &mut buffer[..]) {
                Ok(bytes) => bytes,
                // The request was aborted, or the read must be retried.
                Err(Errno::NOENT | Errno::INTR | Errno::AGAIN) => continue,
                Err(_) => return,
            };
            let Some(request) = Request::parse(&buffer[..bytes]) else { return };
            let due = matches!(request.opcode, Opcode::Read | Opcode::Write)
                .then(|| self.pacer.admit(request.size() as u32, Instant::now()));
            let failed = |error: io::Error| {
                Reply::Error(Errno::from_io_error(&error).unwrap_or(Errno::IO).raw_os_error())
            };
            let reply = self.perform(&request).unwrap_or_else(failed).encode(request.unique);
            match due {
                Some(due) => held.push_back((due, reply)),
                None => self.send(&reply),
            }
        }
    }

    fn has_request_before(&self, deadline: Option<Instant>) -> bool {
        let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
        let timeout = left.and_then(|it| Timespec::try_from(it).ok());
        poll(&mut [PollFd::new(&self.kernel, PollFlags::IN)], timeout.as_ref()) != Ok(0)
    }

    fn send(&self, reply: &[u8]) {
        // This fails if the request needs no reply, for example because it has been interrupted.
        let _ = (&self.kernel).write(reply);
    }

    fn perform(&self, request: &Request<'_>) -> io::Result<Reply> {
        let attributes = || Ok(Reply::attr(request.node, Some(self.contents.metadata()?.len())));
        match request.opcode {
            Opcode::Init => Ok(Reply::init()),
            Opcode::Open => Ok(Reply::opened()),
            Opcode::StatFs => Ok(Reply::stat_fs()),
            Opcode::GetAttr => attributes(),
            Opcode::SetAttr => {
                request.new_len().map_or(Ok(()), |len| self.contents.set_len(len))?;
                attributes()
            }
            Opcode::Read => {
                let mut bytes = vec![0; request.size()];
                self.contents.read_exact_at(&mut bytes, request.offset())?;
                Ok(Reply::Bytes(bytes))
            }
            Opcode::Write => {
                self.contents.write_all_at(request.data(), request.offset())?;
                Ok(Reply::written(request.data().len()))
            }
            Opcode::Fallocate => {
                // A loop device only discards or zeroes a range, and tmpfs does both with a hole.
                let (offset, len, _) = request.allocation();
                let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fallocate(&self.contents, hole, offset, len)?;
                Ok(Reply::Done)
            }
            Opcode::Fsync | Opcode::Release | Opcode::Nothing => Ok(Reply::Done),
            _ => Err(Errno::NOSYS.into()),
        }
    }
}
