//! The control plane's calls for quality of service.

use super::Shard;
use crate::{core::QosConfig, shard::ReadZones};
use holdfast_types::StripeId;
use std::time::{Duration, Instant};

impl Shard {
    /// Sets the limits, the weight and the read zones of a volume, if it has an engine on this shard.
    pub fn set_qos(&self, stripe: StripeId, config: QosConfig, zones: ReadZones) {
        let mut core = self.inner.core.borrow_mut();
        if let Some(no) = core.attached_volume_of(stripe) {
            core.set_qos(no, config);
            core.set_read_zones(no, zones);
        }
    }

    /// Stops throttling a volume for `time`, so that its queued requests are answered at once.
    pub fn lift_throttle(&self, stripe: StripeId, time: Duration) {
        let mut core = self.inner.core.borrow_mut();
        if let Some(no) = core.attached_volume_of(stripe) {
            core.lift_throttle(no, Instant::now() + time);
        }
    }
}
