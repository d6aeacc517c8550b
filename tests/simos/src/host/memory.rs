//! The guests' memory. Each program has its own range of this process's addresses, in which the
//! simulation places every mapping, so that addresses are the same in each run.

use crate::units::PAGE_BYTES;
use libc::{MAP_ANONYMOUS, MAP_FIXED, MAP_NORESERVE, MAP_PRIVATE, PROT_READ, PROT_WRITE, c_int};
use rustix::io::{Errno, Result};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd as _;

/// Linux puts nothing here: a process's own program, heap and mappings lie higher.
const GUESTS: Range<u64> = 0x0100_0000_0000..0x1100_0000_0000;
const SPACE_BYTES: u64 = 64 << 30;
/// The start of each range is for brk(2). Files and then anonymous memory follow at these offsets.
const HEAP_BYTES: u64 = 8 << 30;
const FILES_OFFSET: u64 = 12 << 30;
const ANONYMOUS_OFFSET: u64 = 24 << 30;
/// Files lie this far apart, which leaves room for [`super::shortcuts`].
const FILE_GAP_BYTES: u64 = 128 << 20;
/// The most programs that run at once.
pub(crate) const SPACES_MAX: u64 = (GUESTS.end - GUESTS.start) / SPACE_BYTES;

fn pointer(within: &Range<u64>, address: u64, len: u64) -> Result<*mut libc::c_void> {
    let fits = within.contains(&address) && len <= within.end - address;
    fits.then_some(address as *mut libc::c_void).ok_or(Errno::FAULT)
}

pub(crate) fn read_into(address: u64, bytes: &mut [u8]) -> Result<()> {
    if !bytes.is_empty() {
        let from = pointer(&GUESTS, address, bytes.len() as u64)?;
        // SAFETY: no Rust object lies in the guests' range, and no guest runs now.
        unsafe { bytes.as_mut_ptr().copy_from_nonoverlapping(from.cast(), bytes.len()) };
    }
    Ok(())
}

pub(crate) fn write(address: u64, bytes: &[u8]) -> Result<()> {
    if !bytes.is_empty() {
        let to = pointer(&GUESTS, address, bytes.len() as u64)?;
        // SAFETY: no Rust object lies in the guests' range, and no guest runs now.
        unsafe { bytes.as_ptr().copy_to_nonoverlapping(to.cast(), bytes.len()) };
    }
    Ok(())
}

pub(crate) fn array<const N: usize>(address: u64) -> Result<[u8; N]> {
    let mut bytes = [0; N];
    read_into(address, &mut bytes).map(|()| bytes)
}

pub(crate) fn int(address: u64) -> Result<u32> {
    array(address).map(u32::from_le_bytes)
}

pub(crate) fn words<const N: usize>(address: u64) -> Result<[u64; N]> {
    let mut bytes = [[0; 8]; N];
    read_into(address, bytes.as_flattened_mut()).map(|()| bytes.map(u64::from_le_bytes))
}

/// Writes a result, unless the guest has passed a null pointer for it.
pub(crate) fn put_int(address: u64, value: u32) -> Result<()> {
    if address == 0 { Ok(()) } else { write(address, &value.to_le_bytes()) }
}

/// Writes a result, unless the guest has passed a null pointer for it.
pub(crate) fn put_words(address: u64, words: &[u64]) -> Result<()> {
    let mut places = (address..).step_by(8).zip(words).filter(|_| address != 0);
    places.try_for_each(|(at, word)| write(at, &word.to_le_bytes()))
}

pub(crate) fn string(address: u64) -> Result<String> {
    let bytes = (address..).map(|at| array(at).map(|[byte]| byte)).take_while(|it| *it != Ok(0));
    String::from_utf8(bytes.collect::<Result<_>>()?).map_err(|_| Errno::ILSEQ)
}

/// Reads a list such as `argv`.
pub(crate) fn strings(address: u64) -> Result<Vec<String>> {
    let pointers = (address..).step_by(8).map(words).take_while(|it| *it != Ok([0]));
    pointers.map(|it| string(it?[0])).collect()
}

#[derive(Clone, Copy)]
struct Mapping {
    end: u64,
    is_anonymous: bool,
}

/// The memory of one program, which is unmapped when this is dropped.
pub(crate) struct AddressSpace {
    pub(crate) slot: u64,
    range: Range<u64>,
    heap_end: u64,
    /// By their start.
    mappings: BTreeMap<u64, Mapping>,
}

impl AddressSpace {
    pub(crate) fn new(slot: u64) -> Self {
        assert!(slot < SPACES_MAX);
        let start = GUESTS.start + slot * SPACE_BYTES;
        Self { slot, range: start..start + SPACE_BYTES, heap_end: start, mappings: BTreeMap::new() }
    }

