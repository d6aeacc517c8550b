//! The calls on regular files. Direct and durable I/O waits for the drive.

use super::transfer::Transfer;
use super::{Channel, FileId, Halt, Kernel, Outcome, has};
use crate::fs::InodeId;
use crate::fs::drive::Health;
use crate::host::{clock, memory};
use libc::c_int;
use rustix::io::{Errno, Result};

#[derive(Clone, Copy)]
enum Access {
    Read,
    Change,
    Completion,
}

impl Kernel {
    fn await_health(&mut self, inode: InodeId, access: Access) -> Outcome<()> {
        let drive = self.tree.inodes[inode].drive;
        match (self.tree.drives[drive].health, access) {
            (Health::Failed, _) => Err(Errno::IO.into()),
            (Health::Hung, _)
            | (Health::Frozen, Access::Change)
            | (Health::Unreadable, Access::Read) => {
                self.progress().deadline = None;
                self.wait(&[Channel::Drive(drive)])
            }
            _ => Ok(()),
        }
    }

    /// Waits until an inode's drive allows a change, and dates it.
    pub(super) fn modify(&mut self, inode: InodeId) -> Outcome<()> {
        self.await_health(inode, Access::Change)?;
        self.tree.inodes[inode].modified = clock::read(libc::CLOCK_REALTIME);
        Ok(())
    }

    fn await_request(&mut self, inode: InodeId, bytes: u64) -> Outcome<()> {
        self.await_health(inode, Access::Completion)?;
        if self.progress().deadline.is_none() {
            let drive = &mut self.tree.drives[self.tree.inodes[inode].drive];
            self.progress().deadline = Some(drive.enqueue(clock::now(), bytes, &mut self.rng));
        }
        self.sleep(None).map(drop)
    }

    pub(super) fn read_file(
        &mut self,
        file: FileId,
        inode: InodeId,
        offset: u64,
        len: u64,
    ) -> Outcome<Vec<u8>> {
        if has(self.files[file].flags, libc::O_DIRECT) {
            self.await_health(inode, Access::Read)?;
            self.await_request(inode, len)?;
        }
        Ok(self.tree.contents(inode)?.0.read(offset, len))
    }

    pub(super) fn write_file(
        &mut self,
        file: FileId,
        inode: InodeId,
        transfer: &Transfer,
    ) -> Outcome {
        let flags = self.files[file].flags;
        if !has(flags, libc::O_WRONLY | libc::O_RDWR) {
            return Err(Errno::BADF.into());
        }
        self.modify(inode)?;
        let is_durable = transfer.is_durable || has(flags, libc::O_DSYNC);
        if is_durable || has(flags, libc::O_DIRECT) {
            if transfer.offset.is_some() && self.progress().deadline.is_none() {
                // A power cut can now leave any of the blocks. The completion reports an error.
                let _ = self.store(file, inode, transfer, false);
            }
            self.await_request(inode, transfer.len())?;
        }
        self.store(file, inode, transfer, is_durable)
    }

    fn store(
        &mut self,
        file: FileId,
        inode: InodeId,
        transfer: &Transfer,
        is_durable: bool,
    ) -> Outcome {
        let flags = self.files[file].flags;
        let (data, writer) = (self.gather(transfer, usize::MAX)?, self.process().number);
        let earlier_writer = std::mem::replace(&mut self.tree.inodes[inode].writer, writer);
        let (contents, free) = self.tree.contents(inode)?;
        if earlier_writer != writer {
            // A power cut costs only what its own process wrote.
            contents.flush();
        }
        let position = &mut self.files[file].position;
        let offset = if has(flags, libc::O_APPEND) {
            contents.len()
        } else {
            transfer.offset.unwrap_or(*position)
        };
        let written = contents.write(offset, &data, is_durable, free)?;
        if transfer.offset.is_none() {
            *position = offset + written;
        }
        Ok(written)
    }

    pub(super) fn flush(&mut self, fd: u64) -> Outcome {
        let inode = self.inode(fd)?;
        let bytes = self.tree.contents(inode).map_or(0, |it| it.0.unflushed_bytes());
        let writes = self.tree.contents(inode).map_or(0, |it| it.0.writes());
        let covered = *self.progress().covered_writes.get_or_insert(writes);
        // Direct writes have had their time already.
        let is_direct = self.file(fd).is_ok_and(|it| has(self.files[it].flags, libc::O_DIRECT));
        self.await_request(inode, if is_direct { 0 } else { bytes })?;
        self.tree.contents(inode).into_iter().for_each(|it| it.0.flush_first(covered));
        Ok(0)
    }

    pub(super) fn truncate(&mut self, inode: InodeId, len: u64) -> Outcome {
        self.modify(inode)?;
        let (contents, free) = self.tree.contents(inode)?;
        contents.truncate(len, free);
        Ok(0)
    }

    pub(super) fn allocate(&mut self, fd: u64, mode: u64, offset: u64, len: u64) -> Outcome {
        let inode = self.inode(fd)?;
        self.modify(inode)?;
        self.await_request(inode, 0)?;
        let (contents, free) = self.tree.contents(inode)?;
        match mode as c_int & !libc::FALLOC_FL_KEEP_SIZE {
            0 => contents.allocate(
                offset..offset + len,
                has(mode, libc::FALLOC_FL_KEEP_SIZE),
                free,
            )?,
            libc::FALLOC_FL_PUNCH_HOLE => contents.punch(offset..offset + len, free),
            _ => return Err(Halt::Unsupported),
        }
        Ok(0)
    }

    pub(super) fn seek(&mut self, fd: u64, offset: u64, whence: c_int) -> Outcome {
        let file = self.file(fd)?;
        let len = self.seekable_len(file)?;
        let position = match whence {
            libc::SEEK_SET => offset,
            libc::SEEK_CUR => self.files[file].position.wrapping_add(offset),
            libc::SEEK_END => len.wrapping_add(offset),
            _ if offset >= len => return Err(Errno::NXIO.into()),
            _ => {
                let inode = self.inode(fd)?;
                let next =
                    self.tree.contents(inode)?.0.extents(offset).next().filter(|it| it.start < len);
                match whence {
                    libc::SEEK_DATA => next.ok_or(Errno::NXIO)?.start.max(offset),
                    _ => {
                        next.filter(|it| it.contains(&offset)).map_or(offset, |it| it.end.min(len))
                    }
                }
            }
        };
        i64::try_from(position).map_err(|_| Errno::INVAL)?;
        (self.files[file].position, self.files[file].listed) = (position, String::new());
        Ok(position)
    }

    /// Implements `FS_IOC_FIEMAP` (`Documentation/filesystems/fiemap.rst` in Linux).
    pub(super) fn map_extents(&mut self, fd: u64, request: u64) -> Result<()> {
        let (inode, [start, len], most) =
            (self.inode(fd)?, memory::words(request)?, memory::int(request + 24)?);
        let (mut extents, mut count) = (self.tree.contents(inode)?.0.extents(start).peekable(), 0);
        while count < most
            && let Some(it) = extents.next_if(|it| it.start < start.saturating_add(len))
        {
            let fields =
                [it.start, it.start, it.end - it.start, 0, 0, extents.peek().is_none().into(), 0];
            memory::put_words(request + 32 + 56 * u64::from(count), &fields)?;
            count += 1;
        }
        memory::put_int(request + 20, count)
    }
}
