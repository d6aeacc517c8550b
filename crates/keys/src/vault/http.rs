//! Sends each request to Vault on a new connection.

use super::{Transit, VaultError};
use crate::secret_input::{self, Environment};
use bytes::Bytes;
use holdfast_io::net::names;
use holdfast_io::waits::{Dependency, Wait};
use reqwest::{Certificate, Client, StatusCode, Url, redirect};
use std::path::Path;
use std::time::Duration;
use zeroize::Zeroizing;

/// The timeout for a whole request, after the name lookup. It is short, because Vault needs
/// only milliseconds and a volume is waiting.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on a response, which normally has a few hundred bytes.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Posts `body` to the transit operation `verb`, and returns the response's status and body.
pub(super) async fn post(
    to: &Transit,
    environment: &Environment,
    verb: &str,
    token: &str,
    body: Zeroizing<String>,
) -> Result<(StatusCode, Zeroizing<Vec<u8>>), VaultError> {
    let url = Url::parse(&to.url(verb)).map_err(|it| VaultError::Http(it.to_string()))?;
    let client = client(to, &url, environment).await?;
    let _wait = Wait::begin(Dependency::KeyServer, url.origin().ascii_serialization());
    let mut request = client
        .post(url)
        .header("content-type", "application/json")
        // Vault Agent and Vault Proxy may require this header.
        .header("x-vault-request", "true")
        .header("x-vault-token", token);
    if let Some(namespace) = environment.get("VAULT_NAMESPACE") {
        request = request.header("x-vault-namespace", namespace.as_str());
    }
    let mut response = request.body(Bytes::from_owner(body)).send().await?;
    let mut body = Zeroizing::new(Vec::new());
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            return Err(VaultError::Http("the response exceeds its length limit".into()));
        }
        body.extend_from_slice(&chunk);
    }
    Ok((response.status(), body))
}

/// Builds a client that uses no proxy and follows no redirect, because both would get the token.
async fn client(to: &Transit, url: &Url, environment: &Environment) -> Result<Client, VaultError> {
    let tls = |error: &dyn std::error::Error| VaultError::Tls(error.to_string());
    let mut builder = Client::builder().no_proxy().redirect(redirect::Policy::none()).http1_only();
    if let Some((host, port)) = url.domain().zip(url.port_or_known_default()) {
        let resolved = names::resolve(&format!("{host}:{port}")).await;
        let resolved = resolved.map_err(|it| VaultError::Connect(it.to_string()))?;
        builder = builder.resolve_to_addrs(host, &resolved);
    }
    let builder = match environment.get("VAULT_CACERT") {
        // Plain HTTP must also work on a machine without certificate authorities.
        _ if !to.has_tls() => builder.tls_certs_only([]),
        Some(path) => {
            let text = secret_input::read(Path::new(&*path)).await.map_err(|it| tls(&it))?;
            let bundle = Certificate::from_pem_bundle(text.as_bytes()).map_err(|it| tls(&it))?;
            builder.tls_certs_only(bundle)
        }
        None => builder,
    };
    // Building the client reads the system's certificate authorities.
    let built = tokio::task::spawn_blocking(|| builder.timeout(RESPONSE_TIMEOUT).build()).await;
    built.map_err(|it| tls(&it))?.map_err(|it| tls(super::error::root_cause(&it)))
}
