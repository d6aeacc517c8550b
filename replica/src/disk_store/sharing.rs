//! Divides the disk between its volumes (`fair`) and its background work (`background`), from the
//! loads that local and remote engines report (ADR 0062).

pub(crate) mod background;
mod fair;
mod reference;
mod stripes;
#[cfg(test)]
mod tests;

use background::{BackgroundPacer, ClientState};
use fair::FairShares;
use holdfast_types::VolumeId;
use holdfast_wire::{ClientLoad, DiskShare};
use stripes::StripeLoads;

/// At this interval, background work and volumes with deep queues are throttled to their minimum,
/// so that engines measure their latency with little interference. They remember that measurement
/// for longer.
const PROBE_EVERY_MS: u64 = 10_000;
/// The length of the probe that runs every `PROBE_EVERY_MS`, which covers two whole measurements of
/// each engine.
const PROBE_MS: u64 = 400;

/// The reported loads of one disk, and the decisions that follow from them.
#[derive(Debug, Default)]
pub(crate) struct DiskSharing {
    volumes: FairShares,
    stripes: StripeLoads,
    pub(crate) background: BackgroundPacer,
}

impl DiskSharing {
    pub(super) fn report(&mut self, volume: VolumeId, load: ClientLoad, now_ms: u64) -> DiskShare {
        self.background.note_load(&load);
        let depth = self.stripes.report(&mut self.volumes, volume, load, now_ms);
        DiskShare { depth, background_bytes_per_s: self.background.rate() }
    }

    /// Adjusts the background rate. `has_requests` says whether any engine has read or written
    /// since the last tick.
    pub(super) fn tick(&mut self, now_ms: u64, has_requests: bool) {
        self.background.advance(now_ms);
        self.volumes.tick(now_ms);
        self.stripes.tick(now_ms);
        let clients = match self.volumes.slowdown_percent() {
            Some(percent) => ClientState::Slowed { percent },
            None if has_requests && self.volumes.is_empty() => ClientState::Unknown,
            None => ClientState::Absent,
        };
        self.background.adjust(clients, now_ms);
    }
}
