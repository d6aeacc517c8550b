//! Volumes and their replicas.

use super::{
    CloneOrigin, Condition, FillStatus, Health, Placement, ReplicaState, ScrubStatus,
    VolumeBackups, VolumeQos, VolumeState,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A volume. Fields that its engine or a replica's node reports are absent while that node is
/// unreachable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct VolumeStatus {
    /// The volume's name.
    pub name: String,
    /// The volume's id.
    pub id: String,
    /// The volume's size.
    pub size_bytes: u64,
    /// 512 or 4096.
    pub logical_block_bytes: u32,
    /// The number of stripes, if the volume has several. Each has `replicas_wanted` replicas, and the
    /// volume's LSNs are the sums of theirs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stripes: Option<u8>,
    /// For an encrypted volume, identifies the wrapping key that protects its key.
    #[serde(default)]
    pub wrapped_by: Option<String>,
    /// Whether it is active or being deleted.
    pub phase: VolumePhase,
    /// `serving`, `detached`, `unreachable`, or another state of its engine, with the reason.
    #[cfg_attr(test, schema(value_type = String))]
    pub state: VolumeState,
    /// The desired attachment, which is in effect when `state` is `serving`.
    pub attached: Option<Attachment>,
    /// The attachment number. It increases when the volume is attached to another node or after a
    /// detach, and is unchanged by engine moves and node restarts. NBD clients that request
    /// `NAME@NUMBER` are admitted only while the number matches. It is 0 if the volume was last
    /// attached under an earlier release.
    #[serde(default)]
    pub attachment: u64,
    /// The epoch last granted.
    pub epoch: u64,
    /// The generation of its replica set, which each change increments.
    pub generation: u64,
    /// The desired number of replicas.
    pub replicas_wanted: u8,
    /// The minimum size of the replica set. Only the removal of replicas with a damaged log shrinks
    /// it further.
    pub min_replicas: u8,
    /// All writes up to this LSN are durable on a commit quorum; 0 while no engine reports it.
    pub commit_lsn: u64,
    /// All writes up to this LSN are applied on the engine's local replica or, if there is none, on
    /// the most advanced replica.
    pub applied_lsn: u64,
    /// Client connections.
    pub sessions: u64,
    /// In-flight requests.
    pub in_flight: u64,
    /// Operation counts since the engine started.
    pub counters: Counters,
    /// The volume's replicas: members first, then learners.
    pub replicas: Vec<ReplicaStatus>,
    /// The volume's clients, grouped by machine. Reported for a single volume, not in lists.
    #[serde(default)]
    pub clients: Vec<ClientStatus>,
    /// Additional nodes that serve it by forwarding I/O to its engine.
    #[serde(default)]
    pub relays: Vec<String>,
    /// The node that its engine is moving to.
    #[serde(default)]
    pub moves_to: Option<String>,
    /// Human-readable warnings about what clients have stored on it. Reported for a single volume,
    /// not in lists.
    #[serde(default)]
    pub notes: Vec<String>,
    /// A summary of its conditions about availability and redundancy.
    #[serde(default)]
    pub health: Health,
    /// The conditions whose subject it is, the worst first.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The volume's scrub status. Reported for a single served volume, not in lists.
    #[serde(default)]
    pub scrub: Option<ScrubStatus>,
    /// The placement rules for its replicas.
    #[serde(default)]
    pub placement: Placement,
    /// The volume's source, if it is a clone or the export of a snapshot.
    #[serde(default)]
    pub origin: Option<CloneOrigin>,
    /// The number of its snapshots.
    #[serde(default)]
    pub snapshots: u32,
    /// The volume's labels. A volume from Kubernetes has `kubernetes-namespace`, `kubernetes-claim`,
    /// `kubernetes-objects` and, while pods use it, `kubernetes-pods`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The volume's backups, its protection, and whether it is being restored or is a standby.
    #[serde(default)]
    pub backups: VolumeBackups,
    /// The volume's limits and weight.
    #[serde(default)]
    pub qos: VolumeQos,
    /// Whether the cluster refuses to delete the volume.
    #[serde(default)]
    pub deletion_protection: bool,
    /// The number of its stay in the trash, if it is there. See [`PurgeVolume`](super::PurgeVolume).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stay: Option<u32>,
}

/// The connections from one machine to a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct ClientStatus {
    /// The machine's address, or `this machine` for the node that serves the volume.
    pub machine: String,
    /// For how many seconds the machine has been connected.
    pub present_s: u64,
    /// The number of connections.
    pub connections: u64,
    /// The node that relays its I/O, unless it is connected to the engine's node.
    #[serde(default)]
    pub through: Option<String>,
}

