//! Asking with a token; and keys, tokens, clients and the audit.

use super::{
    ApiEndpoint, CHANGE_TIMEOUT, CONNECT_TIMEOUT, Client, ClientError, Method, NO_BODY,
    RESPONSE_TIMEOUT, VERIFY_TIMEOUT, segment,
};
use crate::{
    GrantKind,
    types::{
        AuditEntry, CreateClient, CreateToken, ErrorBody, ErrorCode, GrantStatus, NewClient,
        NewToken, Rewrapped, Secured,
    },
};
use holdfast_io::net::{Stream, tls};
use holdfast_trust::{KeyPossessionVerifier, SERVER_NAME, Token, check_issuer, now_s};
use rustls::pki_types::ServerName;
use std::{io, sync::Arc};
use tokio::time::timeout;

fn path(kind: GrantKind) -> &'static str {
    match kind {
        GrantKind::Token => "/v1/tokens",
        GrantKind::Client => "/v1/clients",
    }
}

impl Client {
    /// With a token it speaks TLS over TCP, to nodes of the token's cluster only.
    #[must_use]
    pub fn with_token(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// The token, once it is safe to send on this stream.
    pub(super) async fn protect(&self, stream: &mut Stream) -> Result<Option<&Token>, ClientError> {
        let (Some(token), ApiEndpoint::Tcp(address)) = (&self.token, &self.target) else {
            return Ok(None);
        };
        let begun = async {
            let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
            let config = tls::client_config(Arc::new(KeyPossessionVerifier), None);
            timeout(CONNECT_TIMEOUT, stream.connect_tls(config, name)).await?
        };
        begun.await.map_err(|error| self.no_answer(format!("a token needs TLS: {error}")))?;
        check_issuer(stream.peer_certificates(), &[token.authority()], now_s()).map_err(
            |cause| {
                let message = format!("the token was not sent, because the node at {address} could not be verified: {cause}");
                ClientError::Refused(ErrorBody::new(ErrorCode::Unauthorized, message, ""))
            },
        )?;
        Ok(Some(token))
    }

    /// `POST /v1/cluster/secure`.
    pub async fn secure_cluster(&self) -> Result<Secured, ClientError> {
        self.send_request(Method::POST, "/v1/cluster/secure", NO_BODY, CHANGE_TIMEOUT).await
    }

    /// `POST /v1/cluster/rotate-keys`.
    pub async fn rotate_keys(&self) -> Result<Secured, ClientError> {
        self.send_request(Method::POST, "/v1/cluster/rotate-keys", NO_BODY, CHANGE_TIMEOUT).await
    }

    /// `POST /v1/cluster/rewrap`; it takes as long as there are volumes.
    pub async fn rewrap(&self) -> Result<Vec<Rewrapped>, ClientError> {
        self.send_request(Method::POST, "/v1/cluster/rewrap", NO_BODY, VERIFY_TIMEOUT).await
    }

    /// `GET /v1/tokens` or `/v1/clients`.
    pub async fn grants(&self, kind: GrantKind) -> Result<Vec<GrantStatus>, ClientError> {
        self.send_request(Method::GET, path(kind), NO_BODY, RESPONSE_TIMEOUT).await
    }

    /// `POST /v1/tokens`.
    pub async fn create_token(&self, create: &CreateToken) -> Result<NewToken, ClientError> {
        self.send_request(Method::POST, path(GrantKind::Token), Some(create), CHANGE_TIMEOUT).await
    }

    /// `POST /v1/clients`.
    pub async fn create_client(&self, create: &CreateClient) -> Result<NewClient, ClientError> {
        self.send_request(Method::POST, path(GrantKind::Client), Some(create), CHANGE_TIMEOUT).await
    }

    /// `DELETE /v1/tokens/{name}` or `/v1/clients/{name}`.
    pub async fn revoke(&self, kind: GrantKind, name: &str) -> Result<(), ClientError> {
        let path = format!("{}/{}", path(kind), segment(name));
        self.send_request(Method::DELETE, &path, NO_BODY, CHANGE_TIMEOUT).await
    }

    /// `GET /v1/audit?since_ms=`.
    pub async fn audit(&self, since_ms: u64) -> Result<Vec<AuditEntry>, ClientError> {
        self.send_request(
            Method::GET,
            &format!("/v1/audit?since_ms={since_ms}"),
            NO_BODY,
            RESPONSE_TIMEOUT,
        )
        .await
    }
}
