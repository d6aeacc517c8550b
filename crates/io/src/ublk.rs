//! The kernel's interface for block devices in user space (`<linux/ublk_cmd.h>`, Linux 6.4).
//!
//! A [`Device`] is created and changed through `/dev/ublk-control`. One process at a time serves its
//! requests through a [`Queue`]. When that process exits, the kernel keeps the device, holds new
//! requests, and reissues the unanswered ones to the process that recovers it.

mod control;
mod queue;

pub use control::{Device, Params, is_supported};
pub use queue::{Op, Queue, Request};

/// The unit of the interface's offsets and lengths, whatever the device's block size is.
const SECTOR_BYTES: u64 = 512;

/// `_IOR('u', number, T)` for a `T` of `bytes` bytes.
const fn reading(number: u32, bytes: u32) -> u32 {
    2 << 30 | bytes << 16 | (b'u' as u32) << 8 | number
}

/// `_IOWR('u', number, T)` for a `T` of `bytes` bytes.
const fn writing(number: u32, bytes: u32) -> u32 {
    1 << 30 | reading(number, bytes)
}

/// Copies `value` into a structure of the kernel at the byte offset `at`.
fn put<const N: usize>(structure: &mut [u8], at: usize, value: [u8; N]) {
    structure[at..at + N].copy_from_slice(&value);
}

/// Returns the field at the byte offset `at` of a structure of the kernel.
fn get<const N: usize>(structure: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|byte| structure[at + byte])
}
