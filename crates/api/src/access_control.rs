//! What the API needs from the daemon to tell who asks, and to change who may.

use crate::{
    ServiceFuture,
    types::{
        AuditEntry, CreateClient, CreateToken, ErrorBody, GrantStatus, NewClient, NewToken,
        Rewrapped, Role, Secured,
    },
};
use rustls::ServerConfig;
use std::{fmt, net::SocketAddr, pin::Pin, sync::Arc};

/// How a request has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOrigin {
    /// By the unix socket, from this user.
    Socket(Option<u32>),
    /// By plain TCP.
    Plain(SocketAddr),
    /// By TLS.
    Tls(SocketAddr),
}

impl RequestOrigin {
    /// Whether no network can listen in.
    #[must_use]
    pub fn is_private(self) -> bool {
        !matches!(self, Self::Plain(from) if !from.ip().to_canonical().is_loopback())
    }
}

impl fmt::Display for RequestOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(_) => f.write_str("the unix socket"),
            Self::Plain(from) | Self::Tls(from) => from.fmt(f),
        }
    }
}

/// Who asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// As in the audit.
    pub name: String,
    /// What it may.
    pub role: Role,
    /// What a user's volume is called, while that exists.
    pub volume: Option<String>,
}

impl Caller {
    /// One that may do everything.
    #[must_use]
    pub fn admin(name: impl Into<String>) -> Self {
        Self { name: name.into(), role: Role::Admin, volume: None }
    }
}

/// Who asks for what, for the audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// See [`AuditEntry`].
    pub who: String,
    /// The address that the request came from.
    pub from: String,
    /// The action that was requested.
    pub what: String,
}

/// Work that cannot fail.
pub type GuardFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The two kinds of grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantKind {
    /// For the API, and for joining.
    Token,
    /// A certificate for NBD.
    Client,
}

/// Authenticates callers and records their requests in the audit log.
pub trait AccessControl: Send + Sync + 'static {
    /// For a client that begins with TLS.
    fn tls(&self) -> Option<Arc<ServerConfig>>;
    /// The API address that the node advertises, as `HOST:PORT`. Browsers may use that host name.
    fn advertised(&self) -> &str;
    /// Who has come so, with this token.
    ///
    /// # Errors
    /// Nobody who is known.
    fn identify(&self, origin: RequestOrigin, token: Option<&str>) -> Result<Caller, ErrorBody>;

    /// Notes a request that is refused.
    fn audit_refusal(&self, deed: AuditEvent, why: &str);
    /// Notes a change before it is made.
    fn audit_start(&self, deed: AuditEvent) -> GuardFuture<'_, AuditEntry>;
    /// Notes that entry again, with its outcome.
    fn audit_outcome(&self, entry: AuditEntry) -> GuardFuture<'_, ()>;
    /// What all nodes have noted at this time or later: the latest last.
    fn audit(&self, since_ms: u64) -> ServiceFuture<'_, Vec<AuditEntry>>;

    /// Secures the cluster; returns when it is.
    fn secure(&self, with_token: bool) -> ServiceFuture<'_, Secured>;
    /// Makes all keys of nodes and the authority anew; returns when the old ones count no more.
    fn rotate_keys(&self) -> ServiceFuture<'_, Secured>;
    /// Wraps the keys of all volumes anew.
    fn rewrap(&self) -> ServiceFuture<'_, Vec<Rewrapped>>;

    /// All of a kind, by name.
    fn grants(&self, kind: GrantKind) -> ServiceFuture<'_, Vec<GrantStatus>>;
    /// Makes a token.
    fn create_token(&self, create: CreateToken) -> ServiceFuture<'_, NewToken>;
    /// Makes a client's key and certificate.
    fn create_client(&self, create: CreateClient) -> ServiceFuture<'_, NewClient>;
    /// Returns when no node that answers takes it any more.
    fn revoke(&self, kind: GrantKind, name: String) -> ServiceFuture<'_, ()>;
}
