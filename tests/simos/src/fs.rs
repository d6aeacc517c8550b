//! The guests' tree of files, which is in memory. Changes of directories are durable at once.

pub(crate) mod contents;
pub(crate) mod drive;

use crate::units::Nanos;
use contents::Contents;
use drive::Drive;
use rustix::io::{Errno, Result};
use slab::Slab;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) type InodeId = usize;
pub(crate) type DriveId = usize;

pub(crate) const ROOT: InodeId = 0;
/// The size of the drive that holds everything outside other mounts.
const ROOT_BYTES: u64 = 32 << 30;
/// The limit of path_resolution(7).
const LINKS_MAX: u32 = 40;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Device {
    Null,
    Random,
    /// Takes the commands that build machines and inject faults.
    Control,
    /// A machine's network namespace, for setns(2).
    Machine(usize),
}

pub(crate) enum Node {
    File(Contents),
    Directory(BTreeMap<String, InodeId>),
    Symlink(String),
    Socket,
    Device(Device),
    /// A read-only file or tree of the real machine.
    Host(PathBuf),
    /// The root of `/proc`.
    Proc,
}

pub(crate) struct Inode {
    pub(crate) node: Node,
    /// The number that guests see. Unlike an id, it is never reused.
    pub(crate) number: u64,
    pub(crate) drive: DriveId,
    pub(crate) permissions: u32,
    /// The date of the last change.
    pub(crate) modified: Nanos,
    /// The process that wrote last, and whose machine therefore caches the unflushed blocks.
    pub(crate) writer: u32,
    pub(crate) links: u32,
    pub(crate) opened: u32,
    parent: InodeId,
}

/// A name in a directory, which need not exist.
pub(crate) struct Entry {
    pub(crate) directory: InodeId,
    pub(crate) name: String,
    pub(crate) inode: Option<InodeId>,
}

/// What a path leads to.
pub(crate) enum Place {
    Tree(Entry),
    Host(PathBuf),
    /// The components after `/proc`.
    Proc(Vec<String>),
}

pub(crate) struct FileSystem {
    pub(crate) inodes: Slab<Inode>,
    pub(crate) drives: Vec<Drive>,
    /// The root of each mounted drive.
    pub(crate) mounts: Vec<InodeId>,
    created: u64,
}

impl FileSystem {
    pub(crate) fn new() -> Self {
        let drives = vec![Drive::new(ROOT_BYTES)];
        let mut tree = Self { inodes: Slab::new(), drives, mounts: vec![ROOT], created: 1 };
        let root = tree.create(0, Node::Directory(BTreeMap::new()), 0o755, 0);
        tree.inodes[root].links = 1;
        tree
    }

    /// Creates an inode without a name.
    pub(crate) fn create(
        &mut self,
        drive: DriveId,
        node: Node,
        permissions: u32,
        modified: Nanos,
    ) -> InodeId {
        self.created += 1;
        let number = self.created;
        self.inodes.insert(Inode {
            node,
            number,
            drive,
            permissions,
            modified,
            writer: 0,
            links: 0,
            opened: 0,
            parent: ROOT,
        })
    }

    /// Creates or replaces a file of the system, with the directories that lead to it.
    pub(crate) fn install(&mut self, path: &str, node: Node) -> Result<InodeId> {
        let (parent, name) = path.rsplit_once('/').ok_or(Errno::INVAL)?;
        let directory = match self.find(&format!("{parent}/")) {
            Err(Errno::NOENT) => self.install(parent, Node::Directory(BTreeMap::new()))?,
            found => found?,
        };
        let inode = self.create(0, node, 0o755, 0);
        self.link(directory, name, inode).map(|()| inode)
    }

    /// Makes a regular file on the root's drive.
    pub(crate) fn text(&mut self, text: &[u8]) -> Result<Node> {
        let mut contents = Contents::default();
        contents.write(0, text, true, &mut self.drives[0].free_blocks)?;
        Ok(Node::File(contents))
    }

    pub(crate) fn entries(&self, directory: InodeId) -> Result<&BTreeMap<String, InodeId>> {
        match &self.inodes[directory].node {
            Node::Directory(entries) => Ok(entries),
            _ => Err(Errno::NOTDIR),
        }
    }

    /// A regular file, and the free blocks of its drive.
    pub(crate) fn contents(&mut self, inode: InodeId) -> Result<(&mut Contents, &mut u64)> {
        let inode = &mut self.inodes[inode];
        match &mut inode.node {
            Node::File(contents) => Ok((contents, &mut self.drives[inode.drive].free_blocks)),
            Node::Directory(_) => Err(Errno::ISDIR),
            _ => Err(Errno::INVAL),
        }
    }

    /// The inode at an absolute path.
    pub(crate) fn find(&self, path: &str) -> Result<InodeId> {
        match self.resolve(ROOT, path, true)? {
            Place::Tree(entry) => entry.inode.ok_or(Errno::NOENT),
            _ => Err(Errno::ROFS),
        }
    }

