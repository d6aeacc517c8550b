//! The attributes of files and file systems, and the listing of directories.

use super::descriptors::Object;
use super::paths::{At, errno};
use super::{FileId, Kernel, Outcome, has, time};
use crate::fs::{InodeId, Node};
use crate::host::{clock, memory};
use crate::units::{Nanos, PAGE_BYTES};
use rustix::io::{Errno, Result};
use std::ops::Bound;
use std::os::unix::fs::MetadataExt as _;

/// The major number of every drive. Its minor number is its id.
pub(crate) const DRIVE_MAJOR: u32 = 259;

#[derive(Default)]
struct Status {
    device: u64,
    number: u64,
    links: u64,
    mode: u32,
    len: u64,
    blocks: u64,
    modified: Nanos,
}

impl Kernel {
    fn inode_status(&self, inode: InodeId) -> Status {
        let inode = &self.tree.inodes[inode];
        let (kind, len, blocks) = match &inode.node {
            Node::File(contents) => (libc::S_IFREG, contents.len(), contents.allocated_blocks()),
            Node::Directory(_) | Node::Proc => (libc::S_IFDIR, PAGE_BYTES, 1),
            Node::Host(path) => (if path.is_dir() { libc::S_IFDIR } else { libc::S_IFREG }, 0, 0),
            Node::Symlink(target) => (libc::S_IFLNK, target.len() as u64, 0),
            Node::Socket => (libc::S_IFSOCK, 0, 0),
            Node::Device(_) => (libc::S_IFCHR, 0, 0),
        };
        let device = libc::makedev(DRIVE_MAJOR, inode.drive as u32);
        Status {
            device,
            number: inode.number,
            links: inode.links.into(),
            mode: kind | inode.permissions,
            len,
            blocks,
            modified: inode.modified,
        }
    }

    fn file_status(&self, file: FileId) -> Result<Status> {
        Ok(match &self.files[file].object {
            Object::Inode(inode) => self.inode_status(*inode),
            Object::Host(file) => {
                let real = file.metadata().map_err(errno)?;
                // The dynamic linker tells libraries apart by their numbers.
                Status {
                    number: real.ino(),
                    links: 1,
                    mode: real.mode(),
                    len: real.len(),
                    ..Status::default()
                }
            }
            Object::Socket(socket) if self.network.sockets[*socket].family != libc::AF_UNSPEC => {
                Status { mode: libc::S_IFSOCK, ..Status::default() }
            }
            _ => Status { mode: libc::S_IFIFO, ..Status::default() },
        })
    }

    pub(super) fn seekable_len(&self, file: FileId) -> Result<u64> {
        let status = self.file_status(file)?;
        if matches!(status.mode, libc::S_IFSOCK | libc::S_IFIFO) {
            Err(Errno::SPIPE)
        } else {
            Ok(status.len)
        }
    }

    /// Answers a call with a path by its counterpart for descriptors. `flags` are those of fstatat(2).
    pub(super) fn by_path(
        &mut self,
        at: At,
        flags: u64,
        call: impl FnOnce(&mut Self, u64) -> Outcome,
    ) -> Outcome {
        if has(flags, libc::AT_EMPTY_PATH) && memory::array(at.1)? == [0] {
            return call(self, at.0);
        }
        let no_follow = if has(flags, libc::AT_SYMLINK_NOFOLLOW) { libc::O_NOFOLLOW } else { 0 };
        let fd = self.open(at, (libc::O_PATH | no_follow) as u64, 0)?;
        let outcome = call(self, fd);
        self.close(fd).and(outcome)
    }

    pub(super) fn stat(&mut self, fd: u64, buffer: u64) -> Outcome {
        let file = self.file(fd)?;
        let Status { device, number, links, mode, len, blocks, modified } =
            self.file_status(file)?;
        let sectors = blocks * PAGE_BYTES / 512;
        memory::put_words(
            buffer,
            &[device, number, links, mode.into(), 0, 0, len, PAGE_BYTES, sectors],
        )?;
        memory::put_words(buffer + 72, [clock::timespec(modified); 3].as_flattened())?;
        Ok(0)
    }

    pub(super) fn stat_drive(&mut self, fd: u64, buffer: u64) -> Outcome {
        const INODES: u64 = 1 << 20;
        const ST_VALID: u64 = 0x20;
        let id = self.inode(fd).map_or(0, |it| self.tree.inodes[it].drive);
        let (blocks, free) = (self.tree.drives[id].blocks, self.tree.drives[id].free_blocks);
        memory::put_words(
            buffer,
            &[libc::EXT4_SUPER_MAGIC as u64, PAGE_BYTES, blocks, free, free],
        )?;
        memory::put_words(
            buffer + 40,
            &[INODES, INODES, id as u64 + 1, 255, PAGE_BYTES, ST_VALID],
        )?;
        Ok(0)
    }

    pub(super) fn set_permissions(&mut self, at: At, mode: u64) -> Outcome {
        let inode = self.existing(at, true)?;
        self.tree.inodes[inode].permissions = mode as u32 & 0o7777;
        Ok(0)
    }

    pub(super) fn set_times(&mut self, at: At, times: u64, flags: u64) -> Outcome {
        let inode = self.existing(at, !has(flags, libc::AT_SYMLINK_NOFOLLOW))?;
        let before = self.tree.inodes[inode].modified;
        self.modify(inode)?;
        self.tree.inodes[inode].modified = match memory::words(times + 24).map(|[ns]| ns as i64) {
            Err(_) | Ok(libc::UTIME_NOW) => return Ok(0),
            Ok(libc::UTIME_OMIT) => before,
            Ok(_) => time::timespec(times + 16)?.unwrap_or(before),
        };
        Ok(0)
    }

    /// Implements getdents64(2). The real machine's directories look empty, because their order varies.
    pub(super) fn list(&mut self, fd: u64, buffer: u64, len: u32) -> Outcome {
        let file = self.file(fd)?;
        let Ok(directory) = self.inode(fd) else { return Ok(0) };
        let (after, mut records) = (Bound::Excluded(self.files[file].listed.clone()), Vec::new());
        for (name, inode) in self.tree.entries(directory)?.range((after, Bound::Unbounded)) {
            let (status, record_len) =
                (self.inode_status(*inode), (20 + name.len()).next_multiple_of(8));
            let end = records.len() + record_len;
            if end > len as usize {
                break;
            }
            records.extend([status.number.to_le_bytes(); 2].as_flattened());
            records.extend((record_len as u16).to_le_bytes());
            records.push((status.mode >> 12) as u8);
            records.extend(name.as_bytes());
            records.resize(end, 0);
            self.files[file].listed.clone_from(name);
        }
        memory::write(buffer, &records)?;
        Ok(records.len() as u64)
    }
}
