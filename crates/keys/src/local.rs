//! Wrapping keys from a file or a variable.
//!
//! A volume's key is sealed with AES-256-GCM, under a key that is derived from the wrapping key
//! and the volume's id (HKDF-SHA-256, RFC 5869): 12 bytes of random nonce, 32 of key, 16 of tag.

use crate::secret_input::{self, Environment};
use crate::source::LocalSource;
use crate::wrapped::WrappedKey;
use crate::{KEY_BYTES, KeyError, SecretKey, random};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::{hkdf, hmac};
use base64::prelude::{BASE64_STANDARD, Engine};
use std::collections::BTreeSet;
use zeroize::Zeroizing;

const KEY_HINT: &str = "`head -c 32 /dev/urandom | base64` makes a key";

/// The minimum number of distinct byte values in a key. The chance that 32 random bytes have fewer
/// is below 10⁻¹⁸.
const DISTINCT_BYTES_MIN: usize = 12;

pub(crate) struct WrappingKey(SecretKey);

/// Reads a source's keys. There is at least one, and the first is used for wrapping.
pub(crate) async fn keys(
    location: &LocalSource,
    environment: &Environment,
) -> Result<Vec<WrappingKey>, LocalError> {
    let text = match location {
        LocalSource::File(path) => {
            secret_input::read(path).await.map_err(LocalError::Unreadable)?
        }
        // The value is often a file's content, byte order mark included.
        LocalSource::Variable(name) => environment
            .get(name)
            .and_then(|value| holdfast_io::text::decode(value.as_bytes()).ok())
            .ok_or(LocalError::Unset)?,
    };
    Ok(parse(&text)?)
}

/// Why a file or a variable yields no keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalError {
    #[error("{}", describe_unreadable(.0))]
    Unreadable(std::io::Error),
    #[error("the variable is not set for the node; {}", KEY_HINT)]
    Unset,
    #[error(transparent)]
    Invalid(#[from] KeyFileError),
}

fn describe_unreadable(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::TimedOut => format!("{error}; check the file system that holds it"),
        _ => format!("{error}; it must be text that the node's user may read, and {KEY_HINT}"),
    }
}

/// Why the text of a key file is refused. Line numbers start at 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// The text has no key.
    #[error("it holds no key; {}", KEY_HINT)]
    Empty,
    /// The text has this many keys, but only one is allowed.
    #[error("it holds {0} keys instead of one")]
    Several(usize),
    /// This line cannot be decoded.
    #[error("line {0} is not 32 bytes in base64 or hex; {remedy}", remedy = KEY_HINT)]
    Malformed(usize),
    /// The key on this line is not random.
    #[error("line {0} is not random and could be guessed; {remedy}", remedy = KEY_HINT)]
    Weak(usize),
}

/// The key in the text of a key file that must hold exactly one.
///
/// # Errors
/// The cause and the remedy, if the text holds no key, several, or one that is not random.
pub fn single_key(text: &str) -> Result<SecretKey, KeyFileError> {
    match <[WrappingKey; 1]>::try_from(parse(text)?) {
        Ok([key]) => Ok(key.0),
        Err(keys) => Err(KeyFileError::Several(keys.len())),
    }
}

fn parse(text: &str) -> Result<Vec<WrappingKey>, KeyFileError> {
    let mut keys = Vec::with_capacity(text.lines().count());
    // Reject the whole text for one bad line. Otherwise a typo in a new first line would silently
    // keep the old key in use.
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let key = decode(line).ok_or(KeyFileError::Malformed(number))?;
        if is_weak(&key) {
            return Err(KeyFileError::Weak(number));
        }
        keys.push(WrappingKey(key));
    }
    if keys.is_empty() {
        return Err(KeyFileError::Empty);
    }
    Ok(keys)
}

/// Decodes a key from a line of hex or base64.
pub(crate) fn decode(line: &str) -> Option<SecretKey> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    if line.len() == 2 * KEY_BYTES {
        return hex::decode_to_slice(line, &mut *key).is_ok().then_some(key);
    }
    (BASE64_STANDARD.decode_slice(line, &mut *key) == Ok(KEY_BYTES)).then_some(key)
}

/// Detects made-up keys, such as text, repetition and counting. It cannot prove that a key is
/// random.
fn is_weak(key: &[u8; KEY_BYTES]) -> bool {
    let steps: BTreeSet<u8> = key.windows(2).map(|pair| pair[1].wrapping_sub(pair[0])).collect();
    key.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace())
        || key.iter().collect::<BTreeSet<_>>().len() < DISTINCT_BYTES_MIN
        || steps.len() < DISTINCT_BYTES_MIN
}

impl WrappingKey {
    /// Returns an identifier that reveals nothing about the key.
    pub(crate) fn id(&self) -> u64 {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &*self.0), b"holdfast key id 1");
        tag.as_ref()[..8].iter().fold(0, |id, &byte| id << 8 | u64::from(byte))
    }

    pub(crate) fn wrap(&self, volume: u128, key: &[u8; KEY_BYTES]) -> Result<String, KeyError> {
        let nonce = *random::<NONCE_LEN>()?;
        let mut body = *key;
        let (cipher, unique) = (self.cipher(volume), Nonce::assume_unique_for_key(nonce));
        let Ok(tag) = cipher.seal_in_place_separate_tag(unique, Aad::empty(), &mut body) else {
            unreachable!("the AES-GCM key has a valid length")
        };
        let sealed = BASE64_STANDARD.encode([&nonce[..], &body, tag.as_ref()].concat());
        Ok(WrappedKey::Local { id: self.id(), sealed: &sealed }.to_string())
    }

    /// Unwraps a key. Returns `None` unless this wrapping key sealed it for this volume.
    pub(crate) fn open(&self, volume: u128, sealed: &str) -> Option<SecretKey> {
        let mut bytes = Zeroizing::new(BASE64_STANDARD.decode(sealed).ok()?);
        let (nonce, body) = bytes.split_first_chunk_mut()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let key = self.cipher(volume).open_in_place(nonce, Aad::empty(), body).ok()?;
        key.try_into().ok().map(Zeroizing::new)
    }

    fn cipher(&self, volume: u128) -> LessSafeKey {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"holdfast wrap 1").extract(&*self.0);
        match secret.expand(&[&volume.to_be_bytes()], &AES_256_GCM) {
            Ok(key) => LessSafeKey::new(key.into()),
            Err(_) => unreachable!("HKDF can derive 32 bytes"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{KEY_HINT, LocalError};
    use std::io::ErrorKind;

    #[test]
    fn a_hung_key_file_is_no_reason_to_make_a_new_key() {
        let text = |kind: ErrorKind| LocalError::Unreadable(kind.into()).to_string();
        assert!(!text(ErrorKind::TimedOut).contains(KEY_HINT));
        assert!(text(ErrorKind::NotFound).contains(KEY_HINT));
    }
}
