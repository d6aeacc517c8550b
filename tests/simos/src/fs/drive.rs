//! A drive's space, health and speed.

use crate::units::{MICROSECOND, Nanos, PAGE_BYTES, SECOND};
use holdfast_types::Rng;

/// The shortest time that a request takes once it has its turn. It may take twice as long.
const LATENCY: Nanos = 100 * MICROSECOND;
/// A slow drive takes about half a second for a request.
const SLOWDOWN: u64 = 3000;
/// A sluggish drive takes about 30 ms.
const MILD_SLOWDOWN: u64 = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Working,
    /// Each request takes [`SLOWDOWN`] times as long.
    Slow,
    /// Each request takes [`MILD_SLOWDOWN`] times as long.
    Sluggish,
    /// Direct reads wait.
    Unreadable,
    /// Changes wait, as after fsfreeze(8).
    Frozen,
    /// Changes and direct reads wait.
    Hung,
    /// Changes and direct reads fail with EIO.
    Failed,
}

/// What a drive can do in a second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caps {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
}

impl Caps {
    /// A local NVMe drive.
    pub(crate) const FAST: Caps = Caps { requests: 200_000, bytes: 2 << 30 };
}

pub(crate) struct Drive {
    pub(crate) blocks: u64,
    pub(crate) free_blocks: u64,
    pub(crate) health: Health,
    pub(crate) caps: Caps,
    /// When the last request in the queue will have had its turn.
    busy_until: Nanos,
}

impl Drive {
    pub(crate) fn new(bytes: u64) -> Self {
        let blocks = bytes / PAGE_BYTES;
        Self {
            blocks,
            free_blocks: blocks,
            health: Health::Working,
            caps: Caps::FAST,
            busy_until: 0,
        }
    }

    /// Queues a request, and returns when it will complete.
    pub(crate) fn enqueue(&mut self, now: Nanos, bytes: u64, rng: &mut Rng) -> Nanos {
        let turn =
            (SECOND / self.caps.requests).max(bytes.saturating_mul(SECOND) / self.caps.bytes);
        self.busy_until = self.busy_until.max(now) + turn;
        let factor = match self.health {
            Health::Slow => SLOWDOWN,
            Health::Sluggish => MILD_SLOWDOWN,
            _ => 1,
        };
        self.busy_until + factor * (LATENCY + rng.below(LATENCY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::MILLISECOND;

    #[test]
    fn latency_grows_with_the_queue_under_either_cap() {
        let mut drive = Drive { caps: Caps { requests: 100, bytes: 10 << 20 }, ..Drive::new(0) };
        let mut done_ms =
            |now: Nanos, bytes: u64| drive.enqueue(now, bytes, &mut Rng(1)) / MILLISECOND;
        assert_eq!([done_ms(0, 4096), done_ms(0, 4096), done_ms(0, 1 << 20)], [10, 20, 120]);
        assert_eq!(done_ms(SECOND, 4096), 1010);
        drive.health = Health::Slow;
        assert!(drive.enqueue(SECOND, 4096, &mut Rng(1)) > SECOND + 300 * MILLISECOND);
    }
}
