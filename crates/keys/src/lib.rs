//! Wrapping keys (key encryption keys), which protect the keys of encrypted volumes.
//!
//! An encrypted volume has one key, from [`generate`]. The catalogue stores it only in wrapped
//! form, and the wrapping key is kept outside the cluster, in a [`KeySource`]. A [`Keyring`] reads
//! its sources on every use and caches nothing, so they can change while a node runs.

mod error;
mod keyring;
mod local;
mod secret_input;
mod source;
mod vault;
mod wrapped;

pub use error::KeyError;
pub use keyring::Keyring;
pub use local::{KeyFileError, single_key};
pub use source::{BadKeySource, KeySource};
pub use wrapped::{WRAPPED_BYTES_MAX, wrapped_by};

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use zeroize::Zeroizing;

/// The length of a volume's key, and of a wrapping key.
const KEY_BYTES: usize = 32;

/// A key whose memory is zeroed when it is dropped.
pub type SecretKey = Zeroizing<[u8; KEY_BYTES]>;

/// Generates a random volume key.
///
/// # Errors
/// When the kernel gives no random bytes.
pub fn generate() -> Result<SecretKey, KeyError> {
    random()
}

fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>, KeyError> {
    let mut bytes = Zeroizing::new([0; N]);
    SystemRandom::new().fill(&mut *bytes).map_err(|_| KeyError::Random)?;
    Ok(bytes)
}
