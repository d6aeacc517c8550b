//! A wrapped key as text.
//!
//! ```text
//! hf1:key:ID:BASE64             ID: 16 hex digits, derived from the wrapping key
//! hf1:vault:NAME:vN:BASE64      NAME: the transit key; then what Vault wrote after "vault:"
//! ```

use crate::vault;
use std::fmt;

/// The maximum length of a wrapped key's text.
pub const WRAPPED_BYTES_MAX: usize = 256;

#[derive(Clone, Copy)]
pub(crate) enum WrappedKey<'a> {
    Local { id: u64, sealed: &'a str },
    Vault { name: &'a str, version: u32, sealed: &'a str },
}

impl<'a> WrappedKey<'a> {
    /// Parses a wrapped key. It accepts only the canonical form that `Display` writes.
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        if text.len() > WRAPPED_BYTES_MAX {
            return None;
        }
        let (head, sealed) = text.rsplit_once(':')?;
        let wrapped = match head.split(':').collect::<Vec<_>>()[..] {
            ["hf1", "key", id] => {
                WrappedKey::Local { id: u64::from_str_radix(id, 16).ok()?, sealed }
            }
            ["hf1", "vault", name, version] if vault::is_name(name) => {
                let version = version.strip_prefix('v')?.parse().ok()?;
                WrappedKey::Vault { name, version, sealed }
            }
            _ => return None,
        };
        let is_base64 = sealed.chars().all(|c| c.is_ascii_alphanumeric() || "+/=".contains(c));
        (is_base64 && wrapped.to_string() == text).then_some(wrapped)
    }

    /// The text for a `ciphertext` that Vault made with the key `name`, if it has Vault's form
    /// and fits.
    pub(crate) fn from_vault(name: &str, ciphertext: &str) -> Option<String> {
        let text = format!("hf1:vault:{name}:{}", ciphertext.strip_prefix("vault:")?);
        WrappedKey::parse(&text).is_some().then_some(text)
    }
}

impl fmt::Display for WrappedKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WrappedKey::Local { id, sealed } => write!(f, "hf1:key:{id:016x}:{sealed}"),
            WrappedKey::Vault { name, version, sealed } => {
                write!(f, "hf1:vault:{name}:v{version}:{sealed}")
            }
        }
    }
}

/// Returns a displayable name of the wrapping key: `key:1f0c…` for a file or variable,
/// `vault:NAME:v3` for Vault, and `unknown` if the text is not a wrapped key.
#[must_use]
pub fn wrapped_by(wrapped: &str) -> String {
    match WrappedKey::parse(wrapped) {
        Some(WrappedKey::Local { id, .. }) => format!("key:{id:016x}"),
        Some(WrappedKey::Vault { name, version, .. }) => format!("vault:{name}:v{version}"),
        None => "unknown".into(),
    }
}
