//! The memory that all engines of a node share (ADR 0099).
//!
//! An engine may use any free part of a share. Once the share is used up, only the engines above an
//! equal part of it must give way, so one volume's stalled replica costs the others nothing.

use super::EngineCore;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// Claims are rounded down to this unit, so that small requests touch no shared counter.
const UNIT_BYTES: usize = 256 << 10;

/// The engines' shares of a node's memory budget. Clones count together, and the default has no limit.
#[derive(Clone, Debug, Default)]
pub struct EngineMemory {
    windows: Option<Arc<Share>>,
    version_caches: Option<Arc<Share>>,
}

impl EngineMemory {
    /// Limits the committed records that wait for lagging replicas, and the version caches of
    /// encrypted volumes.
    #[must_use]
    pub fn new(window_bytes: usize, version_cache_bytes: usize) -> Self {
        let share =
            |bytes: usize| Arc::new(Share { units_max: bytes / UNIT_BYTES, ..Share::default() });
        Self {
            windows: Some(share(window_bytes)),
            version_caches: Some(share(version_cache_bytes)),
        }
    }

    pub(super) fn version_cache_claim(&self) -> MemoryClaim {
        MemoryClaim { share: self.version_caches.clone(), units: 0 }
    }

    fn window_claim(&self) -> MemoryClaim {
        MemoryClaim { share: self.windows.clone(), units: 0 }
    }
}

#[derive(Debug, Default)]
struct Share {
    units_max: usize,
    units: AtomicUsize,
    /// The number of claims that have at least one unit.
    holders: AtomicUsize,
}

/// What one engine uses of a share.
#[derive(Debug, Default)]
pub(super) struct MemoryClaim {
    share: Option<Arc<Share>>,
    units: usize,
}

impl MemoryClaim {
    #[inline]
    pub(super) fn set(&mut self, bytes: usize) {
        let units = bytes / UNIT_BYTES;
        if units != self.units {
            self.publish(units);
        }
    }

    #[cold]
    fn publish(&mut self, units: usize) {
        let before = std::mem::replace(&mut self.units, units);
        let Some(share) = &self.share else { return };
        // Atomic additions wrap, so this also subtracts.
        share.units.fetch_add(units.wrapping_sub(before), Relaxed);
        if before == 0 {
            share.holders.fetch_add(1, Relaxed);
        } else if units == 0 {
            share.holders.fetch_sub(1, Relaxed);
        }
    }

    /// Whether the share is overdrawn, and this claim has more than an equal part of it.
    #[inline]
    pub(super) fn is_excessive(&self) -> bool {
        self.units > 0
            && self.share.as_ref().is_some_and(|share| {
                share.units.load(Relaxed) > share.units_max
                    && self.units * share.holders.load(Relaxed) > share.units_max
            })
    }
}

impl Drop for MemoryClaim {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl EngineCore {
    /// Counts this engine against its node's budget. Call it before the first request.
    pub(crate) fn share_memory(&mut self, memory: &EngineMemory) {
        self.log.share_memory(memory.window_claim());
        self.encryption.share_memory(memory.version_cache_claim());
    }
}

#[cfg(test)]
mod tests {
    use super::EngineMemory;

    #[test]
    fn only_the_larger_claims_of_an_overdrawn_share_give_way() {
        let memory = EngineMemory::new(64 << 20, 0);
        let (mut large, mut small) = (memory.window_claim(), memory.window_claim());
        large.set(60 << 20);
        small.set(4 << 20);
        assert!(!large.is_excessive());
        small.set(8 << 20);
        assert!(large.is_excessive() && !small.is_excessive());
        drop(small);
        assert!(!large.is_excessive());
    }
}
