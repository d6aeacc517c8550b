//! The API's client. Its method for each operation is generated in [`crate::operations`]; this
//! module holds the transport and a few conveniences.

mod exchange;
mod liveness;
mod preconditions;
mod request;

pub(crate) use request::{Request, escape};

use crate::{
    GrantKind,
    types::{Changed, ErrorBody, ErrorCode, Expect, GrantStatus, ReleaseVolume},
};
use exchange::exchange;
use holdfast_dial::{DialError, Limits, Step};
use holdfast_io::net::{Address, Stream, tls};
use holdfast_trust::{KeyPossessionVerifier, SERVER_NAME, Token, check_issuer, now_s};
use hyper::{Response, body::Bytes};
use rustls::pki_types::ServerName;
use std::{
    fmt, io,
    path::{Path, PathBuf},
    pin::Pin,
    str::FromStr,
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;

/// The timeout for connecting, and for the TLS handshake. Nodes are on a local network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node binds its sockets before it opens its disks, which can take a while.
const SILENT_HINT: &str = "the node is busy or stopped, or is still starting and opens its disks";
/// The largest response that the client accepts.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The address of a node's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApiEndpoint {
    /// `api.sock` in a data directory.
    Unix(PathBuf),
    /// `HOST:PORT`.
    Tcp(String),
}

impl fmt::Display for ApiEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => path.display().fmt(f),
            Self::Tcp(address) => address.fmt(f),
        }
    }
}

/// A text that is not an [`ApiEndpoint`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an API address; use HOST:PORT or unix:/PATH")]
pub struct BadEndpoint(String);

impl FromStr for ApiEndpoint {
    type Err = BadEndpoint;

    /// `HOST:PORT`, `http://HOST:PORT` or `unix:/PATH`.
    fn from_str(text: &str) -> Result<Self, BadEndpoint> {
        if let Some(path) = text.strip_prefix("unix:").filter(|path| !path.is_empty()) {
            return Ok(Self::Unix(path.into()));
        }
        let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
        let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
        match port.map(|(_, port)| port.parse::<u16>()) {
            Some(Ok(_)) => Ok(Self::Tcp(address.to_owned())),
            _ => Err(BadEndpoint(text.into())),
        }
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection failed.
    #[error("no node answers at {target} ({source}); {}", hint(*.step))]
    NotRunning {
        /// The node's address.
        target: ApiEndpoint,
        /// The step that failed.
        step: Step,
        /// The error of that step.
        source: io::Error,
    },
    /// The response timed out or could not be parsed.
    #[error("the node at {target} gave no usable answer: {reason}")]
    NoAnswer {
        /// The node's address.
        target: ApiEndpoint,
        /// The cause of the failure.
        reason: String,
    },
    /// The node responded with an error.
    #[error(transparent)]
    Refused(ErrorBody),
}

fn hint(step: Step) -> &'static str {
    match step {
        Step::Lookup => "the lookup failed, so check the host name and this machine's name servers",
        _ => "is `holdfast` running there?",
    }
}

/// A client of one node. Each request uses a new connection.
#[derive(Clone, Debug)]
pub struct Client {
    target: ApiEndpoint,
    expect: Expect,
    token: Option<Token>,
    witness_token_file: Option<PathBuf>,
}

impl Client {
    /// A client of the node at `target`.
    #[must_use]
    pub fn new(target: ApiEndpoint) -> Self {
        Self { target, expect: Expect::default(), token: None, witness_token_file: None }
    }

    /// A client of the node that runs on the data directory `data_dir`.
    #[must_use]
    pub fn of_dir(data_dir: &Path) -> Self {
        Self::new(ApiEndpoint::Unix(data_dir.join(crate::SOCKET_NAME)))
    }

    /// The node's address.
    #[must_use]
    pub fn target(&self) -> &ApiEndpoint {
        &self.target
    }

