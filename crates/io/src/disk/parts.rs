//! Files that are longer than one file can be: ext4 ends at 16 TiB (4 TiB with
//! blocks of 1 KiB), and a process may be limited to less (RLIMIT_FSIZE).
//!
//! Where a file cannot grow, it goes on in another beside it, whose name says at
//! which byte: `data` in `data.17592186040320`. So nothing has to be known of the
//! limit, and a copy on another file system, with another limit, reads the same.
//! Whoever has the file open sees one.
//!
//! A part begins where its file was to be allocated further, so nothing that is
//! in use lies behind it. Its name is durable before it holds anything.

use super::{
    FileId, OpenMode,
    root::{DiskRoot, OpenFile},
};
use std::io;

/// Where a byte of a file lies.
pub(super) struct PartLocation {
    pub(super) file: FileId,
    pub(super) offset: u64,
    /// Bytes from there to the end of that part.
    pub(super) bytes: u64,
}

/// What a file goes on in.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextPart {
    /// Where this part ends, counted from its own start.
    pub(super) end: u64,
    pub(super) file: FileId,
}

impl OpenFile {
    /// Whether it goes on in another.
    pub(super) fn has_more(&self) -> bool {
        self.next.is_some()
    }
}

impl DiskRoot {
    /// Where a byte of `file` lies. The last part has no end.
    pub(super) fn part_at(&self, mut file: FileId, mut offset: u64) -> PartLocation {
        loop {
            match self.file(file).next {
                None => return PartLocation { file, offset, bytes: u64::MAX },
                Some(next) if offset < next.end => {
                    return PartLocation { file, offset, bytes: next.end - offset };
                }
                Some(next) => (file, offset) = (next.file, offset - next.end),
            }
        }
    }

    /// The part with this number, from 0; the last if there are fewer.
    pub(super) fn nth_part(&self, mut file: FileId, number: u64) -> FileId {
        for _ in 0..number {
            file = self.file(file).next.map_or(file, |next| next.file);
        }
        file
    }

    /// Length of a file with all of its parts.
    pub(super) fn len(&self, mut file: FileId) -> io::Result<u64> {
        let mut before = 0;
        while let Some(next) = self.file(file).next {
            before += next.end;
            file = next.file;
        }
        Ok(before + self.file(file).len()?)
    }

    /// Opens what `file`, just opened, goes on in.
    pub(super) fn open_parts(&mut self, file: FileId, mode: OpenMode) -> io::Result<()> {
        let name = self.file(file).name.clone();
        let start_of = |part: &str| part.strip_prefix(&name)?.strip_prefix('.')?.parse().ok();
        let mut starts: Vec<u64> = self.names()?.iter().filter_map(|part| start_of(part)).collect();
        starts.sort_unstable();
        let (mut last, mut last_start) = (file, 0);
        for start in starts {
            let next = self.open_one(&format!("{name}.{start}"), mode)?;
            self.link(last, NextPart { end: start - last_start, file: next });
            (last, last_start) = (next, start);
        }
        Ok(())
    }

    /// The file cannot be allocated any further than `at`, where it is to go on: makes it a part
    /// there. `false` if that does not help. Takes a moment, once in terabytes.
    pub(super) fn add_part(&mut self, file: FileId, at: u64) -> bool {
        let last = self.part_at(file, u64::MAX).file;
        let start = u64::MAX - self.part_at(file, u64::MAX).offset;
        // A part that could not even begin is no help, nor one over what is there.
        if at <= start || self.file(last).len().is_ok_and(|bytes| bytes > at - start) {
            return false;
        }
        let name = format!("{}.{at}", self.file(file).name);
        // Left by a process that ended before it had anything in it.
        let made = self
            .open_one(&name, OpenMode::CreateNew)
            .or_else(|_| self.open_one(&name, OpenMode::Existing));
        match made {
            Ok(next) => {
                self.link(last, NextPart { end: at - start, file: next });
                true
            }
            Err(_) => false,
        }
    }
}
