//! Settings for the free space that the small simulated disks keep allocated.

use crate::rng::SimRng;
use holdfast_replica::SpareSpace;

/// Draws a small reserve and short delays, so that space is frequently discarded and reallocated.
pub(super) fn draw(rng: &mut SimRng) -> SpareSpace {
    SpareSpace {
        step_slots: 1 << rng.within(3..7),
        for_ms: rng.within(0..100),
        at_most_ms: rng.within(0..500),
    }
}