    /// Maps zeroes, or a private copy of a file from an offset. Returns the address.
    pub(crate) fn map(
        &mut self,
        at: Option<u64>,
        len: u64,
        protection: c_int,
        file: Option<(&File, u64)>,
    ) -> Result<u64> {
        let len = len.next_multiple_of(PAGE_BYTES);
        let start = at.unwrap_or_else(|| match file {
            Some(_) => self.first_gap(FILES_OFFSET, len + 2 * FILE_GAP_BYTES) + FILE_GAP_BYTES,
            None => self.first_gap(ANONYMOUS_OFFSET, len),
        });
        let address = pointer(&self.range, start, len).map_err(|_| Errno::NOMEM)?;
        let (kind, fd, offset) = file
            .map_or((MAP_ANONYMOUS, -1, 0), |(file, offset)| (0, file.as_raw_fd(), offset as i64));
        let flags = kind | MAP_PRIVATE | MAP_FIXED | MAP_NORESERVE;
        // SAFETY: the mapping replaces only memory of this guest.
        if unsafe { libc::mmap(address, len as usize, protection, flags, fd, offset) } != address {
            // The guest must not see this, or a limit of the real machine would look like its fault.
            panic!("this machine refuses to map {len} bytes: {}", std::io::Error::last_os_error());
        }
        self.forget(start..start + len);
        self.mappings.insert(start, Mapping { end: start + len, is_anonymous: file.is_none() });
        Ok(start)
    }

    /// Maps a copy of `bytes`.
    pub(crate) fn map_bytes(&mut self, bytes: &[u8], protection: c_int) -> Result<u64> {
        let start = self.map(None, bytes.len() as u64, PROT_READ | PROT_WRITE, None)?;
        write(start, bytes)?;
        self.protect(start, bytes.len() as u64, protection).map(|()| start)
    }

    pub(super) fn is_mapped(&self, address: u64) -> bool {
        self.mappings.range(..=address).next_back().is_some_and(|it| address < it.1.end)
    }

    fn first_gap(&self, offset: u64, len: u64) -> u64 {
        let mut free = self.range.start + offset;
        for (start, mapping) in self.mappings.range(self.range.start + HEAP_BYTES..) {
            if *start >= free + len {
                break;
            }
            free = free.max(mapping.end);
        }
        free
    }

    fn forget(&mut self, range: Range<u64>) {
        while let Some((&start, &mapping)) = self.mappings.range(..range.end).next_back()
            && mapping.end > range.start
        {
            self.mappings.remove(&start);
            if start < range.start {
                self.mappings.insert(start, Mapping { end: range.start, ..mapping });
            }
            if mapping.end > range.end {
                self.mappings.insert(range.end, mapping);
            }
        }
    }

    pub(crate) fn unmap(&mut self, start: u64, len: u64) -> Result<()> {
        // SAFETY: the memory belongs to this guest.
        checked(unsafe { libc::munmap(pointer(&self.range, start, len)?, len as usize) })?;
        self.forget(start..start + len.next_multiple_of(PAGE_BYTES));
        Ok(())
    }

    pub(crate) fn protect(&mut self, start: u64, len: u64, protection: c_int) -> Result<()> {
        // SAFETY: the memory belongs to this guest.
        checked(unsafe {
            libc::mprotect(pointer(&self.range, start, len)?, len as usize, protection)
        })
    }

    /// Implements `MADV_DONTNEED`.
    pub(crate) fn discard(&mut self, start: u64, len: u64) -> Result<()> {
        let address = pointer(&self.range, start, len)?;
        // SAFETY: the memory belongs to this guest.
        checked(unsafe { libc::madvise(address, len as usize, libc::MADV_DONTNEED) })
    }

    /// Implements brk(2).
    pub(crate) fn set_heap_end(&mut self, end: u64) -> Result<u64> {
        if (self.range.start..self.range.start + HEAP_BYTES).contains(&end) {
            let [old, new] = [self.heap_end, end].map(|it| it.next_multiple_of(PAGE_BYTES));
            if new > old {
                self.map(Some(old), new - old, PROT_READ | PROT_WRITE, None)?;
            } else if new < old {
                self.unmap(new, old - new)?;
            }
            self.heap_end = end;
        }
        Ok(self.heap_end)
    }

    /// The anonymous memory that the guest has touched.
    pub(crate) fn resident_bytes(&self) -> u64 {
        let resident = |(start, mapping): (&u64, &Mapping)| {
            let len = mapping.end - start;
            let mut pages = vec![0; (len / PAGE_BYTES) as usize];
            // SAFETY: `pages` has a byte for each page of the mapping.
            unsafe { libc::mincore(*start as *mut libc::c_void, len as usize, pages.as_mut_ptr()) };
            pages.iter().filter(|it| *it & 1 == 1).count() as u64 * PAGE_BYTES
        };
        self.mappings.iter().filter(|it| it.1.is_anonymous).map(resident).sum()
    }
}

impl Drop for AddressSpace {
    fn drop(&mut self) {
        assert_eq!(self.unmap(self.range.start, SPACE_BYTES), Ok(()));
    }
}

fn checked(result: c_int) -> Result<()> {
    if result == 0 { Ok(()) } else { Err(Errno::INVAL) }
}