/// A volume's lifecycle phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum VolumePhase {
    /// The volume exists and is not being deleted.
    #[default]
    Active,
    /// Its replicas are being deleted.
    Deleting,
}

/// A volume as an NVMe/TCP subsystem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NvmeSubsystem {
    /// The subsystem's NVMe Qualified Name.
    pub nqn: String,
    /// The nodes that serve it, starting with the engine's node.
    pub paths: Vec<NvmePath>,
}

/// The address at which a node serves NVMe/TCP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NvmePath {
    /// An IP address or a host name.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// A volume's desired attachment, which its node restores after every restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Attachment {
    /// The name of the node.
    pub node: String,
    /// The name of the node that the volume was originally attached to. Its engine may have moved
    /// from there to `node`.
    #[serde(default)]
    pub home: String,
    /// The node's NBD URI for this volume; absent while the node does not report one.
    pub uri: Option<String>,
    /// The node's iSCSI URL for this volume, `iscsi://HOST:PORT/TARGET/0`; absent if the node does
    /// not serve it over iSCSI.
    #[serde(default)]
    pub iscsi: Option<String>,
    /// How NVMe/TCP hosts connect; absent if no node serves the volume over NVMe.
    #[serde(default)]
    pub nvme: Option<NvmeSubsystem>,
    /// Writes are refused.
    pub read_only: bool,
    /// Whether several nodes can use the volume at the same time.
    #[serde(default)]
    pub shared: bool,
    /// The nodes that it is attached to, each with the number that its clients use in
    /// `NAME@NUMBER`.
    #[serde(default)]
    pub users: BTreeMap<String, u64>,
    /// Further nodes that serve the volume read-only, each with its NBD URI if it listens on TCP.
    #[serde(default)]
    pub readers: BTreeMap<String, Option<String>>,
}

impl Attachment {
    /// The names of the nodes that use the volume, for a message. Its engine may be elsewhere.
    #[must_use]
    pub fn user_names(&self) -> String {
        let names: Vec<&str> = self.users.keys().map(String::as_str).collect();
        if names.is_empty() { self.node.clone() } else { names.join(", ") }
    }
}

/// A replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct ReplicaStatus {
    /// The replica's id.
    pub id: String,
    /// The name of its node.
    pub node: String,
    /// The id of its disk.
    pub disk: String,
    /// Whether it votes in quorums; otherwise it is a learner.
    pub voter: bool,
    /// The stripe that the replica holds, from 0, if the volume has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stripe: Option<u8>,
    /// Whether the catalogue records the replica as created on its disk.
    pub ready: bool,
    /// The replica's state according to the engine (`streaming`, `catching-up`, `down` …) or, when none runs,
    /// according to its node: `idle`, `creating`, `lost`, `unreachable`. A replica that is
    /// `at-risk` still serves from a disk that cannot be reopened after a restart.
    #[cfg_attr(test, schema(value_type = String))]
    pub state: ReplicaState,
    /// The number of records by which it trails the engine.
    pub lag: Option<u64>,
    /// Last record that it holds.
    pub last_lsn: Option<u64>,
    /// All writes up to this LSN are applied to its store.
    pub applied_lsn: Option<u64>,
    /// The progress of its rebuild, if one is running. Reported for a single volume, not in lists.
    #[serde(default)]
    pub fill: Option<FillStatus>,
    /// The node that it is scheduled to move to.
    #[serde(default)]
    pub moves_to: Option<String>,
    /// The data of the replica and its snapshots, without what is only in the write-ahead log. Shared
    /// data counts once on each disk. Absent while its node or disk is unavailable.
    #[serde(default)]
    pub used_bytes: Option<u64>,
}

impl ReplicaStatus {
    /// Whether the replica is in sync: it votes and holds every committed write.
    #[must_use]
    pub fn holds_all(&self) -> bool {
        self.voter && self.state.is_current()
    }
}

/// Operation counts of a volume since its engine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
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

impl VolumeStatus {
    /// The volume as each of its stripes sees it, with only that stripe's replicas. A quorum is
    /// counted within a stripe.
    pub fn by_stripe(&self) -> impl Iterator<Item = Self> {
        (0..self.stripes.unwrap_or(1)).map(|index| {
            let mut stripe = Self { stripes: None, ..self.clone() };
            stripe.replicas.retain_mut(|replica| replica.stripe.take().unwrap_or(0) == index);
            stripe
        })
    }

    /// The number of replicas that are in sync, in the stripe that has the fewest. An unreachable
    /// replica may still vote, but is not in sync.
    #[must_use]
    pub fn replicas_in_sync(&self) -> usize {
        self.by_stripe()
            .map(|it| it.replicas.iter().filter(|it| it.holds_all()).count())
            .min()
            .unwrap_or(0)
    }
}
