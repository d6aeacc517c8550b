//! Why a recovery is refused.

use super::{data_loss::BadReplicaName, histories};
use holdfast_api::types::{ErrorBody, ErrorCode};
use holdfast_cluster::{Cluster, api::errors, peer::QueryError};
use holdfast_meta::Rejected;

/// A `node` is the name of the chosen replica's node, unless the message says otherwise.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "nothing was done: recovery may lose data, and the request did not accept that or did not \
         name a replica"
    )]
    NoConsent,
    #[error("the volume is served on {node}: nothing is lost")]
    Served { node: String },
    #[error("{verdict}")]
    NothingLost { verdict: String },
    #[error(transparent)]
    NoSuchReplica(#[from] BadReplicaName),
    #[error("the state of the replica on {node} is unknown: {cause}")]
    Unreachable { node: String, cause: QueryError },
    #[error(
        "the replica on {node} was being rebuilt, so its blocks are not consistent with each other"
    )]
    Incomplete { node: String },
    #[error("the replica on {node} had not caught up, and its block {block} fails its checksum")]
    Corrupt { node: String, block: u64 },
    #[error("nothing was done, because with this choice {mix}")]
    MixedHistories { mix: String, stripes: Vec<u32> },
    #[error("the replica on {node} cannot be added back to the replica set: {cause}")]
    CannotRelist { node: String, cause: String },
    #[error("no history was chosen, because the volume's engine has not stopped yet")]
    EngineNotStopped,
    #[error(transparent)]
    Rejected(Rejected),
}

impl Refusal {
    pub(super) fn into_error(self, cluster: &Cluster) -> ErrorBody {
        let code = match self {
            Self::NoConsent => ErrorCode::Invalid,
            Self::NoSuchReplica(_) => ErrorCode::NotFound,
            _ => ErrorCode::Conflict,
        };
        let message = self.to_string();
        let remedy = match self {
            Self::NoConsent => {
                "review the remaining replicas (holdfast volume recover), then set accept_data_loss and from"
            }
            Self::Served { .. } => "",
            Self::NothingLost { .. } => {
                "attach it (holdfast volume attach), or see why it is not served (holdfast volume show)"
            }
            Self::NoSuchReplica(_) => "see `holdfast volume recover`",
            Self::Unreachable { .. } => "start its node, or recover from another replica",
            Self::Incomplete { .. } | Self::Corrupt { .. } => {
                "recover from another replica, or restore a backup"
            }
            Self::MixedHistories { stripes, .. } => &format!(
                "a mix of histories can corrupt a file system: choose the other history, restore a \
                 backup, or add --accept-mixed-stripes {}",
                histories::list(&stripes)
            ),
            Self::CannotRelist { .. } => {
                "move its disk to a node that has no replica of the volume (holdfast disk add --take-over)"
            }
            Self::EngineNotStopped => "repeat the command",
            Self::Rejected(rejected) => return errors::refused(cluster, rejected.into()),
        };
        ErrorBody::new(code, message, remedy)
    }
}
