//! Why a node cannot update its keys or use a volume's key.

use crate::peer::QueryError;
use holdfast_keys::KeyError;
use holdfast_link::greeting::GreetingError;
use holdfast_local::NodeError;
use holdfast_meta::ProposeError;
use holdfast_trust::TrustError;
use std::io;

/// Why the key store or the trust store was not updated.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Connection(#[from] GreetingError),
    #[error(transparent)]
    Query(#[from] QueryError),
    /// Another node withheld the cluster's keys, for this reason.
    #[error("{0}")]
    Withheld(String),
    #[error("the key of the new certificate authority has not arrived")]
    NoAuthorityKey,
    #[error("the node is shutting down")]
    ShuttingDown,
}

impl From<SecurityError> for NodeError {
    fn from(error: SecurityError) -> Self {
        Self::Security(error.to_string())
    }
}

/// A node that cannot serve an encrypted volume.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("node {node} {}: {cause}", match cause {
    QueryError::Failed(_) => "cannot unwrap the volume's key",
    _ => "does not answer whether it has the volume's key",
})]
pub struct KeyUnavailable {
    /// The node's name.
    pub(crate) node: String,
    pub cause: QueryError,
}

/// Why a volume's key was not rewrapped.
#[derive(Debug, thiserror::Error)]
pub enum RewrapError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("give every node the new key first: {0}")]
    NodeWouldLoseKey(KeyUnavailable),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}
