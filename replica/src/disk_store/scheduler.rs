//! The scheduler of a drive (ADR 0136). It measures the drive (`meter`), keeps the queue of apply
//! passes short for commits and reads (`depth`), lets paced volumes take turns (`order`), and gives background work what clients leave
//! (`background`). It answers the loads that engines report with their shares (`fair`, ADR 0062) and
//! with a report on the drive.

pub(crate) mod background;
mod depth;
mod fair;
pub(crate) mod meter;
mod order;
mod reference;
mod stripes;
#[cfg(test)]
mod tests;

use crate::disk_store::state::output::APPLY_IN_FLIGHT_MAX;
use background::{BackgroundPacer, ClientState};
use depth::ApplyDepth;
use fair::FairShares;
use holdfast_types::{StripeId, VolumeId};
use holdfast_wire::{ClientLoad, DiskShare, DriveReport};
use meter::{DriveMeter, PartRates, Work};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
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
/// Writers count as waiting for this long after they have pressed a pass, which spans the gap to the next.
const PRESSED_MS: u64 = 2000;
/// Each part may apply this many slots at a time, so that its thread has work on a fast drive.
const PART_APPLY_DEPTH_MIN: usize = 16;

/// What a part's apply pass does at the time of a tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PassActivity {
    pub(super) is_applying: bool,
    /// Whether writers log faster than an unhurried pass applies.
    pub(super) is_pressed: bool,
    /// The reads and whole-slot writes of clients that are in flight.
    pub(super) client_depth: usize,
    /// The pass's requests in flight, unless it alternates with the WAL.
    pub(super) depth: u64,
    /// The depth that the pass wants, if it is hurried and its requests make up the drive's queue.
    pub(super) demand: usize,
}

/// What one part of a drive did at its last tick.
#[derive(Debug)]
struct PartActivity {
    at_ms: u64,
    has_requests: bool,
    has_background: bool,
    pass: PassActivity,
    rates: PartRates,
}

/// The loads on all parts of a drive (ADR 0099). A part locks them for a report, a tick or a step
/// of paced records, and never for a single request.
#[derive(Debug, Default)]
pub(crate) struct DriveLoads {
    volumes: FairShares,
    stripes: StripeLoads,
    parts: BTreeMap<usize, PartActivity>,
    apply_depth: ApplyDepth,
    /// The work of all parts since the last step of the feedback loops.
    work: Work,
    /// The demand of all passes at that step.
    demand: usize,
    /// The time until which writers count as waiting for the passes.
    pressed_until_ms: u64,
}

/// One part's view of its drive's loads, and the decisions that follow from them.
#[derive(Debug, Default)]
pub(crate) struct DriveScheduler {
    drive: Arc<Mutex<DriveLoads>>,
    part: usize,
    pub(crate) background: BackgroundPacer,
    pub(super) meter: DriveMeter,
    /// The sum over the drive's other parts, as of the last tick.
    others: PartRates,
    /// This part's share of the drive's apply depth, once a tick has computed it.
    apply_depth_max: Option<usize>,
}

impl DriveScheduler {
    pub(super) fn join(&mut self, drive: Arc<Mutex<DriveLoads>>, part: usize) {
        (self.drive, self.part) = (drive, part);
    }

    pub(super) fn report(&mut self, stripe: StripeId, load: ClientLoad, now_ms: u64) -> DiskShare {
        self.background.note_load(&load);
        let mut drive = self.drive.lock();
        let DriveLoads { volumes, stripes, .. } = &mut *drive;
        let depth = stripes.report(volumes, stripe, load, now_ms);
        let drive = load.wants_report.then(|| self.meter.report(self.others, volumes.len()));
        DiskShare { depth, background_bytes_per_s: self.background.rate(), drive }
    }

    pub(super) fn describe(&self) -> DriveReport {
        self.meter.report(self.others, self.drive.lock().volumes.len())
    }

    /// Returns this part's share of the slots that the drive applies at a time. The frames of every
    /// part queue behind all of them.
    pub(super) fn apply_depth_max(&self) -> usize {
        self.apply_depth_max.unwrap_or(APPLY_IN_FLIGHT_MAX)
    }

    /// Orders paced records. `describe` returns a record's volume and charge.
    pub(super) fn order<T>(
        &self,
        records: &mut VecDeque<T>,
        describe: impl Fn(&T) -> (VolumeId, u64),
    ) {
        let drive = self.drive.lock();
        order::interleave(records, describe, |volume| drive.volumes.weight(volume.first_stripe()));
    }

    /// Takes one step of the feedback loops. `has_requests` says whether any engine has read or
    /// written since the last tick.
    pub(super) fn tick(&mut self, now_ms: u64, has_requests: bool, pass: PassActivity) {
        self.background.advance(now_ms);
        let own_work = self.meter.tick(now_ms, self.others);
        let mut drive = self.drive.lock();
        let DriveLoads { volumes, stripes, parts, apply_depth, work, demand, pressed_until_ms } =
            &mut *drive;
        let (own, has_background, rates) = (self.part, self.background.is_used, self.meter.rates());
        parts
            .insert(own, PartActivity { at_ms: now_ms, has_requests, has_background, pass, rates });
        work.add(own_work);
        parts.retain(|_, it| now_ms.saturating_sub(it.at_ms) < PART_MS);
        // The feedback loop takes one step for each tick, however many parts there are.
        if parts.keys().next() == Some(&own) {
            volumes.apply_depth = parts.values().map(|it| it.pass.depth).sum();
            let work = Work { ms: own_work.ms, ..std::mem::take(work) };
            let before = std::mem::replace(demand, parts.values().map(|it| it.pass.demand).sum());
            if before > 0 && *demand > 0 {
                apply_depth.observe(work, *demand);
            }
            volumes.tick(now_ms);
            stripes.tick(now_ms);
        }
        let others = parts.iter().filter(|(part, _)| **part != own).map(|(_, it)| it);
        let (depth, applying) =
            (apply_depth.get(), others.clone().filter(|it| it.pass.is_applying));
        let least = if depth < APPLY_IN_FLIGHT_MAX { 1 } else { PART_APPLY_DEPTH_MIN };
        self.apply_depth_max = Some(depth.div_ceil(1 + applying.count()).max(least));
        if pass.is_pressed {
            *pressed_until_ms = now_ms + PRESSED_MS;
        }
        let is_short = now_ms < *pressed_until_ms && depth < APPLY_IN_FLIGHT_MAX;
        self.background.depth_max = is_short.then(|| self.apply_depth_max().max(pass.client_depth));
        self.others = others.clone().fold(PartRates::default(), |sum, it| sum.plus(it.rates));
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
