//! The calls that take paths.

use super::descriptors::Object;
use super::{Kernel, Outcome, has};
use crate::fs::contents::Contents;
use crate::fs::{Entry, InodeId, Node, Place, ROOT};
use crate::host::memory;
use rustix::io::{Errno, Result};

pub(crate) const UMASK: u32 = 0o022;

/// A directory's descriptor or `AT_FDCWD`, and the address of a path that is relative to it.
pub(crate) type At = (u64, u64);

pub(crate) fn errno(error: std::io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}

impl Kernel {
    pub(super) fn resolve(&mut self, directory: u64, path: &str, follows: bool) -> Result<Place> {
        let from = match path.bytes().next().ok_or(Errno::NOENT)? {
            b'/' => ROOT,
            _ if directory as i32 == libc::AT_FDCWD => {
                let current = self.process().directory.clone();
                self.tree.find(&current)?
            }
            _ => self.inode(directory)?,
        };
        self.tree.resolve(from, path, follows)
    }

    pub(super) fn place(&mut self, (directory, path): At, follows: bool) -> Result<Place> {
        self.resolve(directory, &memory::string(path)?, follows)
    }

    pub(super) fn entry(&mut self, at: At, follows: bool) -> Result<Entry> {
        if let Place::Tree(entry) = self.place(at, follows)? { Ok(entry) } else { Err(Errno::ROFS) }
    }

    /// The inode at a path, or that of the descriptor if the path is null.
    pub(super) fn existing(&mut self, at: At, follows: bool) -> Result<InodeId> {
        if at.1 == 0 {
            self.inode(at.0)
        } else {
            self.entry(at, follows)?.inode.ok_or(Errno::NOENT)
        }
    }

    pub(super) fn create(&mut self, at: At, node: Node, mode: u64) -> Outcome<InodeId> {
        let entry = self.entry(at, false)?;
        self.create_entry(&entry, node, mode)
    }

    fn create_entry(&mut self, entry: &Entry, node: Node, mode: u64) -> Outcome<InodeId> {
        if entry.inode.is_some() {
            return Err(Errno::EXIST.into());
        }
        self.modify(entry.directory)?;
        let parent = &self.tree.inodes[entry.directory];
        if matches!(node, Node::Directory(_)) && self.tree.drives[parent.drive].free_blocks == 0 {
            return Err(Errno::NOSPC.into());
        }
        let inode =
            self.tree.create(parent.drive, node, mode as u32 & 0o7777 & !UMASK, parent.modified);
        self.tree.link(entry.directory, &entry.name, inode)?;
        Ok(inode)
    }

    pub(super) fn open(&mut self, at: At, flags: u64, mode: u64) -> Outcome {
        let writes = has(flags, libc::O_WRONLY | libc::O_RDWR);
        let entry = match self.place(at, !has(flags, libc::O_NOFOLLOW | libc::O_EXCL))? {
            Place::Tree(entry) => entry,
            Place::Host(_) if writes => return Err(Errno::ROFS.into()),
            Place::Host(path) => {
                return Ok(self
                    .open_object(Object::Host(std::fs::File::open(path).map_err(errno)?), flags));
            }
            Place::Proc(path) => {
                return Ok(self.proc_object(&path).map(|it| self.open_object(it, flags))?);
            }
        };
        if has(flags, libc::O_CREAT) && (entry.inode.is_none() || has(flags, libc::O_EXCL)) {
            let inode = self.create_entry(&entry, Node::File(Contents::default()), mode)?;
            return Ok(self.open_inode(inode, flags));
        }
        let inode = entry.inode.ok_or(Errno::NOENT)?;
        match self.tree.inodes[inode].node {
            Node::Directory(_) if writes => return Err(Errno::ISDIR.into()),
            Node::Directory(_) => {}
            _ if has(flags, libc::O_DIRECTORY) => return Err(Errno::NOTDIR.into()),
            _ if has(flags, libc::O_PATH) => {}
            Node::Symlink(_) => return Err(Errno::LOOP.into()),
            Node::Socket => return Err(Errno::NXIO.into()),
            Node::File(_) if has(flags, libc::O_TRUNC) => self.truncate(inode, 0).map(drop)?,
            _ => {}
        }
        Ok(self.open_inode(inode, flags))
    }

    pub(super) fn remove(&mut self, at: At, as_directory: bool) -> Outcome {
        let entry = self.entry(at, false)?;
        self.tree.check_removal(entry.inode.ok_or(Errno::NOENT)?, as_directory)?;
        self.modify(entry.directory)?;
        self.tree.unlink(&entry);
        Ok(0)
    }

    /// Gives an inode a second name, and returns the first unless both were its names already.
    pub(super) fn link(&mut self, from: At, to: At, replaces: bool) -> Outcome<Option<Entry>> {
        let (from, to) = (self.entry(from, false)?, self.entry(to, false)?);
        let inode = from.inode.ok_or(Errno::NOENT)?;
        if self.tree.inodes[inode].drive != self.tree.inodes[to.directory].drive {
            return Err(Errno::XDEV.into());
        }
        match to.inode {
            Some(_) if !replaces => return Err(Errno::EXIST.into()),
            Some(replaced) if replaced == inode => return Ok(None),
            Some(replaced) => {
                self.tree.check_removal(replaced, self.tree.entries(inode).is_ok())?
            }
            None => {}
        }
        self.modify(to.directory)?;
        self.tree.link(to.directory, &to.name, inode)?;
        Ok(Some(from))
    }

    pub(super) fn rename(&mut self, from: At, to: At, replaces: bool) -> Outcome {
        self.link(from, to, replaces)?.iter().for_each(|old| self.tree.unlink(old));
        Ok(0)
    }

    pub(super) fn read_link(&mut self, at: At, buffer: u64, len: u64) -> Outcome {
        let target = match self.place(at, false)? {
            Place::Tree(entry) => match &self.tree.inodes[entry.inode.ok_or(Errno::NOENT)?].node {
                Node::Symlink(target) => target.clone(),
                _ => return Err(Errno::INVAL.into()),
            },
            Place::Proc(path) if path == ["self", "exe"] => self.process().program.clone(),
            // The real machine follows its own links.
            Place::Proc(_) | Place::Host(_) => return Err(Errno::INVAL.into()),
        };
        let len = len.min(target.len() as u64);
        memory::write(buffer, &target.as_bytes()[..len as usize])?;
        Ok(len)
    }

    pub(super) fn change_directory(&mut self, at: At) -> Outcome {
        let inode = self.existing(at, true)?;
        self.tree.entries(inode)?;
        self.process().directory = self.tree.path_of(inode);
        Ok(0)
    }

    pub(super) fn current_directory(&mut self, buffer: u64, len: u64) -> Outcome {
        let path = format!("{}\0", self.process().directory);
        if path.len() as u64 > len {
            return Err(Errno::RANGE.into());
        }
        memory::write(buffer, path.as_bytes())?;
        Ok(path.len() as u64)
    }
}
