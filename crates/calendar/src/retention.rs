//! Decides which snapshots or backups of a schedule expire.

use crate::Zone;
use std::collections::{BTreeMap, BTreeSet};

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
    /// its time in milliseconds.
    ///
    /// Any time may be wrong, so an item counts against another only if it was created later and
    /// is not dated earlier. Times after `now_ms` rank below all others: such items displace only
    /// each other, and any later item displaces them.
    ///
    /// `due_s` returns the latest time at which the schedule was due, for a time in seconds. Further
    /// runs for the same due time, which the correction of a clock causes, rank as low for `last`.
    #[must_use]
    pub fn expired<T>(
        &self,
        zone: &Zone,
        now_ms: u64,
        due_s: impl Fn(u64) -> u64,
        items: Vec<(T, u64)>,
    ) -> Vec<T> {
        let mut runs = BTreeSet::new();
        let is_first: Vec<_> =
            items.iter().map(|(_, at_ms)| runs.insert(due_s(at_ms / 1000))).collect();
        let mut rules =
            [self.daily, self.weekly, self.monthly].map(|count| (count, BTreeMap::new()));
        let (mut later, mut expired) = (Vec::new(), Vec::new());
        for ((item, at_ms), is_first) in items.into_iter().zip(is_first).rev() {
            let Some(date) = zone.at(at_ms / 1000).map(|at| at.date()) else { continue };
            let week = date.iso_week_date();
            let periods = [
                (date.year(), date.day_of_year()),
                (week.year(), week.week().into()),
                (date.year(), date.month().into()),
            ];
            let rank = (at_ms <= now_ms).then_some(at_ms);
            let run_rank = rank.filter(|_| is_first);
            let mut stays = is_among_newest(self.last.max(1), run_rank, &later);
            later.push(run_rank);
            for ((count, newest), period) in rules.iter_mut().zip(periods) {
                if newest.get(&period).is_none_or(|newest| *newest < rank) {
                    stays |= is_among_newest(*count, rank, newest.values());
                    newest.insert(period, rank);
                }
            }
            expired.extend((!stays).then_some(item));
        }
        expired
    }
}

/// An item's time, unless it is known to be misleading.
type Rank = Option<u64>;

/// Whether fewer than `count` of the `later` items count against one with `rank`.
fn is_among_newest<'a>(count: u32, rank: Rank, later: impl IntoIterator<Item = &'a Rank>) -> bool {
    let count = count as usize;
    later.into_iter().filter(|later| **later >= rank).take(count).count() < count
}
