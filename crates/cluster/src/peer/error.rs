//! Why a query to a node has no answer.

use holdfast_link::greeting::GreetingError;
use holdfast_meta::FeatureLevel;
use holdfast_types::NodeId;

/// Why a query to a node has no answer. The causes are text, so that a view of the cluster can keep
/// and compare them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("there is no node {0} in the cluster any more")]
    NoNode(NodeId),
    #[error("the forwarding node has no working path to node {0}")]
    NoPath(NodeId),
    #[error("node {0} does not listen for other nodes")]
    NotListening(NodeId),
    /// The data plane has heard nothing from the node either, so the query was abandoned early.
    #[error("timed out after {} s", silent_ms / 1000)]
    Silent { silent_ms: u64 },
    #[error("no answer within {within_ms} ms")]
    TimedOut { within_ms: u128 },
    /// The connection failed. A node that cannot decode a query also closes the connection.
    #[error("{0}")]
    Connection(String),
    /// The request was not sent, because the node could not decode it.
    #[error("the node's release does not support feature level {0}")]
    Unsupported(FeatureLevel),
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("cannot decode the response: {0}")]
    Malformed(String),
    #[error("the node sent an unexpected response")]
    Unexpected,
    /// The node answered with this error.
    #[error("{0}")]
    Failed(String),
}

impl From<GreetingError> for QueryError {
    fn from(error: GreetingError) -> Self {
        Self::Connection(error.to_string())
    }
}
