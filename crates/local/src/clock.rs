//! The wall clock, for timestamps that people read or that outlive the process.

use jiff::{Timestamp, ToSpan as _, civil::DateTime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Clocks that differ by no more than this agree.
pub const TOLERANCE_S: u64 = 60;
const COMPACT_FORMAT: &str = "%Y%m%d-%H%M%S";

/// The time since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "this module provides wall-clock timestamps")]
pub fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

pub fn now_s() -> u64 {
    now().as_secs()
}

pub fn now_ms() -> u64 {
    now().as_millis() as u64
}

/// `YYYYMMDD-HHMMSS` in UTC, for names.
pub fn compact_time(at_s: u64) -> Option<String> {
    let at = Timestamp::from_second(at_s.try_into().ok()?).ok()?;
    Some(at.strftime(COMPACT_FORMAT).to_string())
}

/// Adds a second to the [`compact_time`] at the end of `name`.
pub fn next_name(name: &str) -> Option<String> {
    let (prefix, time) = name.split_at_checked(name.len().checked_sub("YYYYMMDD-HHMMSS".len())?)?;
    let next = DateTime::strptime(COMPACT_FORMAT, time).ok()?.checked_add(1.second()).ok()?;
    Some(format!("{prefix}{}", next.strftime(COMPACT_FORMAT)))
}

/// Merges logs by time, and keeps the order within each log. An entry that is dated in the future,
/// or before its predecessor, directly follows its predecessor.
pub fn merge_logs<T>(
    logs: impl IntoIterator<Item = Vec<T>>,
    now_s: u64,
    at_ms: impl Fn(&T) -> u64,
) -> Vec<T> {
    let mut all = Vec::new();
    for log in logs {
        let mut place_ms = 0;
        for entry in log {
            if at_ms(&entry) / 1000 <= now_s.saturating_add(TOLERANCE_S) {
                place_ms = place_ms.max(at_ms(&entry));
            }
            all.push((place_ms, entry));
        }
    }
    all.sort_by_key(|(place_ms, _)| *place_ms);
    all.into_iter().map(|(_, entry)| entry).collect()
}

/// Formats a time as RFC 3339. Returns an empty string if the time is out of range.
pub fn format_time(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map_or_else(String::new, |at| format!("{at:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_as_rfc_3339() {
        assert_eq!(format_time(1_797_976_243_007), "2026-12-22T21:50:43.007Z");
        assert_eq!(format_time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(compact_time(3723).unwrap(), "19700101-010203");
        assert_eq!(format_time(u64::MAX), "");
        assert_eq!(next_name("daily-20261231-235959").unwrap(), "daily-20270101-000000");
        assert_eq!(next_name("daily"), None);
    }

    #[test]
    fn a_wrong_date_does_not_move_a_log_entry() {
        let logs = [vec![1000, u64::MAX, 3000, 0, 5000], vec![2000, 4000]];
        assert_eq!(merge_logs(logs, 5, |it| *it), [1000, u64::MAX, 2000, 3000, 0, 4000, 5000]);
    }
}
