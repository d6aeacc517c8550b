//! Sizes and rates in bytes. `G` and `GB` are 1000³, and `Gi` and `GiB` are 1024³.

use crate::{COMMA, is_keyword, refusal, trim};
use bytesize::ByteSize;

/// A volume's size is a multiple of this block size.
const BLOCK_BYTES: u64 = 4096;

fn refuse(text: &str, cause: &str) -> String {
    refusal(text, "a size", cause, "a number and a unit, such as 10GiB")
}

/// Parses `10GiB`, `1.5 TB` or a number of bytes.
pub fn bytes(text: &str) -> Result<u64, String> {
    let text = trim(text);
    // The library takes only plain spaces before the unit, and would round a bare `1.5` down to a byte.
    let size = text.replace(char::is_whitespace, " ").parse::<ByteSize>().ok();
    let size = size.filter(|_| has_unit(text) || !text.contains('.'));
    size.map(|size| size.as_u64()).ok_or_else(|| refuse(text, cause(text)))
}

fn cause(text: &str) -> &'static str {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = text[number.len()..].to_lowercase();
    if text.contains(',') {
        COMMA
    } else if text.starts_with(['+', '-']) || text.ends_with('%') {
        "it cannot be relative or negative"
    } else if text.ends_with("Bps") {
        "a rate ends in /s, not in ps"
    } else if unit.contains("bit") || unit.ends_with("bps") {
        "its unit must count bytes, not bits"
    } else if number.trim_end().parse::<f64>().is_err() {
        "it does not begin with one number"
    } else {
        "its unit is missing or unknown"
    }
}

/// Like [`bytes`], but refuses zero.
pub fn positive(text: &str) -> Result<u64, String> {
    match bytes(text)? {
        0 => Err(refuse(text, "it is zero")),
        bytes => Ok(bytes),
    }
}

/// Parses a volume's size, and rounds it up to whole blocks. It refuses a bare number that would
/// need rounding, because its unit was probably forgotten.
pub fn whole_blocks(text: &str) -> Result<u64, String> {
    let (bytes, text) = (positive(text)?, trim(text));
    let whole = bytes.checked_next_multiple_of(BLOCK_BYTES);
    let whole = whole.ok_or_else(|| refuse(text, "it is too large for a volume"))?;
    if !has_unit(text) && whole != bytes {
        return Err(format!(
            "{bytes} without a unit is a number of bytes, and the size must be a multiple of \
             {BLOCK_BYTES}; write the unit, such as {bytes}GiB, or {whole}"
        ));
    }
    Ok(whole)
}

/// Parses positive bytes per second, with or without `/s`.
pub fn rate(text: &str) -> Result<u64, String> {
    positive(per_second(text))
}

/// Parses a limit on bytes per second. `none` is zero.
pub fn limit(text: &str) -> Result<u64, String> {
    if is_keyword(text, "none") { Ok(0) } else { bytes(per_second(text)) }
}

/// Like [`limit`], but refuses a bare number, which the user of a form may take for megabytes.
pub fn limit_with_unit(text: &str) -> Result<u64, String> {
    match limit(text)? {
        1.. if !has_unit(per_second(text)) => Err(refuse(text, "it has no unit")),
        limit => Ok(limit),
    }
}

fn has_unit(text: &str) -> bool {
    trim(text).ends_with(char::is_alphabetic)
}

fn per_second(text: &str) -> &str {
    match text.rsplit_once('/') {
        Some((size, unit)) if is_keyword(unit, "s") || is_keyword(unit, "sec") => size,
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_fraction_needs_a_unit() {
        assert_eq!(super::bytes("1.5\u{a0}KiB"), Ok(1536));
        assert!(super::bytes("1.5").is_err_and(|error| error.contains("unit is missing")));
    }
}
