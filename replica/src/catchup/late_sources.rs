//! Replaces a source that holds up a catch-up, long before its request times out (ADR 0106).
//!
//! The puller never leaves a source for one that has been late too. If all sources are slow, the
//! last one therefore has the full timeout.

use super::{CatchUpState, Puller};
use holdfast_wire::catchup::CatchUpSource;

/// A reply is late once the catch-up has done nothing but wait for this long. A busy disk sends
/// the largest reply in an eighth of this time.
pub(super) const LATE_MS: u64 = 2000;
/// The rest of a longer gap between ticks is the shard's own pause.
const TICK_GAP_MS_MAX: u64 = 125;

/// Measures a catch-up's waits for its sources.
#[derive(Debug, Default)]
pub(super) struct Lateness {
    ticked_ms: u64,
    /// The time since the last request or disk store call.
    waited_ms: u64,
    /// The duration of the current pass over the slots, which a new primary source would repeat.
    pass_ms: u64,
    sources: Vec<CatchUpSource>,
}

impl Lateness {
    pub(super) fn restart(&mut self) {
        self.waited_ms = 0;
    }
}

impl Puller {
    /// The sources that were late, in this catch-up or in those that it continues.
    pub(crate) fn late_sources(&self) -> Vec<CatchUpSource> {
        self.lateness.sources.clone()
    }

    /// Tries the `late` sources last. Call it before the start.
    pub(crate) fn avoid(&mut self, late: Vec<CatchUpSource>) {
        self.job.catch_up.sources.sort_by_key(|source| late.contains(source));
        self.lateness.sources = late;
    }

    pub(super) fn note_late(&mut self, index: usize) {
        let source = self.job.catch_up.sources[index];
        if !self.lateness.sources.contains(&source) {
            self.lateness.sources.push(source);
        }
    }

    pub(super) fn replace_late_sources(&mut self, now_ms: u64) {
        let Lateness { ticked_ms, waited_ms, pass_ms, sources: late } = &mut self.lateness;
        let gap_ms = now_ms.saturating_sub(*ticked_ms).min(TICK_GAP_MS_MAX);
        *ticked_ms = now_ms;
        *waited_ms = if self.calls == 0 { *waited_ms + gap_ms } else { 0 };
        *pass_ms = if self.state == CatchUpState::Filling { *pass_ms + gap_ms } else { 0 };
        if *waited_ms < LATE_MS {
            return;
        }
        let mut next = self.job.catch_up.sources.iter().skip(self.source + 1);
        // Starting over pays once the wait is as long as the work that would be lost.
        let may_start_over = 2 * *waited_ms >= *pass_ms && next.any(|it| !late.contains(it));
        let is_primary_late = self.asked;
        let has_idle_source = !is_primary_late || self.has_idle_extra();
        if has_idle_source {
            self.drop_late_extras(now_ms);
        }
        if is_primary_late && (has_idle_source || may_start_over) {
            self.note_late(self.source);
            self.lateness.restart();
            self.fail_source("its reply is late", now_ms);
        }
    }
}
