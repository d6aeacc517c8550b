//! The locks of open files: flock(2), and the ranges of `F_OFD_SETLK`.

use super::{Channel, FileId, Kernel, Outcome, has};
use crate::fs::InodeId;
use crate::host::memory;
use libc::c_int;
use rustix::io::Errno;
use std::ops::Range;

const OFFSET_MAX: u64 = 1 << 63;
/// The two kinds of lock ignore each other, so flock(2) takes a range beyond every offset.
const WHOLE_FILE: Range<u64> = OFFSET_MAX..u64::MAX;

pub(crate) struct Lock {
    owner: FileId,
    inode: InodeId,
    bytes: Range<u64>,
    /// `F_RDLCK` or `F_WRLCK`. A request may also be `F_UNLCK`.
    kind: c_int,
}

impl Lock {
    fn overlaps(&self, other: &Lock) -> bool {
        self.inode == other.inode
            && self.bytes.start < other.bytes.end
            && other.bytes.start < self.bytes.end
    }

    fn excludes(&self, wanted: &Lock) -> bool {
        let is_exclusive =
            wanted.kind != libc::F_UNLCK && [self.kind, wanted.kind].contains(&libc::F_WRLCK);
        is_exclusive && self.owner != wanted.owner && self.overlaps(wanted)
    }
}

impl Kernel {
    pub(super) fn lock_file(&mut self, fd: u64, operation: u64) -> Outcome {
        let kind = match operation as c_int & !libc::LOCK_NB {
            libc::LOCK_SH => libc::F_RDLCK,
            libc::LOCK_EX => libc::F_WRLCK,
            _ => libc::F_UNLCK,
        };
        let wanted =
            Lock { owner: self.file(fd)?, inode: self.inode(fd)?, bytes: WHOLE_FILE, kind };
        self.lock(wanted, !has(operation, libc::LOCK_NB))
    }

    pub(super) fn lock_range(&mut self, fd: u64, command: c_int, request: u64) -> Outcome {
        let [kind, start, len] = memory::words(request)?;
        let bytes = start..if len == 0 { OFFSET_MAX } else { start + len };
        let wanted = Lock {
            owner: self.file(fd)?,
            inode: self.inode(fd)?,
            bytes,
            kind: (kind as u16).into(),
        };
        if command != libc::F_OFD_GETLK {
            return self.lock(wanted, command == libc::F_OFD_SETLKW);
        }
        let held = self.locks.iter().find(|it| it.excludes(&wanted));
        memory::put_int(request, held.map_or(libc::F_UNLCK, |it| it.kind) as u32)?;
        Ok(0)
    }

    fn lock(&mut self, wanted: Lock, waits: bool) -> Outcome {
        if self.locks.iter().any(|it| it.excludes(&wanted)) {
            return if waits { self.wait(&[Channel::Locks]) } else { Err(Errno::AGAIN.into()) };
        }
        let replaced: Vec<Lock> = self
            .locks
            .extract_if(.., |it| it.owner == wanted.owner && it.overlaps(&wanted))
            .collect();
        for old in replaced {
            let rests = [old.bytes.start..wanted.bytes.start, wanted.bytes.end..old.bytes.end];
            self.locks.extend(
                rests.into_iter().filter(|it| !it.is_empty()).map(|bytes| Lock { bytes, ..old }),
            );
        }
        self.locks.extend(Some(wanted).filter(|it| it.kind != libc::F_UNLCK));
        self.wake(Channel::Locks);
        Ok(0)
    }

    pub(super) fn release_locks(&mut self, file: FileId) {
        if self.locks.extract_if(.., |it| it.owner == file).count() > 0 {
            self.wake(Channel::Locks);
        }
    }
}
