//! Checks that restorable times expire after the retention of their protection, and not before.

use super::backups::spans;
use super::failure::{Checked, require};
use super::model::{now_ms, time};
use super::site::text;
use super::tenant::Tenant;
use serde_json::Value;
use std::collections::BTreeSet;

/// The whole seconds that one stored volume has offered for a restore.
#[derive(Default)]
pub(super) struct Offered {
    id: String,
    times_ms: BTreeSet<u64>,
}

impl Tenant<'_> {
    pub(super) fn note_offers(&mut self, stored: &Value) {
        let id = text(&stored["id"]);
        if !id.is_empty() && id != self.offered.id {
            self.offered = Offered { id: id.to_owned(), ..Offered::default() };
        }
        let seconds = self.comparable_spans(stored).into_iter();
        let seconds =
            seconds.flat_map(|it| (it.start.next_multiple_of(1000)..it.end).step_by(1000));
        let periods = &self.world.wrong_periods;
        self.offered.times_ms.extend(seconds.filter(|ms| periods.end_of(*ms).is_none()));
    }

    /// Requires every time that was ever offered to stay so for the whole retention.
    pub(super) fn audit_retention(&mut self, stored: &Value) -> Checked {
        let (spans, cutoff_ms) = (spans(stored), now_ms() - self.keep_s * 1000);
        let is_gone = |ms: &u64| !spans.iter().any(|it| it.contains(ms));
        let gone: Vec<_> = self.offered.times_ms.extract_if(.., is_gone).collect();
        let Some(&newest_ms) = gone.last().filter(|_| !self.is_damaged) else { return Ok(()) };
        require!(
            newest_ms < cutoff_ms || self.world.wrong_periods.end_of(newest_ms).is_some(),
            Truth,
            "{} is no longer restorable within a retention of {} s: {stored}",
            time(newest_ms),
            self.keep_s
        );
        self.world.journal.count("expiries of protection");
        Ok(())
    }

    /// Requires a garbage collection that began at `collected_ms` to have removed the spans that had
    /// expired. The newest state may stay, and so may a span whose base also serves a later one.
    pub(super) async fn audit_expiry(&mut self, collected_ms: u64) -> Checked {
        let stored = self.stored().await?;
        let (spans, history) = (self.comparable_spans(&stored), self.primary.history.borrow());
        let Some((newest, older)) = spans.split_last().filter(|_| !self.is_damaged) else {
            return Ok(());
        };
        for span in older.iter().filter(|it| it.end + self.keep_s * 1000 < collected_ms) {
            require!(
                history.position(newest.start).0 < history.position(span.end).1,
                Truth,
                "the times up to {} do not expire after {} s: {stored}",
                time(span.end),
                self.keep_s
            );
        }
        Ok(())
    }
}
