//! Parsers for numbers in a range, list items and paths. Flags, variables and the
//! configuration file share them, and each refusal shows the right form.

use clap::builder::{OsStringValueParser, TypedValueParser};
use holdfast_values::{
    duration,
    list::{self, FORM as LIST_FORM},
    size, trim,
};
use std::{fmt::Display, ops::RangeInclusive, path::PathBuf, str::FromStr};

/// A number in `range`. `with_unit` converts a text that is not a bare number.
fn ranged<T>(
    range: RangeInclusive<T>,
    form: &'static str,
    with_unit: fn(&str) -> Option<u128>,
) -> impl TypedValueParser<Value = T>
where
    T: TryFrom<u128> + PartialOrd + Display + Clone + Send + Sync + 'static,
{
    move |text: &str| {
        let number = trim(text).parse().ok().or_else(|| with_unit(trim(text)));
        let number = number.and_then(|it| T::try_from(it).ok()).filter(|it| range.contains(it));
        number.ok_or_else(|| {
            format!("write a whole number from {} to {}{form}", range.start(), range.end())
        })
    }
}

fn exactly(amount: u128, unit: u128) -> Option<u128> {
    amount.is_multiple_of(unit).then_some(amount / unit)
}

/// Parses a duration as a whole number of `unit_ns`.
fn time_in(text: &str, unit_ns: u128) -> Option<u128> {
    exactly(duration::parse(text).ok()?.as_nanos(), unit_ns)
}

/// A number without a unit.
pub(crate) fn count<T>(range: RangeInclusive<T>) -> impl TypedValueParser<Value = T>
where
    T: TryFrom<u128> + PartialOrd + Display + Clone + Send + Sync + 'static,
{
    ranged(range, "", |_| None)
}

pub(crate) fn percent() -> impl TypedValueParser<Value = u8> {
    ranged(1..=100, ", such as 92 or 92%", |text| text.strip_suffix('%')?.trim_end().parse().ok())
}

pub(crate) fn seconds(range: RangeInclusive<u32>) -> impl TypedValueParser<Value = u32> {
    ranged(range, " (seconds), or a time such as 30s", |text| time_in(text, 1_000_000_000))
}

pub(crate) fn millis(range: RangeInclusive<u32>) -> impl TypedValueParser<Value = u32> {
    ranged(range, " (milliseconds), or a time such as 500ms or 2s", |text| time_in(text, 1_000_000))
}

pub(crate) fn micros(range: RangeInclusive<u32>) -> impl TypedValueParser<Value = u32> {
    ranged(range, " (microseconds), or a time such as 100us", |text| time_in(text, 1000))
}

pub(crate) fn mebibytes(range: RangeInclusive<u32>) -> impl TypedValueParser<Value = u32> {
    ranged(range, " (MiB), or a size such as 64MiB or 1GiB", |text| {
        exactly(size::rate(text).ok()?.into(), 1 << 20)
    })
}

/// One item of a list, of a type that parses itself.
pub(crate) fn item<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    list::item(text, str::parse)
}

/// A path, under which a node may create a directory. See [`clean_path`].
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|text| clean_path(PathBuf::from(text)))
}

/// Trims a path, and refuses one that was meant as a list or for a shell. An existing path is kept
/// as it is, because a node may have its data there.
pub(crate) fn clean_path(path: PathBuf) -> Result<PathBuf, String> {
    let Some(text) = path.to_str().filter(|_| !path.exists()).map(str::trim) else {
        return Ok(path);
    };
    let has_separator =
        [" /", " ./", ":/", ";/", ";./", "\n", "\t"].iter().any(|it| text.contains(it));
    if text.is_empty() || text.starts_with('[') || has_separator {
        Err(format!("this is not one path; where several are allowed, {LIST_FORM}"))
    } else if text.starts_with(['~', '$', '"', '\'']) || text.contains('*') || text.contains("${") {
        Err("~, variables, quotes and wildcards are not expanded here; write the full path, such as /mnt/a".to_owned())
    } else {
        Ok(text.into())
    }
}
