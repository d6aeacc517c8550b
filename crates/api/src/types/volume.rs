//! Volumes and their replicas.

use super::{FillStatus, Health, Placement, ScrubStatus};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A volume. What its engine or a replica's node would say is absent while that
/// node does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeStatus {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Its size.
    pub size_bytes: u64,
    /// 512 or 4096.
    pub logical_block_bytes: u32,
    /// For one that is encrypted: names the key that wraps its key.
    #[serde(default)]
    pub wrapped_by: Option<String>,
    /// Whether it lives or is being deleted.
    pub phase: VolumePhase,
    /// `serving`, `detached`, `unreachable`, or what its engine does instead, with the reason.
    pub state: String,
    /// Where it is attached, which is what is wanted and, when `serving`, what is.
    pub attached: Option<Attachment>,
    /// Counts the times that it was taken: grows when it is attached to another node, or after it was detached, and stays
    /// while its engine moves and nodes start again. NBD clients that ask for `NAME@NUMBER` are let in only as long as
    /// it is this one. 0 if it was last attached under an earlier release.
    #[serde(default)]
    pub attachment: u64,
    /// The epoch last granted.
    pub epoch: u64,
    /// Counts the changes of its replica set.
    pub generation: u64,
    /// Replicas wanted.
    pub replicas_wanted: u8,
    /// The set is made smaller than this only by replicas whose log is damaged.
    pub min_replicas: u8,
    /// All up to here is durable on a commit quorum; 0 while no engine says.
    pub commit_lsn: u64,
    /// All up to here is in the store of the replica beside the engine, or, when there
    /// is none, of the one that has most.
    pub applied_lsn: u64,
    /// Client connections.
    pub sessions: u64,
    /// Requests under way.
    pub in_flight: u64,
    /// Since the engine started.
    pub counters: Counters,
    /// Its replicas: members first, then learners.
    pub replicas: Vec<ReplicaStatus>,
    /// Who has it, by machine: told of one volume, not in lists.
    #[serde(default)]
    pub clients: Vec<ClientStatus>,
    /// Nodes that serve it, too, by passing I/O on to its engine.
    #[serde(default)]
    pub relays: Vec<String>,
    /// The node where its engine is going.
    #[serde(default)]
    pub moves_to: Option<String>,
    /// What is wrong with what clients have made of it, for people: told likewise.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Whether it has all the replicas that it should have.
    #[serde(default)]
    pub health: Health,
    /// When its replicas were read and compared: told of one volume that is served, not in lists.
    #[serde(default)]
    pub scrub: Option<ScrubStatus>,
    /// Where its replicas may be.
    #[serde(default)]
    pub placement: Placement,
}

/// The connections from one machine to a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientStatus {
    /// Its address, or `this machine` for that of the node which serves the volume.
    pub machine: String,
    /// For how many seconds there has been one.
    pub present_s: u64,
    /// How many there are.
    pub connections: u64,
    /// The node that passes its I/O on, if that is not the one with the engine.
    #[serde(default)]
    pub through: Option<String>,
}

/// Whether a volume lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VolumePhase {
    /// It lives.
    Active,
    /// Its replicas are being deleted.
    Deleting,
}

/// Where a volume is attached: a wish that its node carries out, again after every restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Attachment {
    /// The name of the node.
    pub node: String,
    /// The name of the node that the volume was given to when it was attached. Its engine may have moved from there to `node`.
    #[serde(default)]
    pub home: String,
    /// The node's NBD URI for this volume; none while the node does not say.
    pub uri: Option<String>,
    /// The node's iSCSI URL for this volume, `iscsi://HOST:PORT/TARGET/0`; none where it serves none.
    #[serde(default)]
    pub iscsi: Option<String>,
    /// Writes are refused.
    pub read_only: bool,
    /// Further nodes can have it at the same time.
    #[serde(default)]
    pub shared: bool,
    /// The nodes that it was given to, each with the number that its clients name in `NAME@NUMBER`.
    #[serde(default)]
    pub users: BTreeMap<String, u64>,
    /// Further nodes that serve the volume read-only, each with its NBD URI if it listens on TCP.
    #[serde(default)]
    pub readers: BTreeMap<String, Option<String>>,
}

/// A replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaStatus {
    /// Its id.
    pub id: String,
    /// The name of its node.
    pub node: String,
    /// The id of its disk.
    pub disk: String,
    /// Counts for quorums; otherwise it is a learner.
    pub voter: bool,
    /// It exists on its disk, as far as the catalogue knows.
    pub ready: bool,
    /// What the engine says of it (`streaming`, `catching-up`, `down` …), or, when none
    /// runs, its node: `idle`, `creating`, `lost`, `unreachable`. A replica that is `at-risk` still
    /// serves from a disk that would not survive a restart.
    pub state: String,
    /// Records that the engine has and it does not hold yet.
    pub lag: Option<u64>,
    /// Last record that it holds.
    pub last_lsn: Option<u64>,
    /// All up to here is in its store.
    pub applied_lsn: Option<u64>,
    /// While it is filled: how far that is. Told of one volume, not in lists.
    #[serde(default)]
    pub fill: Option<FillStatus>,
    /// The node where another one is to take its place.
    #[serde(default)]
    pub moves_to: Option<String>,
}

impl ReplicaStatus {
    /// Whether it counts, and has all that was committed.
    #[must_use]
    pub fn holds_all(&self) -> bool {
        self.voter && matches!(self.state.as_str(), "streaming" | "idle")
    }
}

/// Operation counts of a volume since its engine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Counters {
    /// Reads completed.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Writes completed.
    pub writes: u64,
    /// Bytes written.
    pub write_bytes: u64,
    /// Discards and write-zeroes completed.
    pub discards: u64,
    /// Flushes completed.
    pub flushes: u64,
    /// Requests answered with an error.
    pub errors: u64,
}
