//! Why an attach or a release is refused, or is not confirmed.

use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::peer::QueryError;
use holdfast_engine::shard::ATTACHED_VOLUMES_MAX;
use holdfast_meta::VolumeName;

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the node has reached its limit of {ATTACHED_VOLUMES_MAX} attached volumes")]
    EngineLimit,
    #[error(
        "node {node} has a replica of the volume, and has reached its limit of {limit} replicas \
         whose engine is on another node"
    )]
    StreamLimit { node: String, limit: usize },
    #[error("no node with a replica of volume {0} answers")]
    NoHost(VolumeName),
    #[error("the volume was attached elsewhere or detached meanwhile")]
    Overtaken,
    #[error("volume {volume} is attached to node {node} but not served yet: {cause}")]
    NotServed { volume: VolumeName, node: String, cause: String },
    #[error("the engine of {volume} is still on {node}")]
    EngineStays { volume: String, node: String },
    #[error("a restricted node cannot read a volume that another node holds")]
    RestrictedReader,
    #[error("volume {0} was attached by release 0.1, which does not support readers")]
    Unnumbered(VolumeName),
    #[error(
        "volume {volume} has clients on node {node}, and attaching it read-only would disconnect \
         them or fail their writes"
    )]
    HasClients { volume: VolumeName, node: String },
    #[error("node {node} does not answer: {cause}")]
    ReaderSilent { node: String, cause: QueryError },
    /// `detach` is the command that ends the attachment.
    #[error(
        "the engine of {volume} cannot return to the node that the volume was attached to, because \
         that node was removed"
    )]
    HolderRemoved { volume: VolumeName, detach: String },
}

impl From<Refusal> for ErrorBody {
    fn from(refusal: Refusal) -> Self {
        use ErrorCode::{Conflict, Timeout, Unavailable};
        let error = |code, remedy: &str| Self::new(code, refusal.to_string(), remedy);
        match &refusal {
            Refusal::EngineLimit => {
                error(Conflict, "attach the volume to another node, or detach another volume first")
                    .because(Reason::NoPlace)
            }
            Refusal::StreamLimit { .. } => {
                error(Conflict, "attach the volume to that node, or detach another volume first")
                    .because(Reason::NoPlace)
            }
            Refusal::NoHost(_) => error(Unavailable, "see `holdfast status`"),
            Refusal::Overtaken => error(Conflict, "").because(Reason::Overtaken),
            Refusal::NotServed { .. } => {
                error(Timeout, "the node keeps retrying; see `holdfast status`")
            }
            Refusal::EngineStays { .. } => error(Timeout, "see `holdfast events`"),
            Refusal::RestrictedReader => error(Conflict, "attach a snapshot or a clone to it"),
            Refusal::Unnumbered(_) => error(Conflict, "attach it again on its present node first"),
            Refusal::HasClients { .. } => {
                error(Conflict, "attach it read-only on another node (--node), or stop them first")
                    .because(Reason::InUse)
            }
            Refusal::ReaderSilent { .. } => error(Unavailable, "start it"),
            Refusal::HolderRemoved { detach, .. } => {
                error(Conflict, &format!("run `{detach}`, which disconnects all clients"))
                    .because(Reason::InUse)
            }
        }
    }
}
