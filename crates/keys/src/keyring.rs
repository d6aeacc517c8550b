//! A node's list of wrapping key sources.

use crate::secret_input::Environment;
use crate::source::SourceKind;
use crate::wrapped::WrappedKey;
use crate::{KEY_BYTES, KeyError, KeySource, SecretKey, local, wrapped_by};
use std::fmt;
use std::sync::Arc;

/// The sources of a node's wrapping keys. Keys are wrapped with the first source, and unwrapped
/// with any of them. The futures need a tokio runtime with timers and sockets.
#[derive(Clone)]
pub struct Keyring {
    sources: Vec<KeySource>,
    environment: Environment,
}

impl Keyring {
    /// Creates a keyring. The sources are not read until they are used.
    #[must_use]
    pub fn new(sources: Vec<KeySource>) -> Keyring {
        Keyring::with_environment(sources, |name| std::env::var(name).ok())
    }

    /// Like [`Keyring::new`], but looks up environment variables through `variable`.
    pub fn with_environment(
        sources: Vec<KeySource>,
        variable: impl Fn(&str) -> Option<String> + Send + Sync + 'static,
    ) -> Keyring {
        Keyring { sources, environment: Environment(Arc::new(variable)) }
    }

    /// Wraps the key of the volume with the id `volume`: printable text of at most
    /// [`crate::WRAPPED_BYTES_MAX`] bytes, which is of no use for another volume.
    ///
    /// # Errors
    /// The first source failed. There is no fallback, because the others may hold retired keys.
    pub async fn wrap(&self, volume: u128, key: &[u8; KEY_BYTES]) -> Result<String, KeyError> {
        let source = self.sources.first().ok_or(KeyError::NoSource)?;
        match &source.0 {
            SourceKind::Local(location) => {
                local::keys(location, &self.environment).await.map_err(|it| source.failed(it))?[0]
                    .wrap(volume, key)
            }
            SourceKind::Vault(transit) => {
                transit.wrap(&self.environment, volume, key).await.map_err(|it| source.failed(it))
            }
        }
    }

    /// Unwraps a key that [`Keyring::wrap`] wrapped for this volume.
    ///
    /// # Errors
    /// No source can unwrap the key. The error comes from the first source that might have had it.
    pub async fn unwrap(&self, volume: u128, wrapped: &str) -> Result<SecretKey, KeyError> {
        let parsed = WrappedKey::parse(wrapped).ok_or(KeyError::Malformed)?;
        if self.sources.is_empty() {
            return Err(KeyError::NoSource);
        }
        let mut failure = None;
        for source in &self.sources {
            match self.unwrap_at(source, volume, parsed).await {
                Ok(Some(key)) => return Ok(key),
                Ok(None) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| KeyError::Missing { wanted: wrapped_by(wrapped) }))
    }

    /// `None` if the source does not have the wrapping key.
    async fn unwrap_at(
        &self,
        source: &KeySource,
        volume: u128,
        wrapped: WrappedKey<'_>,
    ) -> Result<Option<SecretKey>, KeyError> {
        let opened = match (&source.0, wrapped) {
            (SourceKind::Local(location), WrappedKey::Local { id, sealed }) => {
                let keys = local::keys(location, &self.environment).await;
                let keys = keys.map_err(|it| source.failed(it))?;
                let Some(key) = keys.iter().find(|key| key.id() == id) else { return Ok(None) };
                key.open(volume, sealed)
            }
            (SourceKind::Vault(transit), WrappedKey::Vault { name, version, sealed })
                if transit.name() == name =>
            {
                let opened = transit.open(&self.environment, volume, version, sealed).await;
                opened.map_err(|it| source.failed(it))?
            }
            _ => return Ok(None),
        };
        opened.map(Some).ok_or(KeyError::Changed)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.sources.iter().map(KeySource::to_string)).finish()
    }
}
