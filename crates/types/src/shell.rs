//! Quotes words, so that printed commands can be pasted into a shell.

/// Quotes `text` for `sh` if it needs quoting.
#[must_use]
pub fn word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@%+,=".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    // Within single quotes only a single quote has a meaning.
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn quoted_words_survive_the_shell() {
        assert_eq!(word("./holdfast-data"), "./holdfast-data");
        for text in ["", "a b", "it's", "\"$HOME\" `ls` \\", "*", "~", "a\nb", "ä;#&|<>", "%?=x"] {
            let script = format!("printf %s {}", word(text));
            let printed = Command::new("sh").arg("-c").arg(script).output().unwrap();
            assert_eq!(String::from_utf8(printed.stdout).unwrap(), text);
        }
    }
}
