//! Aligned, reference-counted buffers.
//!
//! A [`BufMut`] is filled by its one owner (a socket read, a disk read), then
//! frozen into a [`Buf`], which can be cloned and sliced freely: the same bytes
//! go to the WAL, to remote replicas and to readers without a copy.
//! Both are confined to their shard's thread, which only a [`Parcel`] can leave.
//!
//! ```
//! use holdfast_io::BufPool;
//!
//! let pool = BufPool::new(1 << 20);
//! let mut filling = pool.alloc(8192);
//! filling[4096..].fill(7);
//! let whole = filling.freeze();
//! let second_block = whole.slice(4096..8192);
//! assert_eq!(second_block[0], 7);
//! ```
//!
//! Memory comes from the pool's arena, one mapping that a disk backend can
//! register with the kernel once, so that no operation has to look its pages up.
//! Allocating, cloning, slicing and freeing in the arena never touch the heap. A
//! pool whose arena is exhausted, or is asked for more than 256 KiB in one
//! piece, takes the heap instead: slower, visible in [`BufPool::stats`], same
//! guarantees.

mod buddy;
mod loan;
mod memory;
mod parcel;

pub use self::parcel::Parcel;

use self::memory::{Arena, BufferRef};
use std::{
    fmt,
    ops::{Deref, DerefMut, Range},
    rc::Rc,
};

/// The alignment of every buffer in bytes, which satisfies O_DIRECT on any device.
pub const ALIGN: usize = 4096;

/// Identifies an arena. Ids are never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ArenaId(u64);

/// How much of a pool is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolStats {
    /// Size of the arena in bytes.
    pub arena_bytes: usize,
    /// Bytes of the arena that buffers hold.
    pub arena_bytes_used: usize,
    /// The number of buffers that are currently on the heap.
    pub overflow_buffers: usize,
    /// The total size of the buffers on the heap.
    pub overflow_bytes: usize,
    /// The number of heap allocations since the pool was created.
    pub overflow_total: u64,
}

/// A pool of aligned buffers. Clones are cheap and share the same memory.
#[derive(Clone)]
pub struct BufPool {
    arena: Rc<Arena>,
}

impl BufPool {
    /// Creates a pool with an arena of `arena_bytes`, rounded up to whole pages. With 0, all
    /// buffers come from the heap. The arena consumes memory only when it is first used or
    /// registered with a ring.
    #[must_use]
    pub fn new(arena_bytes: usize) -> Self {
        Self { arena: Arena::new(arena_bytes) }
    }

    /// Allocates `len` bytes, rounded up to a non-zero multiple of [`ALIGN`]. The contents are
    /// initialised but unspecified. It falls back to the heap when the arena is full, so callers
    /// must enforce their own memory limits.
    #[must_use]
    pub fn alloc(&self, len: usize) -> BufMut {
        BufMut { memory: self.arena.alloc(len.max(1).next_multiple_of(ALIGN)) }
    }

    /// As [`Self::alloc`], filled with zeroes.
    #[must_use]
    pub fn alloc_zeroed(&self, len: usize) -> BufMut {
        let mut buf = self.alloc(len);
        buf.fill(0);
        buf
    }

    /// Returns the pool's current usage.
    #[must_use]
    pub fn stats(&self) -> PoolStats {
        self.arena.stats()
    }

    /// Requests huge pages. Call it before the arena is used. With fragmented memory, a large
    /// buffer otherwise needs one DMA segment per small page, which halves disk throughput.
    pub(crate) fn prefer_large_pages(&self) {
        self.arena.prefer_large_pages();
    }

    /// Returns the id of the pool's arena.
    #[must_use]
    pub fn arena(&self) -> ArenaId {
        self.arena.id()
    }

    /// Returns the arena's address and length in bytes, for a disk backend that registers it. The
    /// memory stays mapped while the pool or any of its buffers exists. The caller is responsible
    /// for the safety of any access through the pointer.
    #[must_use]
    pub fn arena_region(&self) -> (*mut u8, usize) {
        self.arena.region()
    }
}

/// A buffer with one owner, which may write to it. Length is a multiple of [`ALIGN`].
pub struct BufMut {
    /// Invariant: this is the only reference, and it covers the whole buffer.
    memory: BufferRef,
}

impl BufMut {
    /// Converts the buffer into a shareable, read-only one.
    #[must_use]
    #[inline]
    pub fn freeze(self) -> Buf {
        Buf { memory: self.memory }
    }

    /// Returns the arena that contains the buffer, or `None` if it is on the heap.
    #[must_use]
    pub fn arena(&self) -> Option<ArenaId> {
        self.memory.arena()
    }
}

/// A shared, read-only view of a buffer, or of a part of it.
#[derive(Clone)]
pub struct Buf {
    memory: BufferRef,
}

impl Buf {
    /// Returns a view of `range` within this view, without copying.
    ///
    /// # Panics
    /// If `range` leaves the view.
    #[must_use]
    #[inline]
    pub fn slice(&self, range: Range<usize>) -> Buf {
        Buf { memory: self.memory.clone().narrow(range) }
    }

    /// Returns the whole buffer as writable if this is its only view, and `Err(self)` otherwise.
    pub fn try_into_mut(self) -> Result<BufMut, Buf> {
        if self.memory.is_unique() { Ok(BufMut { memory: self.memory.widen() }) } else { Err(self) }
    }

    /// Returns a view of `len` bytes of the process-wide zero region.
    ///
    /// # Panics
    /// Panics if `len` exceeds 256 KiB.
    #[must_use]
    #[inline]
    pub fn zeroes(len: usize) -> Buf {
        Buf { memory: BufferRef::zeroes().narrow(0..len) }
    }

    /// Returns the arena that contains the buffer, or `None` for the heap, a borrowed buffer and
    /// [`Self::zeroes`].
    #[must_use]
    pub fn arena(&self) -> Option<ArenaId> {
        self.memory.arena()
    }
}

impl Deref for BufMut {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        self.memory.bytes()
    }
}
impl DerefMut for BufMut {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        self.memory.bytes_mut()
    }
}
impl Deref for Buf {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        self.memory.bytes()
    }
}
impl AsRef<[u8]> for Buf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}
impl fmt::Debug for BufMut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BufMut({} bytes)", self.len())
    }
}
impl fmt::Debug for Buf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buf({} bytes)", self.len())
    }
}

#[cfg(test)]
#[path = "buf/tests.rs"]
mod tests;
