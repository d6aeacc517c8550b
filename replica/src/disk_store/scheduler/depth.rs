//! Finds the shortest queue with which an apply pass gets the full rate of its drive (ADR 0136).
//!
//! A drive serves in arrival order, so a longer queue only delays the commits and reads behind it.
//! The search halves the depth while the rate holds, and now and then tries twice the depth.

use super::meter::Work;
use crate::disk_store::state::output::APPLY_IN_FLIGHT_MAX;
use holdfast_wire::Throughput;

/// The lowest depth, which still covers the latency of a cloud disk at its usual cap.
const DEPTH_MIN: usize = 4;
/// A rate is measured over this time, which spans several refills of a capped disk's allowance.
const WINDOW_MS: f64 = 450.0;
/// A drive that needs at most this long for the full depth keeps it.
const HARMLESS_MS: u64 = 4;
/// A depth is sufficient if it keeps this percentage of the rate at a greater one.
const KEPT_PERCENT: u64 = 93;
/// The number of windows between two searches.
const SETTLED_WINDOWS: u32 = 60;

#[derive(Clone, Copy, Debug)]
enum Search {
    /// The depth stays for this many more windows.
    Settled(u32),
    /// The depth was doubled, and had this rate before.
    Deeper(Throughput),
    /// The depth was halved once or more, and had this rate before.
    Shallower(Throughput),
}

/// The limit on the requests that the apply passes of a drive keep in flight.
#[derive(Debug)]
pub(super) struct ApplyDepth {
    depth: usize,
    search: Search,
    /// The depth that the passes wanted when the search began. It says nothing about a greater one.
    searched_demand: usize,
    window: Work,
}

impl Default for ApplyDepth {
    fn default() -> Self {
        Self {
            depth: APPLY_IN_FLIGHT_MAX,
            search: Search::Settled(0),
            searched_demand: 0,
            window: Work::default(),
        }
    }
}

impl ApplyDepth {
    pub(super) fn get(&self) -> usize {
        self.depth
    }

    /// Takes the drive's work in a period in which passes wanted the depth `demand`.
    pub(super) fn observe(&mut self, work: Work, demand: usize) {
        self.window.add(work);
        if self.window.ms < WINDOW_MS {
            return;
        }
        let rate = std::mem::take(&mut self.window).throughput();
        (self.depth, self.search) = match self.search {
            _ if rate.requests_per_s * HARMLESS_MS >= APPLY_IN_FLIGHT_MAX as u64 * 1000 => {
                (APPLY_IN_FLIGHT_MAX, Search::Settled(SETTLED_WINDOWS))
            }
            Search::Settled(left) if left > 0 && demand < 2 * self.searched_demand => {
                (self.depth, Search::Settled(left - 1))
            }
            Search::Settled(_) => {
                self.searched_demand = demand;
                self.deeper(rate).unwrap_or(Self::shallower(self.depth, rate))
            }
            Search::Deeper(before) if has_lost(before, rate) => {
                self.deeper(rate).unwrap_or((self.depth, Search::Settled(SETTLED_WINDOWS)))
            }
            Search::Deeper(_) => Self::shallower(self.depth / 2, rate),
            Search::Shallower(before) if has_lost(rate, before) => {
                (self.depth * 2, Search::Settled(SETTLED_WINDOWS))
            }
            Search::Shallower(before) => Self::shallower(self.depth, before),
        };
    }

    fn deeper(&self, rate: Throughput) -> Option<(usize, Search)> {
        (self.depth < APPLY_IN_FLIGHT_MAX).then(|| (self.depth * 2, Search::Deeper(rate)))
    }

    fn shallower(depth: usize, rate: Throughput) -> (usize, Search) {
        match depth > DEPTH_MIN {
            true => (depth / 2, Search::Shallower(rate)),
            false => (depth, Search::Settled(SETTLED_WINDOWS)),
        }
    }
}

/// Whether the drive reaches neither of the limits that it reached with the deeper queue.
fn has_lost(shallow: Throughput, deep: Throughput) -> bool {
    shallow.is_below(KEPT_PERCENT, deep)
}