    /// `follows` says whether a symbolic link in the last component is followed.
    pub(crate) fn resolve(&self, from: InodeId, path: &str, follows: bool) -> Result<Place> {
        let mut directory = if path.starts_with('/') { ROOT } else { from };
        let mut left: Vec<&str> = path.rsplit('/').filter(|it| !it.is_empty()).collect();
        let mut links = 0;
        loop {
            let name = left.pop().unwrap_or(".");
            let inode = match (self.entries(directory)?, name) {
                (_, ".") => Some(directory),
                (_, "..") if self.inodes[directory].links == 0 => None,
                (_, "..") => Some(self.inodes[directory].parent),
                (entries, name) => entries.get(name).copied(),
            };
            match inode.map(|it| &self.inodes[it].node) {
                Some(Node::Host(_)) if left.contains(&"..") => return Err(Errno::NOENT),
                Some(Node::Host(root)) => {
                    return Ok(Place::Host(
                        left.iter().rfold(root.clone(), |path, it| path.join(it)),
                    ));
                }
                Some(Node::Proc) => {
                    return Ok(Place::Proc(left.into_iter().rev().map(str::to_owned).collect()));
                }
                Some(Node::Symlink(_)) if links == LINKS_MAX => return Err(Errno::LOOP),
                Some(Node::Symlink(target)) if follows || !left.is_empty() => {
                    links += 1;
                    left.extend(target.rsplit('/').filter(|it| !it.is_empty()));
                    directory = if target.starts_with('/') { ROOT } else { directory };
                }
                _ if left.is_empty() => {
                    return Ok(Place::Tree(Entry { directory, name: name.to_owned(), inode }));
                }
                _ => directory = inode.ok_or(Errno::NOENT)?,
            }
        }
    }

    pub(crate) fn path_of(&self, inode: InodeId) -> String {
        let parent = self.inodes[inode].parent;
        match self.entries(parent).into_iter().flatten().find(|it| *it.1 == inode) {
            Some((name, _)) => format!("{}/{name}", self.path_of(parent).trim_end_matches('/')),
            None => "/".to_owned(),
        }
    }

    /// Gives an inode a name, which another inode may lose.
    pub(crate) fn link(&mut self, directory: InodeId, name: &str, inode: InodeId) -> Result<()> {
        let Node::Directory(entries) = &mut self.inodes[directory].node else {
            return Err(Errno::NOTDIR);
        };
        let replaced = entries.insert(name.to_owned(), inode);
        self.inodes[inode].links += 1;
        self.inodes[inode].parent = directory;
        replaced.into_iter().for_each(|it| self.drop_link(it));
        Ok(())
    }

    pub(crate) fn unlink(&mut self, entry: &Entry) {
        if let Node::Directory(entries) = &mut self.inodes[entry.directory].node
            && let Some(inode) = entries.remove(&entry.name)
        {
            self.drop_link(inode);
        }
    }

    /// Checks that an inode may lose its name to unlink(2), or else to rmdir(2).
    pub(crate) fn check_removal(&self, inode: InodeId, as_directory: bool) -> Result<()> {
        match (self.entries(inode), as_directory) {
            (Ok(_), false) => Err(Errno::ISDIR),
            (Ok(_), true) if self.mounts.contains(&inode) => Err(Errno::BUSY),
            (Ok(entries), true) if !entries.is_empty() => Err(Errno::NOTEMPTY),
            (Err(error), true) => Err(error),
            _ => Ok(()),
        }
    }

    fn drop_link(&mut self, inode: InodeId) {
        self.inodes[inode].links -= 1;
        self.free_if_unused(inode);
    }

    pub(crate) fn close(&mut self, inode: InodeId) {
        self.inodes[inode].opened -= 1;
        self.free_if_unused(inode);
    }

    fn free_if_unused(&mut self, inode: InodeId) {
        if self.inodes[inode].links + self.inodes[inode].opened == 0 {
            let inode = self.inodes.remove(inode);
            match inode.node {
                Node::File(contents) => {
                    self.drives[inode.drive].free_blocks += contents.allocated_blocks()
                }
                Node::Directory(entries) => entries.into_values().for_each(|it| self.drop_link(it)),
                _ => {}
            }
        }
    }

    /// Mounts a new drive on an empty directory.
    pub(crate) fn mount(&mut self, directory: InodeId, bytes: u64) -> Result<()> {
        self.check_removal(directory, true)?;
        self.inodes[directory].drive = self.drives.len();
        self.drives.push(Drive::new(bytes));
        self.mounts.push(directory);
        Ok(())
    }

    /// Discards a drive with its files.
    pub(crate) fn unmount(&mut self, directory: InodeId) -> Result<()> {
        let at = self
            .mounts
            .iter()
            .position(|it| *it == directory && *it != ROOT)
            .ok_or(Errno::INVAL)?;
        self.mounts.remove(at);
        for (name, inode) in self.entries(directory)?.clone() {
            self.unlink(&Entry { directory, name, inode: Some(inode) });
        }
        self.inodes[directory].drive = self.inodes[self.inodes[directory].parent].drive;
        Ok(())
    }
}
