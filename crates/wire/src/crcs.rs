//! The checksums of a record's blocks. A short list is stored inline. A longer one comes from a
//! pool and is shared by the record's clones, of which there is one for each member of the replica
//! set.

use crate::BlockAuths;
use holdfast_types::RECORD_BLOCKS_MAX;
use std::{cell::RefCell, fmt, ops::Deref, rc::Rc};

/// The number of checksums that are stored inline, enough for a typical random write.
const INLINE: usize = 4;
/// The maximum number of pooled lists per thread (about 2 MiB in total). An apply pass over
/// slot-sized records frees about this many if the disk is slow and records keep arriving.
const SPARE_MAX: usize = 8192;

/// A list with capacity for the checksums of the largest record.
#[derive(Clone)]
struct CrcList {
    len: usize,
    crcs: [u32; RECORD_BLOCKS_MAX],
}

thread_local! {
    /// The pool of unshared lists that are ready for reuse.
    static SPARE: RefCell<Vec<Rc<CrcList>>> = const { RefCell::new(Vec::new()) };
}

/// The checksums of a record's blocks in address order. For encrypted blocks, it also carries their
/// authentication metadata.
#[derive(Clone)]
pub struct BlockCrcs(Repr, BlockAuths);

#[derive(Clone)]
enum Repr {
    Inline(u8, [u32; INLINE]),
    Shared(Rc<CrcList>),
}

impl BlockCrcs {
    /// Creates an empty list.
    #[must_use]
    pub const fn new() -> Self {
        Self(Repr::Inline(0, [0; INLINE]), BlockAuths::NONE)
    }

    /// Attaches the blocks' authentication metadata.
    #[must_use]
    pub fn with_auth(mut self, auths: BlockAuths) -> Self {
        self.1 = auths;
        self
    }

    /// Returns the authentication metadata, which has one entry per block or is empty.
    #[must_use]
    pub fn auth(&self) -> &BlockAuths {
        &self.1
    }

    /// Returns whether the authentication metadata suits the volume: one entry per block if it is
    /// `encrypted`, and none otherwise.
    #[must_use]
    #[inline]
    pub fn suit(&self, encrypted: bool) -> bool {
        self.1.len() == if encrypted { self.len() } else { 0 }
    }

    /// Creates a list that repeats `crc` `count` times.
    #[must_use]
    pub fn from_elem(crc: u32, count: usize) -> Self {
        std::iter::repeat_n(crc, count).collect()
    }

    /// Appends the checksum of the next block.
    ///
    /// # Panics
    /// If the list already has [`RECORD_BLOCKS_MAX`] checksums.
    pub fn push(&mut self, crc: u32) {
        match &mut self.0 {
            Repr::Inline(len, crcs) if usize::from(*len) < INLINE => {
                crcs[usize::from(*len)] = crc;
                *len += 1;
            }
            Repr::Inline(_, crcs) => {
                let spare = SPARE.with_borrow_mut(Vec::pop);
                let new = || Rc::new(CrcList { len: 0, crcs: [0; RECORD_BLOCKS_MAX] });
                let mut shared = spare.unwrap_or_else(new);
                let list = Rc::make_mut(&mut shared);
                list.crcs[..INLINE].copy_from_slice(crcs);
                list.crcs[INLINE] = crc;
                list.len = INLINE + 1;
                self.0 = Repr::Shared(shared);
            }
            Repr::Shared(list) => {
                let list = Rc::make_mut(list);
                list.crcs[list.len] = crc;
                list.len += 1;
            }
        }
    }
}

impl<'a> IntoIterator for &'a BlockCrcs {
    type Item = &'a u32;
    type IntoIter = std::slice::Iter<'a, u32>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl Extend<u32> for BlockCrcs {
    fn extend<I: IntoIterator<Item = u32>>(&mut self, crcs: I) {
        crcs.into_iter().for_each(|crc| self.push(crc));
    }
}

impl Default for BlockCrcs {
    fn default() -> Self {
        Self::new()
    }
}

impl Deref for BlockCrcs {
    type Target = [u32];

    #[inline]
    fn deref(&self) -> &[u32] {
        match &self.0 {
            Repr::Inline(len, crcs) => &crcs[..usize::from(*len)],
            Repr::Shared(list) => &list.crcs[..list.len],
        }
    }
}

impl FromIterator<u32> for BlockCrcs {
    fn from_iter<I: IntoIterator<Item = u32>>(crcs: I) -> Self {
        let mut all = Self::new();
        all.extend(crcs);
        all
    }
}

impl PartialEq for BlockCrcs {
    fn eq(&self, other: &Self) -> bool {
        **self == **other && self.1 == other.1
    }
}

impl Eq for BlockCrcs {}

impl fmt::Debug for BlockCrcs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).entries(self.1.iter()).finish()
    }
}

impl Drop for BlockCrcs {
    #[inline]
    fn drop(&mut self) {
        if matches!(self.0, Repr::Shared(_)) {
            self.recycle();
        }
    }
}

impl BlockCrcs {
    /// Returns the list to the pool unless a clone shares it.
    fn recycle(&mut self) {
        let last = std::mem::replace(&mut self.0, Repr::Inline(0, [0; INLINE]));
        let Repr::Shared(mut list) = last else { return };
        if Rc::get_mut(&mut list).is_none() {
            return;
        }
        // If the thread is exiting, its pool may be gone, and the list is simply freed.
        let _ = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < SPARE_MAX {
                spare.push(list);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept() -> usize {
        SPARE.with_borrow(Vec::len)
    }

    #[test]
    fn a_list_returns_the_checksums_that_were_added() {
        for count in 0..20 {
            let crcs: BlockCrcs = (0..count).collect();
            assert!(crcs.iter().copied().eq(0..count));
            assert_eq!(BlockCrcs::from_elem(3, count as usize)[..], vec![3; count as usize]);
        }
    }

    #[test]
    fn clones_share_a_list_until_one_is_modified() {
        let first: BlockCrcs = (0..6).collect();
        let mut second = first.clone();
        assert_eq!(first.as_ptr(), second.as_ptr());
        second.push(6);
        assert_eq!(
            (&first[..], &second[..]),
            (&[0, 1, 2, 3, 4, 5][..], &[0, 1, 2, 3, 4, 5, 6][..])
        );
    }

    #[test]
    fn a_list_is_reused_after_its_last_owner_drops_it() {
        let first: BlockCrcs = (0..64).collect();
        let address = first.as_ptr();
        let second = first.clone();
        let before = kept();
        drop(first);
        assert_eq!(kept(), before, "a list with another owner is not returned to the pool");
        drop(second);
        assert_eq!(kept(), before + 1);
        let third: BlockCrcs = (7..50).collect();
        assert_eq!((third.as_ptr(), kept()), (address, before));
        assert!(third.iter().copied().eq(7..50));
    }

    #[test]
    fn the_pool_of_lists_is_bounded() {
        let all: Vec<BlockCrcs> = (0..2 * SPARE_MAX).map(|_| (0..5).collect()).collect();
        drop(all);
        assert_eq!(kept(), SPARE_MAX);
    }
}
