//! Escapes user-supplied text for terminals, logs and metrics.

use std::borrow::Cow;

/// Replaces each control character with its escape sequence, such as `\r` or `\u{1b}`.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, char::is_control)
}

/// Like [`printable`], but keeps line feeds, for text that is already laid out in lines.
#[must_use]
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escaped(text, |character| character.is_control() && character != '\n')
}

fn escaped(text: &str, needs_escape: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::new();
    for character in text.chars() {
        match needs_escape(character) {
            true => out.extend(character.escape_default()),
            false => out.push(character),
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        let text = "ä \\\"\r\n\x1b[2J\u{9b}";
        assert_eq!(printable(text), r#"ä \"\r\n\u{1b}[2J\u{9b}"#);
        assert_eq!(printable_lines(text), "ä \\\"\\r\n\\u{1b}[2J\\u{9b}");
    }
}
