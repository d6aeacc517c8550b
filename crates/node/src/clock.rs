//! The wall clock, for timestamps that people read or that outlive the process.

use chrono::{DateTime, SecondsFormat};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Since 1970: for people, and across restarts.
#[expect(clippy::disallowed_methods, reason = "nothing is measured with it but days")]
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

pub(crate) fn now_s() -> u64 {
    now().as_secs()
}

/// RFC 3339; empty for a time that no calendar has.
pub(crate) fn format_time(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(DateTime::from_timestamp_millis);
    at.map_or_else(String::new, |at| at.to_rfc3339_opts(SecondsFormat::Millis, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_text_that_sorts() {
        assert_eq!(format_time(1_797_976_243_007), "2026-12-22T21:50:43.007Z");
        assert_eq!(format_time(u64::MAX), "");
    }
}
