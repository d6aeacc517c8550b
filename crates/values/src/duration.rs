//! Durations, such as `90s`, `1.5h`, `1h 30m` or `7 Days`.

use crate::{COMMA, refusal, trim};
use humantime::DurationError;
use std::time::Duration;

const OUT_OF_RANGE: &str = "it is too long or too precise";

fn refuse(text: &str, cause: &str) -> String {
    refusal(text, "a duration", cause, "90s, 10m, 2h or 1d")
}

/// Parses a sum of numbers with units. Only zero needs no unit.
pub fn parse(text: &str) -> Result<Duration, String> {
    // The terms are added here, because humantime panics on a sum of exactly 2⁶⁴ seconds.
    let (mut rest, mut sum) = (trim(text), Duration::ZERO);
    loop {
        let from_unit = rest.trim_start_matches(|it: char| !it.is_alphabetic());
        let after = from_unit.trim_start_matches(char::is_alphabetic);
        let time = term(&rest[..rest.len() - after.len()]).map_err(|cause| refuse(text, cause))?;
        sum = sum.checked_add(time).ok_or_else(|| refuse(text, OUT_OF_RANGE))?;
        if after.is_empty() {
            return Ok(sum);
        }
        rest = after;
    }
}

fn term(text: &str) -> Result<Duration, &'static str> {
    if text.trim_start_matches(|it: char| !it.is_alphabetic()) == "M" {
        return Err("M could mean minutes or months");
    }
    humantime::parse_duration(&text.to_ascii_lowercase()).map_err(|error| match error {
        _ if text.contains(',') => COMMA,
        DurationError::UnknownUnit { .. } => "a unit is missing or unknown",
        DurationError::NumberOverflow => OUT_OF_RANGE,
        _ => "it does not consist of numbers with units",
    })
}

/// Parses a duration of whole seconds, whose milliseconds also fit into a `u64`.
pub fn seconds(text: &str) -> Result<u64, String> {
    match parse(text)? {
        time if time.subsec_nanos() != 0 => Err(refuse(text, "it must be whole seconds")),
        time if time.as_secs() > u64::MAX / 1000 => Err(refuse(text, OUT_OF_RANGE)),
        time => Ok(time.as_secs()),
    }
}

/// Like [`seconds`], but refuses zero.
pub fn positive_seconds(text: &str) -> Result<u64, String> {
    match seconds(text)? {
        0 => Err(refuse(text, "it is zero")),
        seconds => Ok(seconds),
    }
}
