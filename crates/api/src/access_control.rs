//! The authentication and audit hooks that the server needs from a node.

use crate::{
    operation::{Dependency, Needs, ServiceFuture},
    types::{AuditEntry, ErrorBody, Role},
};
use rustls::ServerConfig;
use std::{fmt, net::SocketAddr, pin::Pin, sync::Arc};

/// The transport that a request arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOrigin {
    /// The unix socket, with the peer's user id if it is known.
    Socket(Option<u32>),
    /// Plain TCP, with the peer's address.
    Plain(SocketAddr),
    /// TLS, with the peer's address.
    Tls(SocketAddr),
}

impl RequestOrigin {
    /// Whether the connection is safe from eavesdropping on a network.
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

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The caller's name in the audit log.
    pub name: String,
    /// The role that determines which operations the caller may use.
    pub role: Role,
    /// The name of the volume that a `user` token is limited to, unless the volume was deleted.
    pub volume: Option<String>,
}

impl Caller {
    /// A caller with full access.
    #[must_use]
    pub fn admin(name: impl Into<String>) -> Self {
        Self { name: name.into(), role: Role::Admin, volume: None }
    }
}

/// The objects that a request names in its path, or as the `node` of its body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedObjects {
    /// The name or id of a volume, which may be that of a named snapshot.
    pub volume: Option<String>,
    /// The name of a node.
    pub node: Option<String>,
}

/// A request, as the audit log records it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// The caller, in the format of [`AuditEntry::who`].
    pub who: String,
    /// The address that the request came from.
    pub from: String,
    /// The action that was requested.
    pub what: String,
}

/// An infallible future, returned by the hooks.
pub type GuardFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The two kinds of grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantKind {
    /// A token for the API or for joining the cluster.
    Token,
    /// A certificate for NBD.
    Client,
}

/// Authenticates callers and records their requests in the audit log.
pub trait AccessControl: Send + Sync + 'static {
    /// The configuration for TLS connections, if the node has a certificate.
    fn tls(&self) -> Option<Arc<ServerConfig>>;
    /// The API address that the node advertises, as `HOST:PORT`. Browsers may use that host name.
    fn advertised(&self) -> &str;
    /// Authenticates a request.
    ///
    /// # Errors
    /// The token is missing or invalid or cannot be checked, or the address is rate limited.
    fn identify<'a>(
        &'a self,
        origin: RequestOrigin,
        token: Option<&'a str>,
    ) -> ServiceFuture<'a, Caller>;

    /// Checks that this kind of node has the operation with this id.
    ///
    /// # Errors
    /// It does not, whoever calls it.
    fn offers(&self, _operation: &str) -> Result<(), ErrorBody> {
        Ok(())
    }

    /// Waits briefly for the part of the node's start that an operation needs, and otherwise says
    /// what the node is waiting for.
    fn wait_for_start(&self, _needs: Needs) -> ServiceFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Adds to an operation's error the faults of its dependencies that this role may see.
    fn name_faults(
        &self,
        error: ErrorBody,
        _dependencies: &'static [Dependency],
        _named: NamedObjects,
        _role: Role,
    ) -> GuardFuture<'_, ErrorBody> {
        Box::pin(async { error })
    }

    /// Records a refused request.
    fn audit_refusal(&self, event: AuditEvent, why: &str);
    /// Records a change before it is made.
    fn audit_start(&self, event: AuditEvent) -> GuardFuture<'_, AuditEntry>;
    /// Records the entry again, with its outcome.
    fn audit_outcome(&self, entry: AuditEntry) -> GuardFuture<'_, ()>;
}
