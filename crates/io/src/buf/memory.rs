//! The memory that backs buffers, and all of their unsafe code. A buffer lies in an arena (one
//! mapping with a side table of reference counts), on the heap, or in the shared zero region.
//!
//! A [`BufferRef`] is one reference to a buffer of whole pages. All of a buffer's
//! bytes are initialised from the start (mappings and `alloc_zeroed` are), so
//! they can always be read. Who may write is decided by [`BufferRef::is_unique`].
#![allow(unsafe_code)]

use super::{
    ALIGN, ArenaId, PoolStats,
    buddy::{BuddyAllocator, RUN_PAGES_MAX},
    loan::{Lender, Loan},
    parcel::Contents,
};
use memmap2::{Advice, MmapOptions, MmapRaw};
use std::{
    alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error},
    cell::{Cell, RefCell},
    ops::Range,
    ptr::NonNull,
    rc::Rc,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

/// One mapping, with its allocator and reference counts.
pub(super) struct Arena {
    id: ArenaId,
    mapping: Arc<MmapRaw>,
    lender: Arc<Lender>,
    /// The sum of the runs' lengths over all loans that have not been reclaimed.
    lent_pages: Cell<usize>,
    buddy: RefCell<BuddyAllocator>,
    /// Indexed by a run's first page.
    runs: Box<[PageRun]>,
    overflow_buffers: Cell<usize>,
    overflow_bytes: Cell<usize>,
    overflow_total: Cell<u64>,
}

#[derive(Default)]
struct PageRun {
    references: Cell<u32>,
    pages: Cell<u32>,
}

/// Maps `bytes` of zeroed, private, writable memory. The mapping is raw because buffers and the
/// kernel write to disjoint parts of it at the same time, so no slice may cover all of it.
fn map(bytes: usize) -> MmapRaw {
    match MmapOptions::new().len(bytes).no_reserve_swap().map_anon() {
        Ok(mapping) => mapping.into(),
        Err(_) => handle_alloc_error(layout(bytes)),
    }
}

fn layout(bytes: usize) -> Layout {
    match Layout::from_size_align(bytes, ALIGN) {
        Ok(layout) => layout,
        Err(_) => panic!("a buffer of {bytes} bytes overflows the address space"),
    }
}

impl Arena {
    pub(super) fn new(bytes: usize) -> Rc<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let pages = bytes.div_ceil(ALIGN);
        let bytes = pages * ALIGN;
        let Ok(page_count) = u32::try_from(pages) else {
            panic!("an arena of {bytes} bytes is larger than 16 TiB");
        };
        let mapping = Arc::new(map(bytes));
        Rc::new(Self {
            id: ArenaId(NEXT_ID.fetch_add(1, Ordering::Relaxed)),
            lender: Lender::new(mapping.clone()),
            mapping,
            lent_pages: Cell::new(0),
            buddy: RefCell::new(BuddyAllocator::new(page_count)),
            runs: (0..pages).map(|_| PageRun::default()).collect(),
            overflow_buffers: Cell::new(0),
            overflow_bytes: Cell::new(0),
            overflow_total: Cell::new(0),
        })
    }

    pub(super) fn id(&self) -> ArenaId {
        self.id
    }

    pub(super) fn region(&self) -> (*mut u8, usize) {
        (self.mapping.as_mut_ptr(), self.mapping.len())
    }

    pub(super) fn prefer_large_pages(&self) {
        // A kernel without transparent huge pages refuses the advice, which is harmless.
        let _ = self.mapping.advise(Advice::HugePage);
    }

    pub(super) fn stats(&self) -> PoolStats {
        self.reclaim();
        PoolStats {
            arena_bytes: self.mapping.len(),
            arena_bytes_used: self.buddy.borrow().used() as usize * ALIGN,
            overflow_buffers: self.overflow_buffers.get(),
            overflow_bytes: self.overflow_bytes.get(),
            overflow_total: self.overflow_total.get(),
        }
    }

    /// Allocates a buffer with a unique reference. `bytes` must be a non-zero multiple of
    /// [`ALIGN`].
    pub(super) fn alloc(self: &Rc<Self>, bytes: usize) -> BufferRef {
        assert!(bytes > 0 && bytes.is_multiple_of(ALIGN), "not whole pages: {bytes} bytes");
        self.reclaim();
        let pages = (bytes / ALIGN).try_into().ok().filter(|&pages| pages <= RUN_PAGES_MAX);
        if let Some(pages) = pages
            && let Some(first) = self.buddy.borrow_mut().alloc(pages)
        {
            let run = &self.runs[first as usize];
            assert_eq!(run.references.get(), 0, "page {first} was allocated while in use");
            run.references.set(1);
            run.pages.set(pages);
            return BufferRef::whole(BufferBacking::Arena { arena: Rc::clone(self), first });
        }
        BufferRef::whole(BufferBacking::Heap(Rc::new(HeapBuffer::new(bytes, self))))
    }

    /// Releases the references of the loans that have been dropped.
    #[inline]
    fn reclaim(&self) {
        if self.lent_pages.get() > 0 {
            self.lender.take_returned(|first| {
                self.lent_pages.update(|lent| lent - self.pages(first));
                self.release(first);
            });
        }
    }

    fn pages(&self, first: u32) -> usize {
        self.runs[first as usize].pages.get() as usize
    }

    #[inline]
    fn retain(&self, first: u32) {
        let references = &self.runs[first as usize].references;
        let Some(count) = references.get().checked_add(1) else {
            panic!("the buffer's reference count overflowed");
        };
        references.set(count);
    }

    #[inline]
    fn release(&self, first: u32) {
        let run = &self.runs[first as usize];
        let left = run.references.get() - 1;
        run.references.set(left);
        if left == 0 {
            self.free(first, run.pages.get());
        }
    }

    #[inline(never)]
    fn free(&self, first: u32, pages: u32) {
        self.buddy.borrow_mut().free(first, pages);
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        self.reclaim();
        let used = self.buddy.get_mut().used() as usize;
        assert!(used <= self.lent_pages.get(), "the arena was dropped while in use");
    }
}

