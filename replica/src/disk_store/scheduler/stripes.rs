//! Adds up the loads of the stripes that a volume has on one disk. The volume's weight thus counts
//! once, and its stripes never limit each other.

use super::fair::{BUSY_MS, FairShares};
use holdfast_types::{IdMap, StripeId};
use holdfast_wire::ClientLoad;

/// A busy engine reports three times within this long. A stripe that has been silent for so much
/// longer than another is idle, as when a sequential stream has moved on.
const SILENT_MS: u64 = 30;

/// The latest report of each stripe, and its time.
#[derive(Debug, Default)]
pub(super) struct StripeLoads(IdMap<StripeId, (ClientLoad, u64)>);

impl StripeLoads {
    /// Reports the load of the stripe's volume to `shares`. Returns the stripe's part of the volume's
    /// limit on depth, in proportion to its demand.
    pub(super) fn report(
        &mut self,
        shares: &mut FairShares,
        stripe: StripeId,
        load: ClientLoad,
        now_ms: u64,
    ) -> Option<u32> {
        if !stripe.volume().is_striped() {
            return shares.report(stripe, load, now_ms);
        }
        let previous_ms = self.0.insert(stripe, (load, now_ms)).map_or(now_ms, |(_, at_ms)| at_ms);
        let (mut depth, mut slowdown) = (0_u128, 0_u128);
        for (load, at_ms) in stripe.volume().stripes().filter_map(|it| self.0.get(&it)) {
            if at_ms + SILENT_MS >= previous_ms {
                depth += u128::from(load.depth);
                slowdown += u128::from(load.depth) * u128::from(load.slowdown_percent);
            }
        }
        let sum = ClientLoad {
            depth: u32::try_from(depth).unwrap_or(u32::MAX),
            slowdown_percent: (slowdown / depth.max(1)) as u32,
            ..load
        };
        let share = shares.report(stripe.volume().first_stripe(), sum, now_ms)?;
        Some((u128::from(share) * u128::from(load.depth) / depth.max(1)) as u32)
    }

    pub(super) fn tick(&mut self, now_ms: u64) {
        self.0.retain(|_, (_, at_ms)| now_ms < *at_ms + BUSY_MS);
    }
}
