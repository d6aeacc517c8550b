//! The file of CHAP names and secrets for initiators and, for mutual CHAP, the target.
//!
//! ```text
//! # Initiators: a name and a secret each.
//! initiator app1 0f1e2d3c4b5a6978
//! # For initiators that ask the target for its secret as well.
//! target holdfast 8796a5b4c3d2e1f0
//! ```

use std::{collections::BTreeMap, fmt};

/// The minimum length of a secret. RFC 7143, §9.2.1, asks for 96 random bits.
const SECRET_BYTES_MIN: usize = 12;
/// The longest name or secret that common initiators accept.
const BYTES_MAX: usize = 255;

/// A shared CHAP secret. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct ChapSecret(Vec<u8>);

impl ChapSecret {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for ChapSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Names and secrets for CHAP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    initiators: BTreeMap<String, ChapSecret>,
    target: Option<(String, ChapSecret)>,
}

/// An error in the credentials file. The message never includes a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct BadCredentials {
    line: usize,
    what: &'static str,
}

impl Credentials {
    /// Parses the contents of a credentials file.
    ///
    /// # Errors
    /// A line is invalid, no initiator is listed, or the target shares an initiator's secret.
    pub fn parse(text: &str) -> Result<Self, BadCredentials> {
        let mut all = Self::default();
        let mut lines = 0;
        for (at, line) in text.lines().enumerate() {
            lines = at + 1;
            let wrong = |what| BadCredentials { line: lines, what };
            let words: Vec<&str> = line.split_whitespace().collect();
            let (kind, name, secret) = match words.as_slice() {
                [] => continue,
                [first, ..] if first.starts_with('#') => continue,
                [kind, name, secret] => (*kind, (*name).to_owned(), secret.as_bytes().to_vec()),
                _ => return Err(wrong("write `initiator NAME SECRET` or `target NAME SECRET`")),
            };
            if secret.len() < SECRET_BYTES_MIN {
                return Err(wrong("the secret is too short; use at least 12 random characters"));
            }
            if name.len() > BYTES_MAX || secret.len() > BYTES_MAX {
                return Err(wrong("the name and the secret must not exceed 255 bytes each"));
            }
            let secret = ChapSecret(secret);
            let is_second = match kind {
                "initiator" => all.initiators.insert(name, secret).is_some(),
                "target" => all.target.replace((name, secret)).is_some(),
                _ => return Err(wrong("a line must begin with `initiator` or `target`")),
            };
            if is_second {
                return Err(wrong(
                    "duplicate entry: each initiator and the target may have only one line",
                ));
            }
        }
        let shared =
            |(_, own): &(String, ChapSecret)| all.initiators.values().any(|one| one == own);
        if all.initiators.is_empty() {
            let what = "no initiator is listed, so no login could succeed";
            return Err(BadCredentials { line: lines, what });
        }
        if all.target.as_ref().is_some_and(shared) {
            // A shared secret would let an attacker replay the target's response as its own.
            let what = "the target's secret must differ from every initiator's secret";
            return Err(BadCredentials { line: lines, what });
        }
        Ok(all)
    }

    pub(super) fn initiator(&self, name: &str) -> Option<&ChapSecret> {
        self.initiators.get(name)
    }

    pub(super) fn target(&self) -> Option<&(String, ChapSecret)> {
        self.target.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credentials_file_lists_initiators_and_the_target() {
        let text = "# all\n\ninitiator a secretsecret1\ninitiator b secretsecret2\n target t x2x4x6x8x0x2\n";
        let all = Credentials::parse(text).unwrap();
        assert_eq!(all.initiator("b").unwrap().bytes(), b"secretsecret2");
        assert_eq!((all.initiator("t"), all.target().unwrap().0.as_str()), (None, "t"));
        assert!(!format!("{all:?}").contains("secretsecret"), "{all:?}");
    }

    #[test]
    fn errors_name_the_line_without_revealing_its_secret() {
        for (text, line, says) in [
            ("initiator a secretsecret1\ninitiator a secretsecret2", 2, "one line"),
            ("initiator a short", 1, "too short"),
            ("initiator a b secretsecret1", 1, "NAME SECRET"),
            ("user a secretsecret1", 1, "must begin with"),
            ("initiator a secretsecret1\ntarget t secretsecret1", 2, "must differ"),
            ("target a secretsecret1\ntarget t secretsecret2", 2, "one line"),
            ("# nothing\n", 1, "no initiator"),
        ] {
            let error = Credentials::parse(text).unwrap_err();
            assert!(error.line == line && error.what.contains(says), "{text}: {error}");
            assert!(!error.to_string().contains("secretsecret"), "{error}");
        }
    }
}