/// A buffer that did not fit in the arena.
struct HeapBuffer {
    base: NonNull<u8>,
    bytes: usize,
    arena: Rc<Arena>,
}

impl HeapBuffer {
    fn new(bytes: usize, arena: &Rc<Arena>) -> Self {
        let layout = layout(bytes);
        // SAFETY: `alloc` asserts that the size is not zero.
        let base = unsafe { alloc_zeroed(layout) };
        let Some(base) = NonNull::new(base) else { handle_alloc_error(layout) };
        arena.overflow_buffers.set(arena.overflow_buffers.get() + 1);
        arena.overflow_bytes.set(arena.overflow_bytes.get() + bytes);
        arena.overflow_total.set(arena.overflow_total.get() + 1);
        Self { base, bytes, arena: Rc::clone(arena) }
    }
}

impl Drop for HeapBuffer {
    fn drop(&mut self) {
        // SAFETY: `new` allocated the memory with this layout, and this is the last reference.
        unsafe { dealloc(self.base.as_ptr(), layout(self.bytes)) };
        self.arena.overflow_buffers.set(self.arena.overflow_buffers.get() - 1);
        self.arena.overflow_bytes.set(self.arena.overflow_bytes.get() - self.bytes);
    }
}

/// Length of the region of zeroes: one record's payload.
const ZEROES_BYTES: usize = RUN_PAGES_MAX as usize * ALIGN;

/// Returns the shared zero region. It is never written, because [`BufferRef::is_unique`] is always
/// false for it.
#[inline]
fn zeroes() -> &'static MmapRaw {
    static ZEROES: OnceLock<MmapRaw> = OnceLock::new();
    ZEROES.get_or_init(|| map(ZEROES_BYTES))
}

/// A counted reference to a buffer, with the range that its holder sees. Cloning and dropping never
/// allocate.
#[derive(Clone)]
pub(super) struct BufferRef {
    backing: BufferBacking,
    /// Invariant: the `len` bytes from `base` lie inside `backing`. The data plane reads them so
    /// often that they are not derived from `backing` each time.
    base: *mut u8,
    len: usize,
}

enum BufferBacking {
    Arena { arena: Rc<Arena>, first: u32 },
    Heap(Rc<HeapBuffer>),
    Borrowed(Rc<Loan>),
    Zeroes,
}

