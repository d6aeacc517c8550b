//! Points in time, and times of day. A time is never guessed: its zone is stated or reported, and
//! a time that a zone has twice or not at all is refused.

use crate::{refusal, trim};
use jiff::{
    Timestamp, ZonedDateTime,
    civil::{DateTime, Time},
    fmt::temporal::{DateTimeParser, Pieces},
    tz::{AmbiguousOffset, Offset, TimeZone},
};

/// Parses a time of day in whole minutes, such as `02:30`, `02:30:00` or `2:30 pm`.
pub fn of_day(text: &str) -> Result<Time, String> {
    let formats = ["%H:%M", "%H:%M:00", "%I:%M %p", "%I %p"];
    let spaced = single_spaced(text);
    formats.into_iter().find_map(|format| Time::strptime(format, &spaced).ok()).ok_or_else(|| {
        let cause = "it must be an hour and a minute up to 23:59, without a date or a zone";
        refusal(text, "a time of day", cause, "it like 02:30")
    })
}

fn single_spaced(text: &str) -> String {
    trim(text).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Rewrites a time of day after a date, such as `9:03` or `2:03 pm`, in the form of ISO 8601.
fn with_iso_clock(spaced: &str) -> Option<String> {
    let words: Vec<&str> = spaced.split(' ').collect();
    // A minute or second of one digit may have been cut off.
    if words.get(1)?.split(':').skip(1).any(|digits| digits.len() < 2) {
        return None;
    }
    let formats = ["%I:%M:%S %p", "%I:%M %p", "%I %p", "%H:%M:%S", "%H:%M"];
    [3_usize, 2].into_iter().find_map(|end| {
        let clock = words.get(1..end)?.join(" ");
        let time = formats.into_iter().find_map(|format| Time::strptime(format, &clock).ok())?;
        Some(single_spaced(&format!("{} {time} {}", words[0], words[end..].join(" "))))
    })
}

/// Formats milliseconds since the Unix epoch, rounded down to a second. `--at` accepts the result.
#[must_use]
pub fn show(at_ms: u64) -> String {
    format_utc(at_ms, "%F %T UTC")
}

/// Like [`show`], with the milliseconds.
#[must_use]
pub fn show_exact(at_ms: u64) -> String {
    format_utc(at_ms, "%F %T%.3f UTC")
}

fn format_utc(at_ms: u64, format: &str) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map(|at| at.strftime(format).to_string()).unwrap_or_default()
}

/// Parses a point in time. Its zone is in the text or in `flag`, or else is that of the `machine`.
/// Returns milliseconds since the Unix epoch, and a sentence that says how the text was read.
pub fn resolve(
    text: &str,
    flag: Option<&str>,
    machine: impl Fn() -> Option<TimeZone>,
) -> Result<(u64, String), String> {
    let spaced = single_spaced(text);
    let rewritten = with_iso_clock(&spaced);
    let text = rewritten.as_deref().unwrap_or(&spaced);
    let cause = "it needs a date since 1970 as YEAR-MONTH-DAY, a time of day, and at most one zone";
    let invalid = || refusal(&spaced, "a time", cause, "it like \"2026-12-19 14:03:05 +01:00\"");
    let parse = |text| Pieces::parse(text).ok().filter(|pieces| pieces.time().is_some());
    let (pieces, word) = match parse(text) {
        Some(pieces) => (pieces, None),
        None => {
            let (time, word) = text.rsplit_once(' ').ok_or_else(invalid)?;
            (parse(time.trim_end()).ok_or_else(invalid)?, Some(word))
        }
    };
    let civil = pieces.date().to_datetime(pieces.time().ok_or_else(invalid)?);
    let bracketed = text.find('[').filter(|_| word.is_none()).map(|at| &text[at..]);
    let inline = match (pieces.to_numeric_offset(), bracketed) {
        (Some(offset), Some(name)) => {
            zone(name, &machine)?;
            text.parse::<ZonedDateTime>().map_err(|_| {
                format!("the zone {name} does not have the offset {offset} at {civil}")
            })?;
            Some(TimeZone::fixed(offset))
        }
        (Some(offset), None) => Some(TimeZone::fixed(offset)),
        (None, name) => name.map(|name| zone(name, &machine)).transpose()?,
    };
    let is_annotated = word.is_some() && pieces.time_zone_annotation().is_some();
    let (zone, whose) = match (inline, word, flag.map(trim)) {
        (Some(zone), None, None) => (zone, "the zone"),
        (None, Some(name), None) | (None, None, Some(name)) if !is_annotated => {
            (zone(name, &machine)?, "the zone")
        }
        (None, None, None) => (zone("local", &machine)?, "this machine's zone"),
        _ => return Err("the time zone is given twice; give it once".to_owned()),
    };
    let offset = only_offset(&zone, civil)?;
    let at_ms = offset.to_timestamp(civil).ok().map(Timestamp::as_millisecond);
    let at_ms = at_ms.and_then(|ms| u64::try_from(ms).ok()).ok_or_else(invalid)?;
    let name = match zone.iana_name() {
        Some("UTC") => "UTC".to_owned(),
        Some(name) => format!("{name} (UTC{offset})"),
        None => format!("UTC{offset}"),
    };
    let utc = if at_ms % 1000 == 0 { show(at_ms) } else { show_exact(at_ms) };
    Ok((at_ms, format!("{} {} in {whose} {name} is {utc}", civil.date(), civil.time())))
}

