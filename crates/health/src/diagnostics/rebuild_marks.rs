//! Measures the progress of this node's catch-ups across their attempts.
//!
//! A catch-up that fails starts again with new counters, so a replica that fails at the same point
//! for ever would always look busy. After a few attempts, only work beyond the furthest attempt
//! counts.

use holdfast_engine::runtime::CatchUpStatus;
use holdfast_types::{Lsn, StripeId};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The attempts whose work counts in full, because a moving engine also interrupts a catch-up.
const ATTEMPTS_COUNTED: u32 = 3;
/// How long a catch-up is remembered between attempts. It exceeds the engine's longest backoff.
const REMEMBER: Duration = Duration::from_secs(300);

/// The recent catch-ups of a node.
#[derive(Default)]
pub(super) struct RebuildMarks(BTreeMap<StripeId, Rebuild>);

struct Rebuild {
    mark: u64,
    seen: Instant,
    /// The replica's last LSN. The attempts are counted anew when it changes.
    last: Lsn,
    attempts: u32,
    /// Identifies the current attempt.
    began_ms: Option<u64>,
    /// The work that an attempt must exceed to make progress.
    furthest: u64,
}

impl Rebuild {
    /// Returns whether the catch-up has made progress since the last sample.
    fn advance(&mut self, status: &CatchUpStatus) -> bool {
        let progress = status.progress;
        let has_new_records = std::mem::replace(&mut self.last, status.last) != status.last;
        if has_new_records {
            self.attempts = 0;
        }
        if std::mem::replace(&mut self.began_ms, progress.began_ms) != progress.began_ms {
            self.attempts = self.attempts.saturating_add(1);
            if self.attempts <= ATTEMPTS_COUNTED {
                self.furthest = 0;
            }
        }
        let work = progress.replies + progress.bytes + progress.records;
        let is_further = work > self.furthest;
        self.furthest = self.furthest.max(work);
        has_new_records || is_further
    }
}

impl RebuildMarks {
    /// Adds a sample, and returns [`holdfast_cluster::peer::Vitals::rebuild_marks`]. A catch-up that waits for
    /// its turn advances whenever a running one does.
    pub(super) fn sample(&mut self, all: &[CatchUpStatus], now: Instant) -> Vec<(StripeId, u64)> {
        let (running, waiting): (Vec<_>, Vec<_>) =
            all.iter().partition(|it| it.progress.began_ms.is_some());
        let mut queue_advances = false;
        for status in running {
            let rebuild = self.seen(status, now);
            let advances = rebuild.advance(status);
            rebuild.mark += u64::from(advances);
            queue_advances |= advances;
        }
        for status in waiting {
            self.seen(status, now).mark += u64::from(queue_advances);
        }
        self.0.retain(|_, it| now.saturating_duration_since(it.seen) < REMEMBER);
        self.0.iter().map(|(stripe, it)| (*stripe, it.mark)).collect()
    }

    fn seen(&mut self, status: &CatchUpStatus, seen: Instant) -> &mut Rebuild {
        let last = status.last;
        let new = Rebuild { mark: 1, seen, last, attempts: 0, began_ms: None, furthest: 0 };
        self.0.entry(status.volume).and_modify(|it| it.seen = seen).or_insert(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_replica::CatchUpProgress;

    fn status(volume: u128, began_ms: Option<u64>, bytes: u64) -> CatchUpStatus {
        CatchUpStatus {
            volume: StripeId::from_u128(volume),
            source: None,
            state: "",
            last: Lsn::ZERO,
            progress: CatchUpProgress { began_ms, bytes, ..CatchUpProgress::default() },
            for_ms: 0,
        }
    }

    #[test]
    fn a_catch_up_that_keeps_starting_over_makes_no_progress_and_neither_does_its_queue() {
        let (mut marks, now) = (RebuildMarks::default(), Instant::now());
        let mut attempt = |number, bytes: &[u64]| {
            for bytes in bytes {
                marks.sample(&[status(1, Some(number), *bytes), status(2, None, 0)], now);
            }
            marks.sample(&[], now).into_iter().map(|(_, mark)| mark).collect::<Vec<_>>()
        };
        let counted: Vec<_> = (0..3).map(|number| attempt(number, &[10, 20])).collect();
        assert_eq!(counted, [[3, 3], [5, 5], [7, 7]]);
        (3..9).for_each(|number| assert_eq!(attempt(number, &[10, 20]), [7, 7]));
        assert_eq!(attempt(9, &[10, 20, 30]), [8, 8]);
    }
}
