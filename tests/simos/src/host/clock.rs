//! The simulated clock. Guests read it without a system call, so it is a static.

use crate::units::{Nanos, SECOND};
use libc::{CLOCK_REALTIME, CLOCK_REALTIME_COARSE, c_int};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

/// Every simulation begins at noon UTC on 1 January 2030.
const FIRST_DATE: Nanos = 1_893_499_200 * SECOND;
/// The machines have been up for an hour by then.
const FIRST_UPTIME: Nanos = 3600 * SECOND;
/// Reading the clock takes time, so that a loop which waits for it ends.
const READING: Nanos = 30;

static NOW: AtomicU64 = AtomicU64::new(0);
/// The error of the running guest's wall clock, in nanoseconds.
static WALL_OFFSET: AtomicI64 = AtomicI64::new(0);

pub(crate) fn now() -> Nanos {
    NOW.load(Relaxed)
}

pub(crate) fn advance_to(time: Nanos) {
    NOW.store(time.max(now()), Relaxed);
}

pub(crate) fn set_wall_offset(offset_ns: i64) {
    WALL_OFFSET.store(offset_ns, Relaxed);
}

/// What one of the running guest's clocks shows.
pub(crate) fn read(clock: c_int) -> Nanos {
    match clock {
        CLOCK_REALTIME | CLOCK_REALTIME_COARSE => {
            (FIRST_DATE + now()).saturating_add_signed(WALL_OFFSET.load(Relaxed))
        }
        _ => FIRST_UPTIME + now(),
    }
}

/// The fields of a `timespec`.
pub(crate) fn timespec(time: Nanos) -> [u64; 2] {
    [time / SECOND, time % SECOND]
}

/// The function behind the guests' vDSO. It runs as the guest, so it must not use thread-local storage.
pub(super) extern "C" fn clock_gettime(clock: c_int, time: &mut [u64; 2]) -> c_int {
    advance_to(now() + READING);
    *time = timespec(read(clock));
    0
}