    /// Authenticates with `token`. TCP connections then use TLS, and the token is sent only to
    /// nodes of the cluster that issued it.
    #[must_use]
    pub fn with_token(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// Calls [`Self::release`] for `node`.
    pub async fn release_volume(&self, name: &str, node: &str) -> Result<Changed, ClientError> {
        self.release(name, &ReleaseVolume { node: node.to_owned() }).await
    }

    /// Lists the tokens or the client certificates.
    pub async fn grants(&self, kind: GrantKind) -> Result<Vec<GrantStatus>, ClientError> {
        match kind {
            GrantKind::Token => self.tokens().await,
            GrantKind::Client => self.clients().await,
        }
    }

    /// Revokes a token or a client certificate.
    pub async fn revoke(&self, kind: GrantKind, name: &str) -> Result<(), ClientError> {
        match kind {
            GrantKind::Token => self.revoke_token(name).await,
            GrantKind::Client => self.revoke_client(name).await,
        }
    }

    /// Sends a request and returns a successful response. The future is boxed so that
    /// it is compiled once, and because checking preconditions sends another request.
    pub(crate) fn send(
        &self,
        mut request: Request,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, ClientError>> + Send + '_>> {
        Box::pin(async move {
            if request.conditional && !self.expect.is_empty() {
                let query = self.precondition_query(request.route).await?;
                request = request.query(query);
            }
            let route = request.route;
            let mut stream = self.connect().await?;
            let token = self.start_tls(&mut stream).await?;
            let response =
                async { exchange(stream, request.into_http(token)?, RESPONSE_BYTES_MAX).await };
            let response = timeout(route.timeout, response)
                .await
                .map_err(|_| {
                    format!("timed out after {} s; {SILENT_HINT}", route.timeout.as_secs())
                })
                .and_then(|response| response.map_err(|error| error.to_string()))
                .map_err(|reason| self.no_answer(reason))?;
            let status = response.status();
            if status.is_success() {
                return Ok(response);
            }
            let error = serde_json::from_slice(response.body());
            Err(error.map_or_else(|_| self.no_answer(status.to_string()), ClientError::Refused))
        })
    }

    /// Starts TLS if there is a token to send, and returns the token once the node is verified.
    async fn start_tls(&self, stream: &mut Stream) -> Result<Option<&Token>, ClientError> {
        let (Some(token), ApiEndpoint::Tcp(address)) = (&self.token, &self.target) else {
            return Ok(None);
        };
        let handshake = async {
            let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
            let config = tls::client_config(Arc::new(KeyPossessionVerifier), None);
            timeout(CONNECT_TIMEOUT, stream.connect_tls(config, name)).await?
        };
        handshake.await.map_err(|error| self.no_answer(format!("a token needs TLS: {error}")))?;
        if let Err(cause) = check_issuer(stream.peer_certificates(), &[token.authority()], now_s())
        {
            let message = format!(
                "the token was not sent, because the node at {address} could not be verified: {cause}"
            );
            return Err(ClientError::Refused(ErrorBody::new(ErrorCode::Unauthorized, message, "")));
        }
        Ok(Some(token))
    }

    pub(crate) fn no_answer(&self, reason: String) -> ClientError {
        ClientError::NoAnswer { target: self.target.clone(), reason }
    }

    async fn connect(&self) -> Result<Stream, ClientError> {
        let failed =
            |step, source| ClientError::NotRunning { target: self.target.clone(), step, source };
        let connected = match &self.target {
            ApiEndpoint::Unix(path) => {
                let address = Address::Unix(path.clone());
                let connected = timeout(CONNECT_TIMEOUT, Stream::connect(&address)).await;
                connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            }
            ApiEndpoint::Tcp(address) => {
                let limits = Limits::connecting_within(CONNECT_TIMEOUT);
                let dialled = holdfast_dial::connect(address, limits).await;
                Stream::tcp(dialled.map_err(|DialError { step, cause, .. }| failed(step, cause))?)
            }
        };
        connected.map_err(|source| failed(Step::Connect, source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_endpoints_are_parsed() {
        let tcp = |address: &str| Ok(ApiEndpoint::Tcp(address.to_owned()));
        assert_eq!("node1:10829".parse(), tcp("node1:10829"));
        assert_eq!("http://[::1]:7/".parse(), tcp("[::1]:7"));
        assert_eq!("unix:/run/api.sock".parse(), Ok(ApiEndpoint::Unix("/run/api.sock".into())));
        for bad in ["", "unix:", "node1", ":10829", "node1:http", "/run/api.sock"] {
            assert!(bad.parse::<ApiEndpoint>().is_err(), "{bad}");
        }
    }
}
