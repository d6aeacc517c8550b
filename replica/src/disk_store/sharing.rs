//! Divides a drive between its volumes (`fair`) and its background work (`background`), from the
//! loads that local and remote engines report (ADR 0062).

pub(crate) mod background;
mod fair;
mod reference;
mod stripes;
#[cfg(test)]
mod tests;

use crate::disk_store::state::output::APPLY_IN_FLIGHT_MAX;
use background::{BackgroundPacer, ClientState};
use fair::FairShares;
use holdfast_types::StripeId;
use holdfast_wire::{ClientLoad, DiskShare};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use stripes::StripeLoads;

/// At this interval, background work and volumes with deep queues are throttled to their minimum,
/// so that engines measure their latency with little interference. They remember that measurement
/// for longer.
const PROBE_EVERY_MS: u64 = 10_000;
/// The length of the probe that runs every `PROBE_EVERY_MS`, which covers two whole measurements of
/// each engine.
const PROBE_MS: u64 = 400;

/// A part that has not ticked for this long no longer counts.
const PART_MS: u64 = 1000;
/// Each part may apply this many slots at a time, so that its thread has work on a fast drive.
const PART_APPLY_DEPTH_MIN: usize = 16;

/// What one part of a drive did at its last tick.
#[derive(Debug)]
struct PartActivity {
    at_ms: u64,
    has_requests: bool,
    has_background: bool,
    is_applying: bool,
    apply_depth: u64,
}

/// The loads on all parts of a drive (ADR 0099). A part locks them for a report or a tick, and never
/// for a request.
#[derive(Debug, Default)]
pub(crate) struct DriveLoads {
    volumes: FairShares,
    stripes: StripeLoads,
    parts: BTreeMap<usize, PartActivity>,
}

/// One part's view of its drive's loads, and the decisions that follow from them.
#[derive(Debug, Default)]
pub(crate) struct DiskSharing {
    drive: Arc<Mutex<DriveLoads>>,
    part: usize,
    pub(crate) background: BackgroundPacer,
    /// Whether this part runs an apply pass, which the next tick tells the others.
    pub(super) is_applying: bool,
    /// The pass's requests in flight, unless it alternates with the WAL.
    pub(super) apply_depth: u64,
    others_applying: usize,
}

impl DiskSharing {
    pub(super) fn join(&mut self, drive: Arc<Mutex<DriveLoads>>, part: usize) {
        (self.drive, self.part) = (drive, part);
    }

    pub(super) fn report(&mut self, stripe: StripeId, load: ClientLoad, now_ms: u64) -> DiskShare {
        self.background.note_load(&load);
        let mut drive = self.drive.lock();
        let DriveLoads { volumes, stripes, .. } = &mut *drive;
        let depth = stripes.report(volumes, stripe, load, now_ms);
        DiskShare { depth, background_bytes_per_s: self.background.rate() }
    }

    /// Returns this part's share of the slots that the drive applies at a time. The frames of every
    /// part queue behind all of them.
    pub(super) fn apply_depth_max(&self) -> usize {
        (APPLY_IN_FLIGHT_MAX / (1 + self.others_applying)).max(PART_APPLY_DEPTH_MIN)
    }

    /// Adjusts the background rate. `has_requests` says whether any engine has read or written
    /// since the last tick.
    pub(super) fn tick(&mut self, now_ms: u64, has_requests: bool) {
        self.background.advance(now_ms);
        let mut drive = self.drive.lock();
        let DriveLoads { volumes, stripes, parts } = &mut *drive;
        let (has_background, is_applying) = (self.background.is_used, self.is_applying);
        let (own, apply_depth) = (self.part, self.apply_depth);
        parts.insert(
            own,
            PartActivity { at_ms: now_ms, has_requests, has_background, is_applying, apply_depth },
        );
        parts.retain(|_, it| now_ms.saturating_sub(it.at_ms) < PART_MS);
        // The feedback loop takes one step for each tick, however many parts there are.
        if parts.keys().next() == Some(&own) {
            volumes.apply_depth = parts.values().map(|it| it.apply_depth).sum();
            volumes.tick(now_ms);
            stripes.tick(now_ms);
        }
        let others = parts.iter().filter(|(part, _)| **part != own).map(|(_, it)| it);
        self.others_applying = others.clone().filter(|it| it.is_applying).count();
        self.background.other_parts = others.filter(|it| it.has_background).count() as u64;
        let has_requests = parts.values().any(|it| it.has_requests);
        let clients = match volumes.slowdown_percent() {
            Some(percent) => ClientState::Slowed { percent },
            None if has_requests && volumes.is_empty() => ClientState::Unknown,
            None => ClientState::Absent,
        };
        self.background.adjust(clients, now_ms);
    }
}
