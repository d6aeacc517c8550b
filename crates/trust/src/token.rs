//! Bearer tokens, their text form, and their redaction from messages.

use crate::{Fingerprint, TrustError};
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};
use zeroize::{Zeroize as _, Zeroizing};

/// The prefix that identifies a token and its format version.
const PREFIX: &str = "hf1_";

/// A bearer token: a secret, and the fingerprint of the cluster authority that it may be sent to.
/// Only [`Token::reveal`] prints the secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct Token {
    authority: Fingerprint,
    secret: [u8; 32],
}

impl Token {
    /// Generates a random token for the cluster with this authority.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate(authority: Fingerprint) -> Result<Self, TrustError> {
        let mut token = Self { authority, secret: [0; 32] };
        let drawn = SystemRandom::new().fill(&mut token.secret);
        drawn
            .map(|()| token)
            .map_err(|_| TrustError::new("cannot get random bytes from the system"))
    }

    /// Returns the authority that must have certified a node before the token is sent to it.
    #[must_use]
    pub fn authority(&self) -> Fingerprint {
        self.authority
    }

    /// Returns the hash that the catalogue stores. A secret of 256 random bits needs no slow hash.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.secret)
    }

    /// Returns the text form, which includes the secret.
    #[must_use]
    pub fn reveal(&self) -> String {
        let bytes = Zeroizing::new([self.authority.0, self.secret].concat());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(&bytes))
    }
}

impl FromStr for Token {
    type Err = TrustError;

    /// Parses a token, ignoring a byte order mark and surrounding whitespace.
    fn from_str(text: &str) -> Result<Self, TrustError> {
        let text = text.trim_start_matches('\u{feff}').trim().strip_prefix(PREFIX);
        let bytes = text.and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
        match Zeroizing::new(bytes.unwrap_or_default()).as_chunks() {
            ([authority, secret], []) => {
                Ok(Self { authority: Fingerprint(*authority), secret: *secret })
            }
            _ => Err(TrustError(format!(
                "this is not a valid token: `holdfast token create` prints one, 90 characters \
                 that begin with {PREFIX}"
            ))),
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a token")
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

/// Redacts all tokens in `text`, since users sometimes paste one where a name belongs.
#[must_use]
pub fn redact(text: &str) -> String {
    /// The number of characters after the prefix that encode only the public authority.
    const PUBLIC_CHARS: usize = 42;
    let (mut clean, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(PREFIX) {
        rest = after.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
        let word = &after[..after.len() - rest.len()];
        clean.extend([before, PREFIX, if word.len() > PUBLIC_CHARS { "..." } else { word }]);
    }
    clean + rest
}
