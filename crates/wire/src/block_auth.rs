//! The authentication metadata that accompanies each block of an encrypted volume, in addition to
//! its checksum. Only engines interpret it. Replicas store it and return it unchanged.

use crate::body::{BodyError, BodyReader, BodyWriter as _};
use holdfast_types::{BLOCK_BYTES, RECORD_BLOCKS_MAX};
use std::{cell::RefCell, fmt, ops::Deref, rc::Rc};

/// Bytes of a [`BlockAuth`].
pub const BLOCK_AUTH_BYTES: usize = 36;
/// The maximum number of entries in one reply: enough for the largest read, extended by one record
/// on each side.
pub const BLOCK_AUTHS_MAX: usize = (32 << 20) / BLOCK_BYTES + 2 * RECORD_BLOCKS_MAX;
/// The maximum number of slots in one discard of an encrypted volume. Authentication metadata takes
/// space in map leaves. With this limit, a discard changes no more leaves than the largest discard
/// of a plain volume.
pub const ENCRYPTED_DISCARD_SLOTS_MAX: u64 = 2048;

/// The number of size classes. Pooled lists have capacities of 1, 4, 16 … entries.
const SIZES: usize = size_for(BLOCK_AUTHS_MAX) + 1;
/// The limit on a thread's pooled lists of one size class. It is about as much as one apply pass
/// frees.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// Marks a run of blocks without data.
const HOLES: u16 = 1 << 15;

thread_local! {
    /// The pool of empty, unshared lists, indexed by size class.
    static SPARE: RefCell<[Vec<Rc<Vec<BlockAuth>>>; SIZES]> =
        const { RefCell::new([const { Vec::new() }; SIZES]) };
}

const fn size_for(auths: usize) -> usize {
    auths.next_power_of_two().ilog2().div_ceil(2) as usize
}

/// The authentication metadata of one block: its version and its authentication tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockAuth(pub [u8; BLOCK_AUTH_BYTES]);

impl BlockAuth {
    /// The value for a block that holds no data.
    pub const HOLE: Self = Self([0; BLOCK_AUTH_BYTES]);

    /// Iterates over the entries that are stored consecutively in `bytes`.
    pub fn all_in(bytes: &[u8]) -> impl ExactSizeIterator<Item = Self> {
        bytes.as_chunks().0.iter().copied().map(Self)
    }

    /// Combines this metadata with the block's checksum into the digest by which replicas are
    /// compared.
    #[must_use]
    pub fn digest(&self, crc: u32) -> u32 {
        crc ^ crc32fast::hash(&self.0)
    }
}

/// The authentication metadata of blocks in address order. It is empty for a plain volume. Clones
/// share one list, which returns to a pool when the last clone is dropped.
#[derive(Clone, Default)]
pub struct BlockAuths(Option<Rc<Vec<BlockAuth>>>);

impl BlockAuths {
    /// The empty list, which plain volumes use.
    pub const NONE: Self = Self(None);

    /// Returns an empty list with capacity for `count` entries.
    #[must_use]
    pub fn with_capacity(count: usize) -> Self {
        let size = size_for(count);
        let spare = SPARE.with_borrow_mut(|spare| spare.get_mut(size)?.pop());
        Self(Some(spare.unwrap_or_else(|| Rc::new(Vec::with_capacity(1 << (2 * size))))))
    }

    /// Appends the entries to `into`, without a count.
    pub fn put(&self, into: &mut Vec<u8>) {
        self.iter().for_each(|block_auth| into.bytes(&block_auth.0));
    }

    /// Decodes `count` consecutive entries.
    pub(crate) fn take(reader: &mut BodyReader<'_>, count: usize) -> Result<Self, BodyError> {
        Ok(BlockAuth::all_in(reader.bytes(count * BLOCK_AUTH_BYTES)?).collect())
    }

    /// Encodes the number of entries, followed by alternating runs of metadata and holes.
    pub(crate) fn put_runs(&self, into: &mut Vec<u8>) {
        assert!(self.len() <= BLOCK_AUTHS_MAX, "the list exceeds the maximum request size");
        into.bytes(&(self.len() as u16).to_le_bytes());
        for run in self.chunk_by(|a, b| (*a == BlockAuth::HOLE) == (*b == BlockAuth::HOLE)) {
            if run[0] == BlockAuth::HOLE {
                into.bytes(&(run.len() as u16 | HOLES).to_le_bytes());
            } else {
                into.bytes(&(run.len() as u16).to_le_bytes());
                run.iter().for_each(|block_auth| into.bytes(&block_auth.0));
            }
        }
    }

    /// The reverse of [`Self::put_runs`].
    pub(crate) fn take_runs(reader: &mut BodyReader<'_>) -> Result<Self, BodyError> {
        let count = usize::from(reader.u16()?);
        if !(1..=BLOCK_AUTHS_MAX).contains(&count) {
            return Err(format!("authentication metadata for {count} blocks"));
        }
        let mut auths = Self::with_capacity(count);
        while auths.len() < count {
            let run = reader.u16()?;
            let blocks = usize::from(run & !HOLES);
            if !(1..=count - auths.len()).contains(&blocks) {
                return Err(format!("authentication metadata for {blocks} blocks"));
            }
            match run & HOLES {
                0 => auths.extend(BlockAuth::all_in(reader.bytes(blocks * BLOCK_AUTH_BYTES)?)),
                _ => auths.extend(std::iter::repeat_n(BlockAuth::HOLE, blocks)),
            }
        }
        Ok(auths)
    }

    fn keep(mut list: Rc<Vec<BlockAuth>>) {
        let Some(auths) = Rc::get_mut(&mut list) else { return };
        auths.clear();
        let capacity = auths.capacity();
        // If the thread is exiting, its pool may be gone, and the list is simply freed.
        let _ = SPARE.try_with(|spare| {
            if let Some(spare) = spare.borrow_mut().get_mut(size_for(capacity))
                && capacity > 0
                && spare.len() * capacity * BLOCK_AUTH_BYTES < SPARE_BYTES_MAX
            {
                spare.push(list);
            }
        });
    }
}

impl Extend<BlockAuth> for BlockAuths {
    fn extend<I: IntoIterator<Item = BlockAuth>>(&mut self, auths: I) {
        Rc::make_mut(self.0.get_or_insert_default()).extend(auths);
    }
}

impl FromIterator<BlockAuth> for BlockAuths {
    fn from_iter<I: IntoIterator<Item = BlockAuth>>(auths: I) -> Self {
        let auths = auths.into_iter();
        let (least, most) = auths.size_hint();
        let mut all = Self::with_capacity(most.unwrap_or(least));
        all.extend(auths);
        all
    }
}

impl Deref for BlockAuths {
    type Target = [BlockAuth];

    #[inline]
    fn deref(&self) -> &[BlockAuth] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}

impl PartialEq for BlockAuths {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for BlockAuths {}

impl fmt::Debug for BlockAuths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(|block_auth| block_auth.digest(0))).finish()
    }
}

impl Drop for BlockAuths {
    #[inline]
    fn drop(&mut self) {
        if let Some(list) = self.0.take() {
            Self::keep(list);
        }
    }
}
