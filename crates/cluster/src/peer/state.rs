//! Everything that a node says about itself, and the request for it (ADR 0127).
//!
//! The fields are tagged, so a new one needs no new query. It must have a default that is right for
//! a node that does not send it.

#[cfg(test)]
mod tests;

use super::{
    CutOffUser, DiskPace, Exceptions, Fault, FaultKind, NodeReport, PathFault, TransferReport,
};
use holdfast_local::space::SpaceReport;
use holdfast_replica::ReplicaLayers;
use holdfast_types::{DiskId, DriveId, NodeId, StripeId, waits::OverdueWait};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use std::collections::BTreeSet;

/// A part of a [`NodeState`]. Each names the field that it fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    Report,
    Spaces,
    SnapshotBytes,
    Layers,
    Exceptions,
    Vitals,
    Faults,
    PathFaults,
    Waits,
    Portals,
    Exposure,
    Transfers,
    /// Only a later release knows the topic.
    #[serde(other)]
    Unknown,
}

impl Topic {
    /// Whether the topic is small, and must arrive despite a wrong MTU or a stalled shard.
    pub fn is_urgent(self) -> bool {
        matches!(self, Self::PathFaults | Self::Waits | Self::Faults | Self::Exposure)
    }
}

/// What a node is asked about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateRequest {
    pub topics: BTreeSet<Topic>,
    /// The stripes that the report and the spaces list. `None` stands for all.
    pub stripes: Option<Vec<StripeId>>,
}

impl StateRequest {
    /// Asks about `topics`, but about no stripe.
    pub fn of(topics: impl IntoIterator<Item = Topic>) -> Self {
        Self { topics: topics.into_iter().collect(), stripes: Some(Vec::new()) }
    }
}

/// A node's state. A field is empty if its topic was not requested, was late, or is unknown to the
/// node's release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    pub report: Option<NodeReport>,
    /// The space of each working disk.
    #[serde(skip)]
    pub spaces: Vec<SpaceReport>,
    /// The bytes that only snapshots hold on each disk.
    pub snapshot_bytes: Vec<(DiskId, u64)>,
    /// The replicas that can share data on each disk.
    pub layers: Vec<(DiskId, Vec<ReplicaLayers>)>,
    pub exceptions: Option<Exceptions>,
    pub vitals: Option<Vitals>,
    /// Why the node is unfit.
    pub faults: Vec<Fault>,
    /// The failing paths from the node to running nodes.
    #[serde(deserialize_with = "known")]
    pub path_faults: Vec<PathFault>,
    pub waits: Option<ClientWaits>,
    pub portals: Option<PortalAddresses>,
    /// Whether the node serves NBD without TLS in a secure cluster. It comes with the portals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nbd_plain: Option<bool>,
    /// Warnings about the listeners that accept unauthenticated connections.
    pub exposure: Vec<String>,
    #[serde(deserialize_with = "known")]
    pub transfers: Vec<TransferReport>,
}

impl NodeState {
    /// Why the node gets no work, if it is unfit. This is the only definition of fitness.
    pub(crate) fn unfit(&self) -> Option<&Fault> {
        self.faults.iter().max_by_key(|it| it.weight())
    }

    /// The fault that users see as the node's metadata fault. A hung store has its own condition.
    pub fn metadata_fault(&self) -> Option<&Fault> {
        self.faults.iter().filter(|it| it.kind != FaultKind::StoreHung).max_by_key(|it| it.weight())
    }

    /// The drives that complete no operation.
    pub(crate) fn hung_drives(&self) -> impl Iterator<Item = DriveId> {
        let paces = self.vitals.iter().flat_map(|it| &it.disk_paces);
        paces.filter(|(_, pace)| pace.is_hung).map(|(drive, _)| *drive)
    }
}

