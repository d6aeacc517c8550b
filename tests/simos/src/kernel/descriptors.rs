//! Open files, and the descriptors that refer to them.

use super::polling::Epoll;
use super::{Channel, FileId, Halt, Kernel, Outcome, ProcessId, has};
use crate::agenda::Ticket;
use crate::fs::InodeId;
use crate::host::memory;
use crate::net::{Owner, SocketId};
use libc::c_int;
use rustix::io::{Errno, Result};

const FS_IOC_FIEMAP: libc::Ioctl = 0xC020_660B;

pub(crate) enum Object {
    Inode(InodeId),
    /// A file of the real machine, for reading.
    Host(std::fs::File),
    /// An output of the simulation itself.
    Console(Box<dyn std::io::Write>),
    /// A socket, or an end of a pipe.
    Socket(SocketId),
    /// Another open file, with other flags. This comes from `/proc/PID/fd`.
    Reopened(FileId),
    Epoll(Epoll),
    /// An eventfd.
    Counter(u64),
    Timer(Option<Ticket>),
    /// A pidfd.
    Process(u32),
}

pub(crate) struct OpenFile {
    pub(crate) object: Object,
    pub(crate) flags: u64,
    pub(crate) position: u64,
    /// The last name that a listing of the directory has returned.
    pub(crate) listed: String,
    /// The timeout of a blocking socket, in both directions.
    pub(crate) timeout: Option<crate::units::Nanos>,
    pub(crate) references: u32,
    /// Each epoll instance that watches this file, and the descriptor under which it does.
    pub(crate) watchers: Vec<(FileId, u32)>,
}

#[derive(Clone, Copy)]
pub(crate) struct Descriptor {
    pub(crate) file: FileId,
    pub(crate) closes_on_exec: bool,
}

impl Kernel {
    fn descriptor(&mut self, fd: u64) -> Result<&mut Descriptor> {
        self.process()
            .descriptors
            .get_mut(fd as u32 as usize)
            .and_then(Option::as_mut)
            .ok_or(Errno::BADF)
    }

    pub(super) fn file(&mut self, fd: u64) -> Result<FileId> {
        self.descriptor(fd).map(|it| it.file)
    }

    pub(super) fn inode(&mut self, fd: u64) -> Result<InodeId> {
        let file = self.file(fd)?;
        if let Object::Inode(inode) = self.files[file].object {
            Ok(inode)
        } else {
            Err(Errno::INVAL)
        }
    }

    pub(super) fn open_inode(&mut self, inode: InodeId, flags: u64) -> u64 {
        self.open_object(Object::Inode(inode), flags)
    }

    pub(super) fn open_object(&mut self, object: Object, flags: u64) -> u64 {
        match object {
            Object::Inode(inode) => self.tree.inodes[inode].opened += 1,
            Object::Socket(socket) => {
                self.network.sockets[socket].owner = Owner::File(self.files.vacant_key())
            }
            Object::Reopened(original) => self.files[original].references += 1,
            _ => {}
        }
        let file = OpenFile {
            object,
            flags,
            position: 0,
            listed: String::new(),
            timeout: None,
            references: 0,
            watchers: Vec::new(),
        };
        let file = self.files.insert(file);
        self.add_descriptor(file, 0, has(flags, libc::O_CLOEXEC))
    }

    fn add_descriptor(&mut self, file: FileId, lowest: usize, closes_on_exec: bool) -> u64 {
        self.files[file].references += 1;
        let table = &mut self.process().descriptors;
        let fd = lowest + table.iter().skip(lowest).take_while(|it| it.is_some()).count();
        table.resize(table.len().max(fd + 1), None);
        table[fd] = Some(Descriptor { file, closes_on_exec });
        fd as u64
    }

    pub(super) fn duplicate_onto(&mut self, fd: u64, onto: u32, flags: u64) -> Outcome {
        let file = self.file(fd)?;
        if fd as u32 != onto {
            // The descriptor need not be open.
            let _ = self.close(onto.into());
            self.add_descriptor(file, onto as usize, has(flags, libc::O_CLOEXEC));
        }
        Ok(onto.into())
    }

    pub(super) fn close(&mut self, fd: u64) -> Outcome {
        let file = self.file(fd)?;
        self.process().descriptors[fd as u32 as usize] = None;
        self.release(file);
        Ok(0)
    }

    pub(super) fn close_all(&mut self, process: ProcessId, is_chosen: fn(&mut Descriptor) -> bool) {
        let closed =
            self.processes[process].descriptors.iter_mut().filter_map(|it| it.take_if(is_chosen));
        for descriptor in closed.collect::<Vec<_>>() {
            self.release(descriptor.file);
        }
    }

    fn release(&mut self, file: FileId) {
        self.files[file].references -= 1;
        if self.files[file].references > 0 {
            return;
        }
        // No announcement may remain for an id that another file can get.
        self.announce_sockets();
        self.end_watches(file);
        self.release_locks(file);
        self.wake(Channel::File(file));
        match self.files.remove(file).object {
            Object::Inode(inode) => self.tree.close(inode),
            Object::Socket(socket) => self.network.close(socket),
            Object::Reopened(original) => self.release(original),
            Object::Timer(expiry) => self.alarms.cancel(expiry),
            _ => {}
        }
    }

    fn set_flags(&mut self, file: FileId, mask: c_int, flags: u64) {
        let old = &mut self.files[file].flags;
        *old = *old & !(mask as u64) | flags & mask as u64;
    }

    pub(super) fn fcntl(&mut self, fd: u64, command: c_int, argument: u64) -> Outcome {
        let Descriptor { file, closes_on_exec } = *self.descriptor(fd)?;
        match command {
            libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => {
                return Ok(self.add_descriptor(
                    file,
                    argument as u32 as usize,
                    command != libc::F_DUPFD,
                ));
            }
            libc::F_GETFD => return Ok(closes_on_exec.into()),
            libc::F_SETFD => self.descriptor(fd)?.closes_on_exec = has(argument, libc::FD_CLOEXEC),
            libc::F_GETFL => return Ok(self.files[file].flags),
            libc::F_SETFL => {
                self.set_flags(file, libc::O_NONBLOCK | libc::O_APPEND | libc::O_DIRECT, argument)
            }
            libc::F_OFD_GETLK | libc::F_OFD_SETLK | libc::F_OFD_SETLKW => {
                return self.lock_range(fd, command, argument);
            }
            _ => return Err(Halt::Unsupported),
        }
        Ok(0)
    }

    pub(super) fn ioctl(&mut self, fd: u64, request: u32, argument: u64) -> Outcome {
        let file = self.file(fd)?;
        match request.into() {
            libc::FIONBIO => self.set_flags(
                file,
                libc::O_NONBLOCK,
                if memory::int(argument)? == 0 { 0 } else { !0 },
            ),
            libc::FIOCLEX => self.descriptor(fd)?.closes_on_exec = true,
            FS_IOC_FIEMAP => self.map_extents(fd, argument)?,
            _ => return Err(Errno::NOTTY.into()),
        }
        Ok(0)
    }
}
