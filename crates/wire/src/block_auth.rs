//! What goes with each block of an encrypted volume beside its checksum. Only an engine looks into
//! it; replicas keep it and hand it back.

use crate::body::{BodyError, BodyReader, BodyWriter as _};
use holdfast_types::{BLOCK_BYTES, RECORD_BLOCKS_MAX};
use std::{cell::RefCell, fmt, ops::Deref, rc::Rc};

/// Bytes of a [`BlockAuth`].
pub const BLOCK_AUTH_BYTES: usize = 36;
/// Stamps in one answer at most: those of the largest read, and of a record on either side.
pub const BLOCK_AUTHS_MAX: usize = (32 << 20) / BLOCK_BYTES + 2 * RECORD_BLOCKS_MAX;
/// Slots that one discard of an encrypted volume covers at most. Stamps take room in map leaves;
/// so it changes no more leaves than the largest discard of a plain volume.
pub const ENCRYPTED_DISCARD_SLOTS_MAX: u64 = 2048;

/// Lists have room for 1, 4, 16 … stamps.
const SIZES: usize = size_for(BLOCK_AUTHS_MAX) + 1;
/// What a thread keeps in lists of one size: about what a round gives back.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// Marks a run of blocks without data.
const HOLES: u16 = 1 << 15;

thread_local! {
    /// Empty lists that nobody else has, by size.
    static SPARE: RefCell<[Vec<Rc<Vec<BlockAuth>>>; SIZES]> =
        const { RefCell::new([const { Vec::new() }; SIZES]) };
}

const fn size_for(stamps: usize) -> usize {
    stamps.next_power_of_two().ilog2().div_ceil(2) as usize
}

/// Which version of a block this is, and the tag that proves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockAuth(pub [u8; BLOCK_AUTH_BYTES]);

impl BlockAuth {
    /// Stands for a block that holds no data.
    pub const HOLE: Self = Self([0; BLOCK_AUTH_BYTES]);

    /// Those that stand one behind the other in `bytes`.
    pub fn all_in(bytes: &[u8]) -> impl ExactSizeIterator<Item = Self> {
        bytes.as_chunks().0.iter().copied().map(Self)
    }

    /// What replicas compare of a block with this stamp and that checksum.
    #[must_use]
    pub fn digest(&self, crc: u32) -> u32 {
        crc ^ crc32fast::hash(&self.0)
    }
}

/// Stamps of blocks in address order; none for a plain volume. Clones share one list, which is
/// used again when the last of them is gone.
#[derive(Clone, Default)]
pub struct BlockAuths(Option<Rc<Vec<BlockAuth>>>);

impl BlockAuths {
    /// Those of a plain volume.
    pub const NONE: Self = Self(None);

    /// None yet, and room for `count`.
    #[must_use]
    pub fn with_capacity(count: usize) -> Self {
        let size = size_for(count);
        let spare = SPARE.with_borrow_mut(|spare| spare.get_mut(size)?.pop());
        Self(Some(spare.unwrap_or_else(|| Rc::new(Vec::with_capacity(1 << (2 * size))))))
    }

    /// Puts them down one behind the other.
    pub fn put(&self, into: &mut Vec<u8>) {
        self.iter().for_each(|stamp| into.bytes(&stamp.0));
    }

    /// Takes so many up.
    pub(crate) fn take(reader: &mut BodyReader<'_>, count: usize) -> Result<Self, BodyError> {
        Ok(BlockAuth::all_in(reader.bytes(count * BLOCK_AUTH_BYTES)?).collect())
    }

    /// Puts down their number, then runs of stamps and of holes.
    pub(crate) fn put_runs(&self, into: &mut Vec<u8>) {
        assert!(self.len() <= BLOCK_AUTHS_MAX, "more than can be asked for");
        into.bytes(&(self.len() as u16).to_le_bytes());
        for run in self.chunk_by(|a, b| (*a == BlockAuth::HOLE) == (*b == BlockAuth::HOLE)) {
            if run[0] == BlockAuth::HOLE {
                into.bytes(&(run.len() as u16 | HOLES).to_le_bytes());
            } else {
                into.bytes(&(run.len() as u16).to_le_bytes());
                run.iter().for_each(|stamp| into.bytes(&stamp.0));
            }
        }
    }

    /// The reverse of [`Self::put_runs`].
    pub(crate) fn take_runs(reader: &mut BodyReader<'_>) -> Result<Self, BodyError> {
        let count = usize::from(reader.u16()?);
        if !(1..=BLOCK_AUTHS_MAX).contains(&count) {
            return Err(format!("{count} stamps"));
        }
        let mut stamps = Self::with_capacity(count);
        while stamps.len() < count {
            let run = reader.u16()?;
            let blocks = usize::from(run & !HOLES);
            if !(1..=count - stamps.len()).contains(&blocks) {
                return Err(format!("authentication metadata for {blocks} blocks"));
            }
            match run & HOLES {
                0 => stamps.extend(BlockAuth::all_in(reader.bytes(blocks * BLOCK_AUTH_BYTES)?)),
                _ => stamps.extend(std::iter::repeat_n(BlockAuth::HOLE, blocks)),
            }
        }
        Ok(stamps)
    }

    fn keep(mut list: Rc<Vec<BlockAuth>>) {
        let Some(stamps) = Rc::get_mut(&mut list) else { return };
        stamps.clear();
        let room = stamps.capacity();
        // A thread that ends keeps nothing.
        let _ = SPARE.try_with(|spare| {
            if let Some(spare) = spare.borrow_mut().get_mut(size_for(room))
                && room > 0
                && spare.len() * room * BLOCK_AUTH_BYTES < SPARE_BYTES_MAX
            {
                spare.push(list);
            }
        });
    }
}

impl Extend<BlockAuth> for BlockAuths {
    fn extend<I: IntoIterator<Item = BlockAuth>>(&mut self, stamps: I) {
        Rc::make_mut(self.0.get_or_insert_default()).extend(stamps);
    }
}

impl FromIterator<BlockAuth> for BlockAuths {
    fn from_iter<I: IntoIterator<Item = BlockAuth>>(stamps: I) -> Self {
        let stamps = stamps.into_iter();
        let (least, most) = stamps.size_hint();
        let mut all = Self::with_capacity(most.unwrap_or(least));
        all.extend(stamps);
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
        f.debug_list().entries(self.iter().map(|stamp| stamp.digest(0))).finish()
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
