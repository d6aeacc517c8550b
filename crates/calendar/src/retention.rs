//! Decides which snapshots or backups of a schedule expire.

use crate::Zone;
use std::collections::BTreeSet;

/// What a schedule keeps. An item stays if any rule keeps it, and the newest always stays.
///
/// Only periods that have an item count, so an outage expires nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// The number of most recent items to keep.
    pub last: u32,
    /// The number of days whose newest item stays.
    pub daily: u32,
    /// The number of weeks, from Monday to Sunday, whose newest item stays.
    pub weekly: u32,
    /// The number of months whose newest item stays.
    pub monthly: u32,
}

impl Retention {
    /// Returns the items that no rule keeps. `items` are in the order of their creation, each with
    /// its time in milliseconds. That order decides what is newest, because clocks can go back.
    #[must_use]
    pub fn expired<T>(&self, zone: &Zone, items: Vec<(T, u64)>) -> Vec<T> {
        let mut rules =
            [self.daily, self.weekly, self.monthly].map(|count| (count as usize, BTreeSet::new()));
        let mut expired = Vec::new();
        for (newer, (item, at_ms)) in items.into_iter().rev().enumerate() {
            let Some(date) = zone.at(at_ms / 1000).map(|at| at.date()) else { continue };
            let week = date.iso_week_date();
            let periods = [
                (date.year(), date.day_of_year()),
                (week.year(), week.week().into()),
                (date.year(), date.month().into()),
            ];
            let mut stays = newer < self.last.max(1) as usize;
            for ((count, seen), period) in rules.iter_mut().zip(periods) {
                stays |= seen.len() < *count && seen.insert(period);
            }
            expired.extend((!stays).then_some(item));
        }
        expired
    }
}
