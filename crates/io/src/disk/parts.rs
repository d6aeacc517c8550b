//! Logical files that exceed the maximum file size, which is 16 TiB on ext4 (4 TiB with 1 KiB
//! blocks) and may be lower for a process (`RLIMIT_FSIZE`).
//!
//! A file that cannot grow continues in a sibling *part*, named after its start offset: `data`
//! continues in `data.17592186040320`. The limit therefore need not be known, and a copy on a file
//! system with a different limit reads the same. Callers see a single file.
//!
//! A new part starts where an allocation failed, so no data in use lies beyond that offset. Its
//! name is durable before it holds any data.

use super::{
    FileId, OpenMode,
    root::{DiskRoot, OpenFile},
};
use std::io;

/// The part and offset that hold a byte of a logical file.
pub(super) struct PartLocation {
    pub(super) file: FileId,
    pub(super) offset: u64,
    /// The bytes from the located byte to the end of the part.
    pub(super) bytes: u64,
}

/// The link to a file's next part.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextPart {
    /// Where this part ends, counted from its own start.
    pub(super) end: u64,
    pub(super) file: FileId,
}

impl OpenFile {
    /// Returns whether another part follows this one.
    pub(super) fn has_more(&self) -> bool {
        self.next.is_some()
    }
}

impl DiskRoot {
    /// Locates `offset` within the parts of `file`. The last part is unbounded.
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

    /// Returns the part with this zero-based number, or the last part if there are fewer.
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

    /// Opens and links the further parts of a file that was just opened.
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

    /// Adds a part at offset `at`, beyond which the file cannot be allocated. Returns `false` if
    /// that fails or would not help. It blocks briefly, but only once per several terabytes.
    pub(super) fn add_part(&mut self, file: FileId, at: u64) -> bool {
        let last = self.part_at(file, u64::MAX).file;
        let start = u64::MAX - self.part_at(file, u64::MAX).offset;
        // A new part is useless if the last one is still empty, and must not hide existing data.
        if at <= start || self.file(last).len().is_ok_and(|bytes| bytes > at - start) {
            return false;
        }
        let name = format!("{}.{at}", self.file(file).name);
        // An earlier process may have created the part and exited before using it.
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
