//! An allocator that counts each thread's heap allocations, for tests which check that the hot path
//! does not allocate.
//!
//! ```
//! use holdfast_io::counting_allocator::{CountingAllocator, taken};
//!
//! #[global_allocator]
//! static ALLOCATOR: CountingAllocator = CountingAllocator;
//!
//! let before = taken();
//! drop(std::hint::black_box(Box::new(1)));
//! assert_eq!(taken() - before, 1);
//! ```

#![allow(unsafe_code)]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    backtrace::Backtrace,
    cell::Cell,
};

thread_local! {
    static TAKEN: Cell<u64> = const { Cell::new(0) };
    static TO_SHOW: Cell<u32> = const { Cell::new(0) };
}

/// A wrapper that counts calls to the system allocator. Make it the `#[global_allocator]` of a
/// test.
#[derive(Clone, Copy, Debug)]
pub struct CountingAllocator;

/// Returns the number of allocations and reallocations that this thread has made.
#[must_use]
pub fn taken() -> u64 {
    TAKEN.get()
}

/// Prints a backtrace for each of this thread's next `count` allocations.
pub fn show(count: u32) {
    TO_SHOW.set(count);
}

fn count() {
    TAKEN.set(TAKEN.get() + 1);
    let left = TO_SHOW.take();
    if left > 0 {
        let taken = TAKEN.get();
        // Capturing the backtrace allocates, which is neither printed nor counted.
        eprintln!("heap allocation at\n{}", Backtrace::force_capture());
        TAKEN.set(taken);
        TO_SHOW.set(left - 1);
    }
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(at, layout, bytes) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(at, layout) }
    }
}
