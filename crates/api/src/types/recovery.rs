//! Recovery of a volume that has permanently lost a majority of its replicas.

use serde::{Deserialize, Serialize};

/// The state of each of a volume's replicas, and what recovering
/// from that replica alone would lose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Recovery {
    /// The name of the volume.
    pub volume: String,
    /// Whether too few replicas are left to know what was committed. Otherwise nothing is lost, and
    /// nothing has to be recovered.
    pub needed: bool,
    /// A one-sentence explanation of `needed`.
    pub reason: String,
    /// The id of the most up-to-date replica that the volume can be recovered from; absent if the
    /// histories have diverged.
    pub best: Option<String>,
    /// Its replicas: members first, then learners, then unlisted ones.
    pub replicas: Vec<RemainingReplica>,
}

/// The state of one replica. Fields that its node reports are absent while that node is
/// unreachable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct RemainingReplica {
    /// Its id.
    pub id: String,
    /// The name of its node.
    pub node: String,
    /// The id of its disk.
    pub disk: String,
    /// Whether it votes in quorums; otherwise it is a learner, or unlisted.
    pub voter: bool,
    /// The replica is on a disk, but the volume no longer lists it. It is usually outdated.
    #[serde(default)]
    pub unlisted: bool,
    /// Why its state is unknown; absent when its node reported it.
    pub error: Option<String>,
    /// The epoch of the last record that it holds.
    pub last_epoch: Option<u64>,
    /// The last record that it holds.
    pub last_lsn: Option<u64>,
    /// The highest LSN that it knows to be committed.
    pub commit_lsn: Option<u64>,
    /// Whether its log still holds every write that it acknowledged.
    pub log_whole: Option<bool>,
    /// What recovering from this replica would lose, in one sentence; absent if it cannot be used.
    pub loss: Option<String>,
    /// The replica or its node was restored to an earlier state.
    #[serde(default)]
    pub rolled_back: bool,
    /// The replica has acknowledged writes without which the volume has continued.
    #[serde(default)]
    pub diverged: bool,
    /// The stripes that may keep another history if this replica's history is chosen.
    #[serde(default)]
    pub mixed_stripes: Vec<u32>,
}

/// The replica that a volume is recovered from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RecoverVolume {
    /// Must be true. Confirms that writes which the chosen replica lacks are permanently lost.
    #[serde(default)]
    pub accept_data_loss: bool,
    /// The replica to recover from, by id or by the name of its node. All others are discarded.
    #[serde(default)]
    pub from: String,
    /// The stripes that may keep another history. Must include the replica's `mixed_stripes`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_mixed_stripes: Vec<u32>,
}