impl Loan {
    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: the view lies in a mapping that the loan keeps alive. The loan counts as a
        // reference, so the arena does not reuse the run, and no reference on its thread is unique.
        unsafe { std::slice::from_raw_parts(self.base(), self.view.len()) }
    }
}

impl BufferRef {
    #[inline]
    fn whole(backing: BufferBacking) -> Self {
        let (base, len) = match &backing {
            BufferBacking::Arena { arena, first } => (
                arena.mapping.as_mut_ptr().wrapping_add(*first as usize * ALIGN),
                arena.runs[*first as usize].pages.get() as usize * ALIGN,
            ),
            BufferBacking::Heap(heap) => (heap.base.as_ptr(), heap.bytes),
            BufferBacking::Borrowed(loan) => (loan.base(), loan.view.len()),
            BufferBacking::Zeroes => (zeroes().as_mut_ptr(), ZEROES_BYTES),
        };
        Self { backing, base, len }
    }

    #[inline]
    pub(super) fn zeroes() -> Self {
        Self::whole(BufferBacking::Zeroes)
    }

    pub(super) fn borrowed(loan: Loan) -> Self {
        Self::whole(BufferBacking::Borrowed(Rc::new(loan)))
    }

    /// Converts the reference into a form that can leave the thread.
    pub(super) fn pack(self) -> Contents {
        match self.backing {
            BufferBacking::Arena { ref arena, first } => {
                arena.lent_pages.update(|lent| lent + arena.pages(first));
                arena.retain(first);
                let start = self.base.addr() - arena.mapping.as_ptr().addr();
                let view = start..start + self.len;
                Contents::Lent(Loan { lender: arena.lender.clone(), first, view })
            }
            BufferBacking::Heap(_) | BufferBacking::Borrowed(_) => {
                Contents::Copied(self.bytes().into())
            }
            BufferBacking::Zeroes => Contents::Zeroes(self.len),
        }
    }

    /// Narrows the view to `range`, which is relative to the current view.
    #[inline]
    pub(super) fn narrow(self, range: Range<usize>) -> Self {
        assert!(
            range.start <= range.end && range.end <= self.len,
            "the range {range:?} exceeds a buffer of {} bytes",
            self.len
        );
        Self { base: self.base.wrapping_add(range.start), len: range.len(), ..self }
    }

    /// Extends the view to the whole buffer.
    pub(super) fn widen(self) -> Self {
        Self::whole(self.backing)
    }

    pub(super) fn arena(&self) -> Option<ArenaId> {
        match &self.backing {
            BufferBacking::Arena { arena, .. } => Some(arena.id),
            BufferBacking::Heap(_) | BufferBacking::Borrowed(_) | BufferBacking::Zeroes => None,
        }
    }

    /// Whether this is the only reference, so that its holder may write.
    #[inline]
    pub(super) fn is_unique(&self) -> bool {
        match &self.backing {
            BufferBacking::Arena { arena, first } => {
                arena.runs[*first as usize].references.get() == 1
            }
            BufferBacking::Heap(heap) => Rc::strong_count(heap) == 1,
            BufferBacking::Borrowed(_) | BufferBacking::Zeroes => false,
        }
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: in bounds by the invariant, initialised from the start, and
        // alive as long as `self`. A `&mut` to it exists only through
        // `bytes_mut`, whose `&mut self` is the only reference there is.
        unsafe { std::slice::from_raw_parts(self.base, self.len) }
    }

    #[inline]
    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        assert!(self.is_unique(), "writing to a shared buffer");
        // SAFETY: as in `bytes`; the assertion says that no other reference
        // exists, and `&mut self` that this one is not used meanwhile.
        unsafe { std::slice::from_raw_parts_mut(self.base, self.len) }
    }
}

impl Clone for BufferBacking {
    #[inline]
    fn clone(&self) -> Self {
        match self {
            Self::Arena { arena, first } => {
                arena.retain(*first);
                Self::Arena { arena: Rc::clone(arena), first: *first }
            }
            Self::Heap(heap) => Self::Heap(Rc::clone(heap)),
            Self::Borrowed(loan) => Self::Borrowed(Rc::clone(loan)),
            Self::Zeroes => Self::Zeroes,
        }
    }
}

impl Drop for BufferBacking {
    #[inline]
    fn drop(&mut self) {
        if let Self::Arena { arena, first } = self {
            arena.release(*first);
        }
    }
}
