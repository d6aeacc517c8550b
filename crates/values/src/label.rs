//! The labels of volumes and snapshots. A value is free text, so one argument is always one label.

use crate::{list::is_separator, quoted, refusal, trim};

/// Parses `KEY=VALUE`, and trims both.
pub fn parse(text: &str) -> Result<(String, String), String> {
    let refuse = |cause: &str| refusal(text, "a label", cause, "KEY=VALUE");
    let (key, value) = text.split_once('=').ok_or_else(|| refuse("it has no ="))?;
    match trim(key) {
        "" => Err(refuse("its key is empty")),
        key => Ok((key.to_owned(), trim(value).to_owned())),
    }
}

/// Parses `KEY=VALUE`, or `KEY-` for a removal. The key of a removal is literal, because the API
/// can store one with spaces around it.
pub fn change(text: &str) -> Result<(String, Option<String>), String> {
    match text.trim_end().strip_suffix('-') {
        Some(key) if !key.contains('=') => Ok((key.to_owned(), None)),
        _ => match parse(text) {
            Ok((key, value)) => Ok((key, Some(value))),
            Err(error) => Err(format!("{error} to set a label, or KEY- to remove it")),
        },
    }
}

/// Returns a warning if a label was probably meant as a list or as a selector.
#[must_use]
pub fn notice(key: &str, value: &str) -> Option<String> {
    let is_doubtful = split_next(value).is_some()
        || value.ends_with(is_separator)
        || value.starts_with('=')
        || key.contains([',', ';', '!']);
    is_doubtful.then(|| {
        let (key, value) = (quoted(key), quoted(value));
        format!(
            "this is one label, with the key {key} and the value {value}; for several labels, give \
             each KEY=VALUE as its own argument, without commas"
        )
    })
}

/// Splits the text after an `=` into the value and a further `KEY=…`, if there is one.
pub(crate) fn split_next(text: &str) -> Option<(&str, &str)> {
    let is_in_key = |it: char| it.is_alphanumeric() || matches!(it, '-' | '_' | '.' | '/');
    text.match_indices('=').find_map(|(at, _)| {
        let with_key = text[..at].trim_end_matches('!').trim_end();
        let value = with_key.trim_end_matches(is_in_key);
        (value.len() < with_key.len() && value.ends_with(is_separator))
            .then(|| (value.trim_end_matches(is_separator), &text[value.len()..]))
    })
}
