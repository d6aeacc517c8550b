//! Lists. Empty items, such as the one after a trailing comma, are ignored.

use crate::trim;
use std::fmt::Display;

/// The remedy for several values in the place of one item.
pub const FORM: &str = r#"write a list as a,b in a flag or variable, and as ["a", "b"] in a file"#;

/// Splits at commas and line breaks. The items keep their spaces, which can belong to a path.
pub fn items(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split([',', '\n']).filter(|item| !trim(item).is_empty())
}

/// Splits a list of words, such as tags, which spaces and semicolons can separate too.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(is_separator).map(trim).filter(|word| !word.is_empty())
}

/// Like [`words`], but `none` is the empty list. Only its lower case is, because `None` is a tag.
#[must_use]
pub fn tags(text: &str) -> Vec<String> {
    if trim(text) == "none" { Vec::new() } else { words(text).map(str::to_owned).collect() }
}

pub(crate) fn is_separator(character: char) -> bool {
    character.is_whitespace() || matches!(character, ',' | ';')
}

/// Parses one item. If it is invalid and looks like a list itself, the refusal shows [`FORM`].
pub fn item<T, E: Display>(text: &str, parse: fn(&str) -> Result<T, E>) -> Result<T, String> {
    let text = trim(text);
    let is_list = text.is_empty() || text.contains(is_separator) || text.contains(['[', '"', '\'']);
    parse(text)
        .map_err(|error| if is_list { format!("{error}; {FORM}") } else { error.to_string() })
}
