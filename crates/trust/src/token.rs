//! Tokens: a secret, and the authority of the cluster that it may be shown to.

use crate::{Fingerprint, TrustError};
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};
use zeroize::{Zeroize as _, Zeroizing};

/// Says what it is, and in which form.
const PREFIX: &str = "hf1_";

/// A bearer token: a secret, and the fingerprint of the cluster authority that it may be sent to.
/// Only [`Token::reveal`] prints the secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct Token {
    authority: Fingerprint,
    secret: [u8; 32],
}

impl Token {
    /// A new one.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn generate(authority: Fingerprint) -> Result<Self, TrustError> {
        let mut token = Self { authority, secret: [0; 32] };
        let drawn = SystemRandom::new().fill(&mut token.secret);
        drawn
            .map(|()| token)
            .map_err(|_| TrustError::new("cannot get random bytes from the system"))
    }

    /// Whose nodes may see it.
    #[must_use]
    pub fn authority(&self) -> Fingerprint {
        self.authority
    }

    /// What the catalogue has of it. 256 random bits need no slow hash.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.secret)
    }

    /// As people hold it.
    #[must_use]
    pub fn reveal(&self) -> String {
        let bytes = Zeroizing::new([self.authority.0, self.secret].concat());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(&bytes))
    }
}

impl FromStr for Token {
    type Err = TrustError;

    /// Also with what editors put around it.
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

/// `text` without the tokens in it: people type them where names belong.
#[must_use]
pub fn redact(text: &str) -> String {
    /// The secret begins behind so many characters.
    const HARMLESS: usize = 42;
    let (mut clean, mut rest) = (String::new(), text);
    while let Some((before, behind)) = rest.split_once(PREFIX) {
        rest = behind.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
        let word = &behind[..behind.len() - rest.len()];
        clean.extend([before, PREFIX, if word.len() > HARMLESS { "..." } else { word }]);
    }
    clean + rest
}
