//! Keeps the meaning of the cron expressions that release 0.6 stored (ADR 0104).
//!
//! For that release, `*/1` as the day or the weekday matched every day, whatever the other of the two
//! fields said. A schedule does not record its release, but it does record the longest gap between
//! its runs, as that release computed it.

use crate::{Cron, Zone};

/// The starts of 2026 and 2027. Gaps depend on the year only if the expression skips months.
const YEARS_S: [u64; 2] = [1_767_225_600, 1_798_761_600];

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
    (misfit_s(&daily)? <= misfit_s(text).unwrap_or(u64::MAX)).then_some(daily)
}

#[cfg(test)]
mod tests {
    use super::*;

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
