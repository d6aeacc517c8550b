//! Sends each request to Vault on a new connection.

use super::{Transit, VaultError};
use crate::secret_input::{self, Environment};
use bytes::Bytes;
use holdfast_http::{Authorities, Client, Limits, Policy};
use holdfast_io::net::names;
use holdfast_io::waits::{Dependency, Wait};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, StatusCode};
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;
use url::Url;
use zeroize::Zeroizing;

/// The timeout for a whole request, after the name lookup. It is short, because Vault needs
/// only milliseconds and a volume is waiting.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Connecting ends before the whole request does, so that the error can name the step.
const CONNECT_MAX: Duration = Duration::from_millis(4500);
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
    let mut request = Request::post(url.as_str())
        .header("content-type", "application/json")
        // Vault Agent and Vault Proxy may require this header.
        .header("x-vault-request", "true")
        .header("x-vault-token", token);
    if let Some(namespace) = environment.get("VAULT_NAMESPACE") {
        request = request.header("x-vault-namespace", namespace.as_str());
    }
    let request = request.body(Full::new(Bytes::from_owner(body)));
    let request = request.map_err(|_| VaultError::Header)?;
    let client = client(to, environment).await?;
    // A slow name server must not use up the request's time, or be taken for a slow key server.
    if let Some((host, port)) = url.domain().zip(url.port_or_known_default()) {
        names::resolve(&format!("{host}:{port}")).await.map_err(VaultError::Connect)?;
    }
    let _wait = Wait::begin(Dependency::KeyServer, url.origin().ascii_serialization());
    let answer = timeout(RESPONSE_TIMEOUT, exchange(&client, request)).await;
    answer.map_err(|_| VaultError::TimedOut(RESPONSE_TIMEOUT))?
}

async fn exchange(
    client: &Client<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Zeroizing<Vec<u8>>), VaultError> {
    let mut response = client.send(request).await?;
    let mut body = Zeroizing::new(Vec::new());
    while let Some(frame) = response.frame().await {
        let frame = frame.map_err(|it| holdfast_http::Error::exchange(&it))?;
        let Some(chunk) = frame.data_ref() else { continue };
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            return Err(VaultError::Http("the response exceeds its length limit".into()));
        }
        body.extend_from_slice(chunk);
    }
    Ok((response.status(), body))
}

/// Builds a client that uses no proxy and follows no redirect, because both could get the token.
async fn client(
    to: &Transit,
    environment: &Environment,
) -> Result<Client<Full<Bytes>>, VaultError> {
    let mut policy = Policy::direct(Limits::connecting_within(CONNECT_MAX));
    if let Some(path) = environment.get("VAULT_CACERT").filter(|_| to.has_tls()) {
        let unusable = |error: std::io::Error| VaultError::Authorities(error.to_string());
        let text = secret_input::read(Path::new(&*path)).await.map_err(unusable)?;
        let named = holdfast_http::certificates(text.as_bytes()).map_err(unusable)?;
        policy.authorities = Authorities::Only(named);
    }
    Ok(Client::new(policy))
}
