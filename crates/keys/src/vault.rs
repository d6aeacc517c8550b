//! The transit engine of Vault and OpenBao, which encrypts with a key that it never gives out:
//! <https://developer.hashicorp.com/vault/api-docs/secret/transit>.
//!
//! The volume's id is prepended to its key before encryption. It is not sent as `associated_data`,
//! because a server that does not know that field would silently ignore it.

mod error;
mod http;
mod url;

pub(crate) use url::{Transit, is_name};

use crate::secret_input::{self, Environment};
use crate::wrapped::WrappedKey;
use crate::{KEY_BYTES, SecretKey};
use base64::prelude::{BASE64_STANDARD, Engine};
use error::VaultError;
use hyper::StatusCode;
use serde::Deserialize;
use std::path::Path;
use zeroize::Zeroizing;

/// The limit on how much of the server's error text is quoted.
const WORDS_CHARS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default)]
struct VaultResponse {
    data: Option<VaultResponseData>,
    errors: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct VaultResponseData {
    #[serde(rename = "ciphertext", alias = "plaintext")]
    text: String,
}

impl Transit {
    pub(crate) async fn wrap(
        &self,
        environment: &Environment,
        volume: u128,
        key: &[u8; KEY_BYTES],
    ) -> Result<String, VaultError> {
        let plain = Zeroizing::new([&volume.to_be_bytes()[..], key].concat());
        let plain = Zeroizing::new(BASE64_STANDARD.encode(&plain));
        let ciphertext = self.call(environment, "encrypt", "plaintext", &plain).await?;
        WrappedKey::from_vault(self.name(), &ciphertext).ok_or(VaultError::Ciphertext)
    }

    /// Unwraps a key. Returns `None` if the plaintext is not a key of this volume.
    pub(crate) async fn open(
        &self,
        environment: &Environment,
        volume: u128,
        version: u32,
        sealed: &str,
    ) -> Result<Option<SecretKey>, VaultError> {
        let ciphertext = format!("vault:v{version}:{sealed}");
        let plain = self.call(environment, "decrypt", "ciphertext", &ciphertext).await?;
        let plain = Zeroizing::new(BASE64_STANDARD.decode(&plain).unwrap_or_default());
        let key = plain.strip_prefix(&volume.to_be_bytes());
        Ok(key.and_then(|key| key.try_into().ok()).map(Zeroizing::new))
    }

    /// Posts one JSON field, whose value must need no escaping, and returns the resulting text.
    async fn call(
        &self,
        environment: &Environment,
        verb: &str,
        field: &str,
        value: &str,
    ) -> Result<Zeroizing<String>, VaultError> {
        let token = token(environment).await?;
        let body = Zeroizing::new(["{\"", field, "\":\"", value, "\"}"].concat());
        let (status, body) = http::post(self, environment, verb, token.trim(), body).await?;
        let answer: VaultResponse = serde_json::from_slice(&body).unwrap_or_default();
        if let (StatusCode::OK, Some(data)) = (status, answer.data) {
            return Ok(Zeroizing::new(data.text));
        }
        // Redact the secrets, because a server or proxy may echo the request.
        let words = answer.errors.unwrap_or_default().join(" ");
        let words = words.replace(token.trim(), "…").replace(value, "…");
        let words = words.split_whitespace().flat_map(|word| " ".chars().chain(word.chars()));
        let words: String = words.filter(|c| !c.is_control()).take(WORDS_CHARS_MAX).collect();
        let remedy = self.remedy(status, verb);
        Err(VaultError::Refused { status: status.as_u16(), words, remedy })
    }

    fn remedy(&self, status: StatusCode, verb: &str) -> String {
        match status.as_u16() {
            // Redirects are not followed, because they could send the token to any host.
            300..=399 => "name the active server, or let standbys forward requests".into(),
            400 => "the key must exist, must not be derived, and must still have the version that \
                 wrapped the volume's key"
                .into(),
            401 | 403 => format!(
                "the key must exist, and the token be valid and have `update` on {}",
                self.path(verb)
            ),
            429 | 500..=599 => "unseal it or read its log, then try again".into(),
            _ => "the URL and VAULT_NAMESPACE must name a transit engine".into(),
        }
    }
}

/// Returns the Vault token. The file takes precedence, because an agent can renew it.
async fn token(environment: &Environment) -> Result<Zeroizing<String>, VaultError> {
    let token = match environment.get("VAULT_TOKEN_FILE") {
        Some(path) => {
            Some(secret_input::read(Path::new(&*path)).await.map_err(VaultError::TokenFile)?)
        }
        None => environment.get("VAULT_TOKEN"),
    };
    token.filter(|token| !token.trim().is_empty()).ok_or(VaultError::NoToken)
}
