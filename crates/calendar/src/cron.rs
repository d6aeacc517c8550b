//! The times of a cron expression in a time zone.

use crate::{CalendarError, Zone};
use croner::{
    CivilDateTime, CronDateTime, CronError, Resolution, Weekday,
    parser::{CronParser, FixedTimeRule, Year},
};
use jiff::{SignedDuration, ZonedDateTime, civil::DateTime, tz::AmbiguousOffset};
use std::cmp::Ordering;

/// A cron expression in a time zone.
///
/// As in Vixie cron, a fixed time that daylight saving skips occurs when the clocks change, and one
/// that it repeats occurs once. An expression with a wildcard in its time follows the wall clock.
#[derive(Clone, Debug)]
pub struct Cron {
    pattern: croner::Cron,
    zone: Zone,
}

impl Cron {
    /// Parses five fields, six with leading seconds, or a nickname such as `@daily`.
    ///
    /// # Errors
    /// The expression is malformed.
    pub fn parse(text: &str, zone: Zone) -> Result<Self, CalendarError> {
        let parser =
            CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
        let pattern = parser
            .build()
            .parse(&Self::with_plain_wildcards(text))
            .map_err(|it| CalendarError::Cron(text.into(), it))?;
        Ok(Self { pattern, zone })
    }

    /// Replaces each field `*/1` with `*`. Vixie cron and Kubernetes take it as unrestricted, so that
    /// the other of the day and the weekday decides alone. The library would match every day.
    #[must_use]
    pub fn with_plain_wildcards(text: &str) -> String {
        let fields = text.split_whitespace().map(|it| if it == "*/1" { "*" } else { it });
        Vec::from_iter(fields).join(" ")
    }

    /// The first occurrence after `at_s`.
    #[must_use]
    pub fn next_s(&self, at_s: u64) -> Option<u64> {
        self.pattern.find_next_occurrence(&Local(self.zone.at(at_s)?), false).ok()?.unix_s()
    }

    /// The last occurrence at or before `at_s`.
    #[must_use]
    pub fn latest_s(&self, at_s: u64) -> Option<u64> {
        self.pattern.find_previous_occurrence(&Local(self.zone.at(at_s)?), true).ok()?.unix_s()
    }

    /// The longest time between two occurrences in the year after `from_s`, or `None` if the
    /// expression never occurs.
    #[must_use]
    pub fn longest_gap_s(&self, from_s: u64) -> Option<u64> {
        let (first_s, mut longest_s) = (self.next_s(from_s)?, 0);
        // Each field repeats within the next larger unit, so one probe per unit finds its gaps.
        for (unit_s, count) in [(1, 60), (60, 60), (3600, 24), (86_400, 366)] {
            let mut at_s = first_s;
            while at_s <= first_s + unit_s * count {
                let next_s = self.next_s(at_s)?;
                longest_s = longest_s.max(next_s.saturating_sub(self.latest_s(at_s)?));
                at_s = next_s.max(at_s + unit_s);
            }
        }
        Some(longest_s)
    }
}

/// Adapts jiff 0.2 to croner, whose own adapter needs jiff 1.
#[derive(Clone)]
struct Local(ZonedDateTime);

impl Local {
    fn unix_s(&self) -> Option<u64> {
        self.0.timestamp().as_second().try_into().ok()
    }
}

impl CronDateTime for Local {
    fn to_civil(&self) -> CivilDateTime {
        let at = &self.0;
        let [month, day, hour, minute, second] =
            [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|it| it as u32);
        CivilDateTime::from_ymd_hms_opt(at.year().into(), month, day, hour, minute, second)
            .unwrap_or_else(|| unreachable!("jiff has only valid dates"))
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().to_sunday_zero_offset() as u32)
    }

    fn resolve_civil(&self, at: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let [month, day, hour, minute, second] =
            [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|it| it as i8);
        let resolved = DateTime::new(at.year() as i16, month, day, hour, minute, second, 0)
            .and_then(|civil| {
                let found = self.0.time_zone().to_ambiguous_zoned_datetime(civil);
                Ok(match found.offset() {
                    AmbiguousOffset::Unambiguous { .. } => {
                        Resolution::Single(Self(found.earlier()?))
                    }
                    AmbiguousOffset::Fold { .. } => {
                        Resolution::Ambiguous(Self(found.clone().earlier()?), Self(found.later()?))
                    }
                    AmbiguousOffset::Gap { .. } => Resolution::Gap,
                })
            });
        resolved.map_err(|_| CronError::InvalidDate)
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add(SignedDuration::from_secs(seconds)).ok().map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}
