//! Paces rebuilds, scrubs and backups by feedback from clients' latency. Without clients they run at
//! full speed. With clients, their rate rises until the clients slow down, and then falls.
//!
//! The rate also sets the size of each transfer. A client request may have to wait for a whole
//! transfer, so small and frequent ones disturb it less than large and rare ones.
//!
//! A catch-up must outrun the writers, so it has no rate. On a drive whose writers wait for a pass,
//! no kind of transfer keeps a longer queue than that pass, which thus gets half of the drive.

use super::{PROBE_EVERY_MS, PROBE_MS, reference::ReferenceLatency};
use holdfast_types::SLOT_BYTES;
use holdfast_wire::{BYTES_PER_REQUEST, ClientLoad};
use std::collections::VecDeque;

/// The guaranteed rate in bytes per second, so that a busy disk still regains its redundancy.
pub(super) const RATE_MIN: u64 = 16 << 20;
/// The highest paced rate. Its transfers have the size of unpaced ones.
const RATE_MAX: u64 = 4 << 30;
/// The rate falls while clients' mean latency exceeds this percentage of their normal latency.
pub(super) const SLOWDOWN_MAX_PERCENT: u64 = 175;
/// The bounds on the new rate, as a percentage of the old rate. Each tick moves the rate halfway to
/// the value that would yield `SLOWDOWN_MAX_PERCENT` if latency were proportional to the rate. The
/// bounds limit the effect of an interval that is slow for other reasons.
const STEP_PERCENT: std::ops::RangeInclusive<u64> = 70..=140;
/// The size of a transfer is the current rate multiplied by this duration.
const TRANSFER_US: u64 = 1000;
/// Unused time is credited up to this much, which makes up for a late timer.
const CREDIT_US: u64 = 3000;
/// The longest delay that the pacer compensates for. If small transfers complete too slowly, the
/// pacer enlarges them to sustain the guaranteed rate.
const LATE_US_MAX: u64 = 100_000;

/// A batch of transfers fills a short queue at most this many times.
const QUEUES_PER_BATCH: usize = 4;

/// What is known about the disk's clients.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClientState {
    Absent,
    /// There are requests but no reports, as from engines of an older release.
    Unknown,
    /// The clients' latency, as a percentage of its lowest recent value.
    Slowed {
        percent: u64,
    },
}

/// Permission for one transfer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Grant {
    pub(crate) start_ms: u64,
    pub(crate) bytes: usize,
}

/// The rate of one disk's background work, and the schedule of its transfers.
#[derive(Debug, Default)]
pub(crate) struct BackgroundPacer {
    /// The rate that feedback has found, or `None` while there are no clients.
    found: Option<u64>,
    /// Whether there was background work since the last tick.
    pub(super) is_used: bool,
    /// The other parts of the drive that have background work, and so share the rate.
    pub(super) other_parts: u64,
    /// The depth that the apply pass may have, while writers wait for it and its queue is short.
    pub(super) depth_max: Option<usize>,
    /// The start of the next probe.
    probe_ms: u64,
    is_probing: bool,
    reference: ReferenceLatency,
    now_ms: u64,
    /// The time by which all transfers granted so far would complete at the paced rate.
    paid_us: u64,
    /// The start times of the grants that are not due yet, ascending. Each task has at most one.
    waiting: VecDeque<u64>,
}

impl BackgroundPacer {
    /// Returns this part's limit in bytes per second, if there is one.
    pub(crate) fn rate(&self) -> Option<u64> {
        self.drive_rate().map(|rate| rate / (1 + self.other_parts))
    }

    fn drive_rate(&self) -> Option<u64> {
        self.found.map(|rate| if self.is_probing { RATE_MIN } else { rate })
    }

    /// Throttles background work as soon as a client appears, without waiting for the next tick.
    pub(super) fn note_load(&mut self, load: &ClientLoad) {
        self.is_used |= load.has_background;
        if load.depth > 0 && self.found.is_none() {
            (self.found, self.probe_ms) = (Some(RATE_MIN), 0);
        }
    }

    /// Takes one step of the feedback loop.
    pub(super) fn adjust(&mut self, clients: ClientState, now_ms: u64) {
        let is_used = std::mem::take(&mut self.is_used);
        let is_at_minimum = !is_used || self.drive_rate() == Some(RATE_MIN);
        if is_used && now_ms >= self.probe_ms {
            self.probe_ms = now_ms + PROBE_EVERY_MS;
        }
        self.is_probing = now_ms + PROBE_EVERY_MS < self.probe_ms + PROBE_MS;
        let rate = self.found.unwrap_or(RATE_MIN);
        let next = match clients {
            ClientState::Absent => None,
            ClientState::Unknown => Some(RATE_MIN),
            ClientState::Slowed { percent } => {
                let percent = self.reference.compare(percent, is_at_minimum);
                let step = 50 + 50 * SLOWDOWN_MAX_PERCENT / percent.max(1);
                let step = step.clamp(*STEP_PERCENT.start(), *STEP_PERCENT.end());
                Some(if is_used && !self.is_probing { rate * step / 100 } else { rate })
            }
        };
        self.found = next.map(|rate| rate.clamp(RATE_MIN, RATE_MAX));
    }

    /// Returns whether a transfer may start beside others of this `depth`, in units of work.
    pub(crate) fn has_room(&self, depth: usize) -> bool {
        self.depth_max.is_none_or(|most| depth < most)
    }

    /// Returns the most that one batch of transfers may read, so that a short queue passes it soon.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        self.depth_max.map_or(usize::MAX, |depth| depth * QUEUES_PER_BATCH * BYTES_PER_REQUEST)
    }

    /// Schedules a transfer of up to `bytes_max`. Transfers start in the order of their grants.
    pub(crate) fn grant(&mut self, bytes_max: usize) -> Grant {
        self.is_used = true;
        let Some(rate) = self.rate() else { return Grant { start_ms: 0, bytes: bytes_max } };
        let now_us = self.now_ms * 1000;
        let late_us = now_us.saturating_sub(self.paid_us).min(LATE_US_MAX);
        let wanted = (rate * TRANSFER_US).max(RATE_MIN.min(rate) * late_us) / 1_000_000;
        let bytes = (wanted as usize).next_multiple_of(SLOT_BYTES).min(bytes_max);
        let cost_us = bytes as u64 * 1_000_000 / rate;
        let start_us = self.paid_us.max(now_us.saturating_sub(CREDIT_US.max(cost_us)));
        self.paid_us = start_us + cost_us;
        let grant = Grant { start_ms: start_us / 1000, bytes };
        if !self.is_due(grant) {
            self.waiting.push_back(grant.start_ms);
        }
        grant
    }

    pub(crate) fn is_due(&self, grant: Grant) -> bool {
        grant.start_ms <= self.now_ms
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Advances the clock, and returns whether a grant has become due.
    pub(crate) fn advance(&mut self, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        let mut is_due = false;
        while self.waiting.front().is_some_and(|start_ms| *start_ms <= now_ms) {
            is_due = self.waiting.pop_front().is_some();
        }
        is_due
    }

    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.waiting.front().copied()
    }
}
