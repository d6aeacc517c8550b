//! Why a change of a disk is refused.

use holdfast_api::types::{ErrorBody, ErrorCode};
use holdfast_types::{DriveId, advice};

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("in a plain cluster, a node does not overwrite a device for another node")]
    UnauthenticatedOverwrite,
    #[error("a compute node cannot have disks")]
    ComputeNode,
    #[error("a tie-breaker gets no replicas")]
    TieBreaker,
    #[error("{0} is not an absolute path")]
    RelativePath(String),
    /// A parser has explained what is wrong with the path or with a fingerprint.
    #[error("{0}")]
    Malformed(String),
    #[error("the disk at {path} belongs to node {owner}")]
    Foreign { path: String, owner: String },
    #[error("the disk at {path} is a copy of one that node {owner} is using")]
    Copy { path: String, owner: String },
    #[error("the disk holds a replica of volume {volume}")]
    HoldsVoter { volume: String, drive: DriveId },
    #[error("the disk still holds a replica of volume {volume}")]
    NotEmpty { volume: String },
    #[error("the disk has stalled, so its node can neither empty nor close it")]
    Stalled,
}

impl From<Refusal> for ErrorBody {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::RelativePath(_) | Refusal::Malformed(_) => ErrorCode::Invalid,
            _ => ErrorCode::Conflict,
        };
        let remedy = match &refusal {
            Refusal::UnauthenticatedOverwrite => {
                "send the request to the disk's own node (--api), or use that node's console"
            }
            Refusal::ComputeNode | Refusal::TieBreaker => "restart it with --role storage first",
            Refusal::RelativePath(_) => "give one that begins with /",
            Refusal::Malformed(_) => "",
            Refusal::Foreign { .. } => {
                "return it to that node; if that node is permanently lost, take over the disk with \
                 all its data (--take-over)"
            }
            Refusal::Copy { .. } => "keep using the original, or stop that node permanently first",
            Refusal::HoldsVoter { drive, .. } => {
                &format!("move its replicas away first ({})", advice::drain_disk(drive))
            }
            Refusal::NotEmpty { .. } => {
                "wait until that replica has been moved to another disk or rebuilt there"
            }
            Refusal::Stalled => {
                "repair the disk, or restart its node without it; then repeat the command"
            }
        };
        Self::new(code, refusal.to_string(), remedy)
    }
}
