//! Who is let in, and who did what.

use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// How a cluster is protected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecurityStatus {
    /// Nodes speak TLS only, and TCP clients of the API need a token.
    pub secure: bool,
    /// Counts the times that its keys were made; 0 without any.
    pub generation: u64,
    /// The certificate that clients check nodes by, as PEM.
    pub authority: Option<String>,
    /// While keys are changing: the nodes whose turn it is.
    pub waits_for: Vec<String>,
    /// Where nodes that answer let in anybody beyond loopback, a sentence each.
    pub warnings: Vec<String>,
}

/// Text that is told once, kept by no node, and in no log.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a secret")
    }
}

/// `POST /v1/cluster/secure` and `/rotate-keys`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Secured {
    /// As it is now.
    pub security: SecurityStatus,
    /// An admin's token, if the cluster has none and no network can listen in.
    pub token: Option<Secret>,
}

/// What a token is good for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Nodes join with it; the API does not take it.
    #[default]
    Join,
    /// Everything.
    Admin,
    /// Volumes, and where they are.
    Operator,
    /// Looking.
    Viewer,
    /// Seeing, attaching and detaching one volume.
    User,
}

impl Role {
    /// As in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Admin => "admin",
            Self::Operator => "operator",
            Self::Viewer => "viewer",
            Self::User => "user",
        }
    }
}

/// `POST /v1/tokens`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CreateToken {
    /// Who has it, for the audit; the default is made up.
    pub name: Option<String>,
    /// The default is `join`.
    pub role: Role,
    /// That of a `user`.
    pub volume: Option<String>,
    /// For how long it is good, 0 for ever. The default is an hour for `join`, else a year.
    pub lasts_s: Option<u64>,
}

/// `POST /v1/clients`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateClient {
    /// Who it is, for the audit.
    pub name: String,
    /// What it may open over NBD.
    pub volumes: Vec<String>,
    /// Without writing.
    #[serde(default)]
    pub read_only: bool,
    /// For how long, 0 for ever; the default is a year.
    #[serde(default)]
    pub lasts_s: Option<u64>,
}

/// A token or a client, without its secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GrantStatus {
    /// Its name.
    pub name: String,
    /// That of a token.
    pub role: Option<Role>,
    /// Those of a user or a client; the id of one that was deleted.
    pub volumes: Vec<String>,
    /// A client that may not write.
    pub read_only: bool,
    /// When it was made (RFC 3339).
    pub created: String,
    /// When it ends, if ever.
    pub expires: Option<String>,
    /// Whether it has.
    pub expired: bool,
    /// Of the cluster's keys when it was made: its owner trusts that authority.
    pub generation: u64,
}

/// A new token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// As it is listed.
    pub grant: GrantStatus,
    /// For `Authorization: Bearer`.
    pub token: Secret,
}

/// A new client, with its files as PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewClient {
    /// As it is listed.
    pub grant: GrantStatus,
    /// `ca-cert.pem`.
    pub authority: String,
    /// `client-cert.pem`.
    pub certificate: String,
    /// `client-key.pem`.
    pub key: Secret,
}

/// `POST /v1/cluster/rewrap`: an encrypted volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Rewrapped {
    /// Its name.
    pub volume: String,
    /// Names the key that wraps its key now.
    pub wrapped_by: String,
    /// Why that is still the old one.
    pub failure: Option<String>,
}

/// Something that somebody did, or tried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// When, by the clock of its node (RFC 3339).
    pub at: String,
    /// The same in milliseconds since 1970.
    pub at_ms: u64,
    /// The name of the node that was asked.
    pub node: String,
    /// Tells entries of one node and time apart.
    pub number: u64,
    /// `token NAME`, `client NAME`, `uid N` or `anybody`.
    pub who: String,
    /// An address, or `the unix socket`.
    pub from: String,
    /// What was asked for.
    pub what: String,
    /// What came of it; `begun` while that is not known.
    pub outcome: String,
}
