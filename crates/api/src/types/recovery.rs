//! What is left of a volume, and going on from it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /v1/volumes/{name}/recover`: what there is in each of a volume's replicas, and what would be lost
/// if the volume went on from that one alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Recovery {
    /// The volume.
    pub volume: String,
    /// Whether too few replicas are left to know what was committed. Otherwise nothing is lost, and
    /// nothing has to be recovered.
    pub needed: bool,
    /// Why, in one sentence.
    pub reason: String,
    /// The id of the replica that goes furthest, of those that the volume could go on from.
    pub best: Option<String>,
    /// Its replicas: members first, then learners, then unlisted ones.
    pub replicas: Vec<RemainingReplica>,
}

/// What there is in one replica. What only its node knows is absent while that does not say.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemainingReplica {
    /// Its id.
    pub id: String,
    /// The name of its node.
    pub node: String,
    /// The id of its disk.
    pub disk: String,
    /// Counts for quorums; otherwise it is a learner, or unlisted.
    pub voter: bool,
    /// The replica is on a disk, but the volume no longer lists it. It is usually outdated.
    #[serde(default)]
    pub unlisted: bool,
    /// Why nothing is known of it; none when its node says what it holds.
    pub error: Option<String>,
    /// The epoch of the last record that it holds.
    pub last_epoch: Option<u64>,
    /// The last record that it holds.
    pub last_lsn: Option<u64>,
    /// It knows that all up to here was committed.
    pub commit_lsn: Option<u64>,
    /// Its log has all that it ever acknowledged.
    pub log_whole: Option<bool>,
    /// What would be lost when the volume goes on from it, in one sentence; none when it cannot.
    pub loss: Option<String>,
}

/// `POST /v1/volumes/{name}/recover`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoverVolume {
    /// What this replica does not hold is lost for good. Without this nothing is done.
    #[serde(default)]
    pub accept_data_loss: bool,
    /// The replica that the volume goes on from: its id, or the name of its node. All others are given up.
    #[serde(default)]
    pub from: String,
}
