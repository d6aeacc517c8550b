//! One parser for each kind of value that people type (ADR 0116). The commands, the configuration
//! and the CSI driver call them directly, and the console through `GET /v1/values`.
//!
//! Every parser returns the clean value, or a message for the user with the cause and the right
//! form. The accepted forms grow between releases, so the Raft state machine must not use this crate.

pub mod address;
pub mod cron;
pub mod duration;
pub mod label;
pub mod list;
pub mod selector;
pub mod size;
pub mod time;

/// A refusal repeats at most this much of the input, so that it stays readable.
const QUOTED_CHARS_MAX: usize = 80;
/// A comma separates decimals in some countries and thousands in others.
const COMMA: &str = "a comma is ambiguous (decimals take a point)";

/// Removes the white space and the invisible characters that come with a pasted value.
#[must_use]
pub fn trim(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || matches!(it, '\u{200b}' | '\u{feff}'))
}

/// Whether the text is a keyword such as `none`, in any case.
#[must_use]
pub fn is_keyword(text: &str, keyword: &str) -> bool {
    trim(text).eq_ignore_ascii_case(keyword)
}

/// Parses the usual spellings of true and false.
pub fn switch(text: &str) -> Result<bool, &'static str> {
    match &*trim(text).to_lowercase() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("write true or false"),
    }
}

fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

fn refusal(text: &str, kind: &str, cause: &str, form: &str) -> String {
    let cause = if trim(text).is_empty() { "it is empty" } else { cause };
    format!("{} is not {kind}, because {cause}; write {form}", quoted(text))
}