fn zone(word: &str, machine: impl Fn() -> Option<TimeZone>) -> Result<TimeZone, String> {
    let name = word.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(word);
    let remedy = "give UTC, an offset such as +01:00, or a name such as Europe/Berlin";
    match name {
        "UTC" | "utc" | "Z" | "z" => Ok(TimeZone::UTC),
        "local" => machine().ok_or_else(|| {
            format!("this machine's time zone cannot be determined; with --time-zone, {remedy}")
        }),
        _ if name.starts_with(['+', '-']) || name.contains('/') => DateTimeParser::new()
            .parse_time_zone(name)
            .map_err(|_| format!("this machine does not know the time zone {name:?}; {remedy}")),
        _ => Err(format!("{name:?} is not a time zone, and abbreviations are ambiguous; {remedy}")),
    }
}

/// The zone's offset at a wall-clock time, unless the clocks were changed around it.
fn only_offset(zone: &TimeZone, civil: DateTime) -> Result<Offset, String> {
    let (problem, before, after) = match zone.to_ambiguous_timestamp(civil).offset() {
        AmbiguousOffset::Unambiguous { offset } => return Ok(offset),
        AmbiguousOffset::Fold { before, after } => ("is ambiguous", before, after),
        AmbiguousOffset::Gap { before, after } => ("does not exist", before, after),
    };
    let time = format!("{} {}", civil.date(), civil.time());
    let candidate = |offset: Offset| {
        let utc = offset.to_timestamp(civil).map(|at| at.strftime("%F %T UTC").to_string());
        format!("\"{time}{offset}\" ({})", utc.unwrap_or_default())
    };
    Err(format!(
        "{time} {problem} in {}, because the clocks were changed; write {} or {}",
        zone.iana_name().unwrap_or("this machine's zone"),
        candidate(before),
        candidate(after)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Central European rules, which need no zone database.
    fn berlin() -> Option<TimeZone> {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").ok()
    }

    #[test]
    fn every_way_to_state_a_zone_gives_the_same_instant() {
        for (text, flag) in [
            ("2026-12-19 13:03:05 UTC", None),
            ("2026-12-19T13:03:05Z", None),
            ("2026-12-19 2:03:05 PM", None),
            ("2026-12-19 8:03:05 -05:00", None),
            ("2026-12-19 14:03:05+01:00", None),
            ("2026-12-19 14:03:05 +0100", None),
            ("2026-12-19 08:03:05 -05:00", None),
            ("2026-12-19 14:03:05[Europe/Berlin]", None),
            ("2026-12-19 14:03:05 [Europe/Berlin]", None),
            ("2026-12-19 14:03:05+01:00[Europe/Berlin]", None),
            ("2026-12-19 14:03:05", Some("Europe/Berlin")),
            ("2026-12-19 14:03:05", Some("local")),
            ("2026-12-19 13:03:05", Some("UTC")),
            ("2026-12-19 14:03:05", None),
        ] {
            let (at_ms, how) = resolve(text, flag, berlin).unwrap();
            assert_eq!(at_ms, 1_797_685_385_000, "{text}");
            assert!(how.ends_with(" is 2026-12-19 13:03:05 UTC"), "{how}");
        }
        let (_, how) = resolve("2026-12-19 14:03:05", None, berlin).unwrap();
        assert!(how.contains("this machine's zone UTC+01"), "{how}");
    }

    #[test]
    fn printed_times_are_read_back() {
        let read = |text: String| resolve(&text, None, || None).unwrap().0;
        assert_eq!(read(show_exact(1_797_685_385_007)), 1_797_685_385_007);
        assert_eq!(read(show(1_797_685_385_999)), 1_797_685_385_000);
    }

    #[test]
    fn ambiguous_and_invalid_times_are_refused() {
        for (text, flag, expected) in [
            ("2026-10-25 02:30:00", None, "00:30:00 UTC) or \"2026-10-25 02:30:00+01\""),
            ("2026-10-25 02:30:00[Europe/Berlin]", None, "is ambiguous in Europe/Berlin"),
            ("2026-03-29 02:30:00", None, "does not exist"),
            ("2026-12-19 14:03:05 CST", None, "abbreviations"),
            ("2026-12-19 14:03:05[EST]", None, "abbreviations"),
            ("2026-12-19 14:03:05", Some("CET"), "abbreviations"),
            ("2026-12-19 14:03:05", Some("Mars/Olympus"), "does not know"),
            ("2026-12-19 14:03:05+05:00[Europe/Berlin]", None, "does not have the offset"),
            ("2026-12-19 14:03:05Z", Some("local"), "twice"),
            ("2026-12-19 14:03:05[Europe/Berlin] UTC", None, "twice"),
            ("2026-12-19", None, "is not a time"),
            ("1969-12-19 14:03:05Z", None, "is not a time"),
            ("2026-12-19 14:3", None, "is not a time"),
            ("yesterday", None, "is not a time"),
        ] {
            let error = resolve(text, flag, berlin).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let error = resolve("2026-12-19 14:03:05", None, || None).unwrap_err();
        assert!(error.contains("cannot be determined"), "{error}");
    }
}
