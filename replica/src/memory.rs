//! A share of the node's memory budget that many holders use on demand (ADR 0099).
//!
//! A holder may use any free part of a share. Once the share is used up, only the holders above an
//! equal part of it must give way.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// Claims are rounded down to this unit, so that small requests touch no shared counter.
const UNIT_BYTES: usize = 256 << 10;

/// A limit on the sum of its claims. Clones count together, and the default has no limit.
#[derive(Clone, Debug, Default)]
pub struct MemoryShare(Option<Arc<Share>>);

impl MemoryShare {
    /// Creates a share of this size.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self(Some(Arc::new(Share { units_max: bytes / UNIT_BYTES, ..Share::default() })))
    }

    /// Adds a holder that uses nothing yet.
    #[must_use]
    pub fn claim(&self) -> MemoryClaim {
        MemoryClaim { share: self.0.clone(), units: 0 }
    }
}

#[derive(Debug, Default)]
struct Share {
    units_max: usize,
    units: AtomicUsize,
    /// The number of claims that have at least one unit.
    holders: AtomicUsize,
}

/// What one holder uses of a share.
#[derive(Debug, Default)]
pub struct MemoryClaim {
    share: Option<Arc<Share>>,
    units: usize,
}

impl MemoryClaim {
    /// Records what the holder uses now.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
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

    /// An equal part of the share, which this claim may keep whatever the current holders use.
    #[must_use]
    pub fn assured_bytes(&self) -> usize {
        self.share.as_ref().map_or(usize::MAX, |share| {
            let holders = share.holders.load(Relaxed) + usize::from(self.units == 0);
            share.units_max * UNIT_BYTES / holders.max(1)
        })
    }

    /// Whether the share is overdrawn, and this claim is a part of that. Holders that cannot give
    /// way must stop growing then.
    #[inline]
    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.units > 0
            && self.share.as_ref().is_some_and(|share| share.units.load(Relaxed) > share.units_max)
    }

    /// Whether the share is overdrawn, and this claim has more than an equal part of it.
    #[inline]
    #[must_use]
    pub fn is_excessive(&self) -> bool {
        self.is_overdrawn()
            && self
                .share
                .as_ref()
                .is_some_and(|share| self.units * share.holders.load(Relaxed) > share.units_max)
    }
}

impl Drop for MemoryClaim {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryShare;

    #[test]
    fn only_the_larger_claims_of_an_overdrawn_share_give_way() {
        let memory = MemoryShare::new(64 << 20);
        let (mut large, mut small) = (memory.claim(), memory.claim());
        large.set(60 << 20);
        assert_eq!((large.assured_bytes(), small.assured_bytes()), (64 << 20, 32 << 20));
        small.set(4 << 20);
        assert!(!large.is_excessive());
        small.set(8 << 20);
        assert!(large.is_excessive() && !small.is_excessive());
        drop(small);
        assert!(!large.is_excessive());
    }
}