/// The health information that a node has without a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// The peers that renew their leases.
    pub reachable: Vec<NodeId>,
    /// The peers that have been silent for some seconds, with the error of the last connection.
    pub unreachable: Vec<(NodeId, String)>,
    /// The distinct seeds that the node was started with.
    pub seeds: Vec<String>,
    /// The number of client connections that the node allows and the remedy, if all are in use.
    pub connection_limit: Option<(u64, String)>,
    /// The disks with operations in flight, each with the number that it has completed.
    pub busy_disks: Vec<(DriveId, u64)>,
    /// For each recent rebuild on the node, a number that changes whenever it makes progress.
    pub rebuild_marks: Vec<(StripeId, u64)>,
    /// The protocols whose access files the node cannot use, each with the reason.
    pub unusable_files: Vec<(String, String)>,
    /// Some names of volumes that the node's disks hold and the catalogue lacks.
    pub orphans: Vec<String>,
    /// The longest overdue wait for each kind of dependency.
    #[serde(deserialize_with = "known")]
    pub overdue: Vec<OverdueWait>,
    /// The pace of each working disk.
    pub disk_paces: Vec<(DriveId, DiskPace)>,
    /// The restricted nodes of which the node refuses a second process, with its address.
    pub duplicate_nodes: Vec<(NodeId, String)>,
}

impl Vitals {
    /// The mark of a volume's rebuild. One that has not begun may wait for the node's other
    /// rebuilds, so it uses their marks.
    pub fn rebuild_mark(&self, stripe: StripeId) -> u64 {
        let own = self.rebuild_marks.iter().find(|(id, _)| *id == stripe);
        own.map_or_else(|| self.queue_mark(), |(_, mark)| *mark)
    }

    /// A number that changes whenever any of the node's rebuilds makes progress.
    pub fn queue_mark(&self) -> u64 {
        self.rebuild_marks.iter().map(|(_, mark)| *mark).fold(0, u64::wrapping_add)
    }
}

/// The clients that have long waited at a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientWaits {
    /// The longest wait of each stripe, in milliseconds.
    pub longest_ms: Vec<(StripeId, u64)>,
    pub cut_off_users: Vec<CutOffUser>,
}

/// Where a node listens for initiators. Each address is `HOST:PORT`, or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortalAddresses {
    pub iscsi: String,
    pub nvme: String,
}

/// Decodes a list without the items whose kind only a later release knows.
fn known<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<Vec<T>, D::Error> {
    let items = Vec::<serde_json::Value>::deserialize(from)?;
    Ok(items.into_iter().filter_map(|it| serde_json::from_value(it).ok()).collect())
}

/// Embeds a value as JSON in a positional message.
pub(super) mod tagged {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

    pub(crate) fn serialize<S: Serializer>(
        value: &impl Serialize,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_str(&serde_json::to_string(value).map_err(ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: de::DeserializeOwned>(
        from: D,
    ) -> Result<T, D::Error> {
        serde_json::from_str(&String::deserialize(from)?).map_err(de::Error::custom)
    }
}

/// Encodes a state as its tagged fields, followed by the lists that grow with the node's volumes.
pub(super) mod with_lists {
    use super::{NodeState, tagged};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize)]
    struct Sent<'a>(#[serde(with = "tagged")] &'a NodeState);

    #[derive(Deserialize)]
    struct Received(#[serde(with = "tagged")] Box<NodeState>);

    pub(crate) fn serialize<S: Serializer>(state: &NodeState, to: S) -> Result<S::Ok, S::Error> {
        let lists = state.report.as_ref().map(|it| (&it.engines, &it.replicas));
        (Sent(state), lists, &state.spaces).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Box<NodeState>, D::Error> {
        let (Received(mut state), lists, spaces) = Deserialize::deserialize(from)?;
        if let (Some(report), Some(lists)) = (&mut state.report, lists) {
            (report.engines, report.replicas) = lists;
        }
        state.spaces = spaces;
        Ok(state)
    }
}
