//! Keeps the meaning of the cron expressions that release 0.6 stored (ADR 0104).
//!
//! For that release, `*/1` as the day or the weekday matched every day, whatever the other of the two
//! fields said. A schedule does not record its release, but it does record the longest gap between
//! its runs, as that release computed it.

use crate::{Cron, Zone};

/// The starts of 2026 to 2028, so that each month is followed by a gap with and without a leap day.
const YEARS_S: [u64; 3] = [1_767_225_600, 1_798_761_600, 1_830_297_600];
/// Daylight saving can change a gap by this much.
const MISFIT_MAX_S: u64 = 2 * 3600;

/// If `text` was stored with the longest gap `gap_s` under the meaning of release 0.6, returns an
/// expression that has this meaning in every release. If the gap fits both meanings, the one with
/// more runs counts. This can take milliseconds.
#[must_use]
pub fn earlier_meaning(text: &str, zone: &Zone, gap_s: u64) -> Option<String> {
    let mut fields: Vec<&str> = text.split_whitespace().collect();
    let [.., day, _, weekday] = &mut fields[..] else { return None };
    let restricts = |field: &str| !matches!(field, "*" | "*/1" | "?");
    // With `+`, both fields must match.
    let differs = *day == "*/1" && restricts(weekday) && !weekday.starts_with('+')
        || *weekday == "*/1" && restricts(day);
    if !differs {
        return None;
    }
    (*day, *weekday) = ("*", "*");
    let daily = fields.join(" ");
    let misfit_s = |text: &str| {
        let cron = Cron::parse(text, zone.clone()).ok()?;
        YEARS_S.iter().filter_map(|from_s| Some(cron.longest_gap_s(*from_s)?.abs_diff(gap_s))).min()
    };
    // These years have every gap of the daily meaning, but not every gap between weekdays.
    (misfit_s(&daily)? <= misfit_s(text).unwrap_or(u64::MAX).min(MISFIT_MAX_S)).then_some(daily)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weekly_schedule_that_skips_months_stays_weekly_whenever_it_was_stored() {
        let zone = Zone::named(Some("Europe/Berlin")).unwrap();
        for weekday in 0..7 {
            let text = format!("0 0 */1 6-7 {weekday}");
            // The gap from July to June has 44 or 45 weeks, and that of the daily meaning 305 or 306 days.
            for days in [308, 315] {
                assert_eq!(earlier_meaning(&text, &zone, days * 86_400), None, "{text}: {days}");
            }
            for days in [305, 306] {
                assert!(earlier_meaning(&text, &zone, days * 86_400).is_some(), "{text}: {days}");
            }
        }
    }

    #[test]
    fn the_stored_gap_tells_which_release_read_the_expression() {
        let zone = Zone::named(Some("Europe/Berlin")).unwrap();
        let gap_s =
            |text| Cron::parse(text, zone.clone()).unwrap().longest_gap_s(1_797_000_000).unwrap();
        for (text, daily) in [
            ("0 0 */1 * MON", "0 0 * * *"),
            ("0 0 1 * */1", "0 0 * * *"),
            ("0 * */1 * MON-SAT", "0 * * * *"),
            ("5 0 3 */1 6 MON", "5 0 3 * 6 *"),
        ] {
            assert_eq!(earlier_meaning(text, &zone, gap_s(daily)).as_deref(), Some(daily));
            assert_eq!(earlier_meaning(text, &zone, gap_s(text)), None, "{text}");
        }
        for text in ["0 0 */1 * *", "*/1 0 * * MON", "0 0 */1 * +MON", "@daily"] {
            assert_eq!(earlier_meaning(text, &zone, 86_400), None, "{text}");
        }
    }
}
