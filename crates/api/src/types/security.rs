//! The cluster's security state, tokens, client certificates and audit entries.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A cluster's security state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SecurityStatus {
    /// Whether nodes accept only TLS, and TCP clients of the API need a token.
    pub secure: bool,
    /// The generation of the cluster's keys, which each rotation increments; 0 without keys.
    pub generation: u64,
    /// The CA certificate that clients verify nodes with, as PEM.
    pub authority: Option<String>,
    /// The nodes that a running key change is waiting for.
    pub waits_for: Vec<String>,
    /// One warning for each case of unauthenticated access beyond loopback on a reachable node.
    pub warnings: Vec<String>,
    /// One warning for each API token and client certificate that expires within 30 days, or that
    /// expired in the last 30 days. The notice is a third of a short lifetime, but at least a day.
    #[serde(default)]
    pub expiry_warnings: Vec<String>,
}

/// A secret that is returned once, and is neither stored on a node nor logged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a secret")
    }
}

/// The result of securing a cluster or rotating its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Secured {
    /// The security state after the change.
    pub security: SecurityStatus,
    /// An admin token, if the cluster has none and the connection cannot be observed on a network.
    pub token: Option<Secret>,
}

/// The permissions of a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Lets nodes join the cluster. The API does not accept it.
    #[default]
    #[value(help = "lets nodes join the cluster")]
    Join,
    /// Has full access.
    #[value(help = "full access")]
    Admin,
    /// Manages volumes and their placement.
    #[value(
        help = "manages volumes and placement, but not keys, tokens, or the removal of nodes and disks"
    )]
    Operator,
    /// Has read-only access.
    #[value(help = "read-only access")]
    Viewer,
    /// Views, attaches and detaches one volume.
    #[value(help = "shows, attaches and detaches one volume")]
    User,
    /// Lets one machine join as a restricted node. The API does not accept it.
    #[value(help = "lets one machine join as a restricted node")]
    Restricted,
}

impl Role {
    /// The name in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Admin => "admin",
            Self::Operator => "operator",
            Self::Viewer => "viewer",
            Self::User => "user",
            Self::Restricted => "restricted",
        }
    }
}

/// The parameters of a new token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct CreateToken {
    /// The name that identifies it in the audit log; the default is generated.
    pub name: Option<String>,
    /// The default is `join`.
    pub role: Role,
    /// The volume that a `user` token is for.
    pub volume: Option<String>,
    /// Its lifetime in seconds; 0 means no expiry. The default is an hour for `join`, else a year.
    /// The field may also be named `lifetime_s`.
    #[serde(alias = "lifetime_s")]
    pub lasts_s: Option<u64>,
    /// The name of the node that a `restricted` token is for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The hexadecimal hash of a `restricted` token that its node has made. No token is returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

/// The parameters of a new client certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateClient {
    /// The name that identifies it in the audit log.
    pub name: String,
    /// The volumes that it may open over NBD.
    pub volumes: Vec<String>,
    /// Restricts it to read-only access.
    #[serde(default)]
    pub read_only: bool,
    /// The certificate's lifetime in seconds; 0 means no expiry. The default is a year. The field
    /// may also be named `lifetime_s`.
    #[serde(default, alias = "lifetime_s")]
    pub lasts_s: Option<u64>,
}

/// A token or a client, without its secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct GrantStatus {
    /// Its name.
    pub name: String,
    /// The role, if this is a token.
    pub role: Option<Role>,
    /// The volumes that a `user` token or a client may access. A deleted volume appears as its id.
    pub volumes: Vec<String>,
    /// Whether this is a read-only client.
    pub read_only: bool,
    /// When it was created (RFC 3339).
    pub created: String,
    /// When it expires, if ever.
    pub expires: Option<String>,
    /// Whether it has expired.
    pub expired: bool,
    /// The generation of the cluster's keys at its creation. Its holder trusts that generation's
    /// certificate authority.
    pub generation: u64,
    /// The name of the node that a `restricted` token is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// A new token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NewToken {
    /// The token's entry in the token list.
    pub grant: GrantStatus,
    /// For `Authorization: Bearer`.
    pub token: Secret,
}

/// A new client, with its files as PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NewClient {
    /// The client's entry in the client list.
    pub grant: GrantStatus,
    /// `ca-cert.pem`.
    pub authority: String,
    /// `client-cert.pem`.
    pub certificate: String,
    /// `client-key.pem`.
    pub key: Secret,
}

/// The result of rewrapping an encrypted volume's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Rewrapped {
    /// Its name.
    pub volume: String,
    /// Identifies the wrapping key that now protects the volume's key.
    pub wrapped_by: String,
    /// Why the volume's key could not be rewrapped.
    pub failure: Option<String>,
}

/// An audit log entry for an action or an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// The time of the action by its node's clock (RFC 3339).
    pub at: String,
    /// The same time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The name of the node that received the request.
    pub node: String,
    /// Distinguishes entries with the same node and time.
    pub number: u64,
    /// `token NAME`, `client NAME`, `uid N` or `anybody`.
    pub who: String,
    /// An address, or `the unix socket`.
    pub from: String,
    /// The requested action.
    pub what: String,
    /// The result; `begun` while it is not known.
    pub outcome: String,
}
