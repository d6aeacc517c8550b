//! The input of a diagnosis.

use super::{ChangeEvidence, Component, EphemeralEvidence};
use crate::diagnostics::long_waits::{CutOffUsers, LongWaits};
use holdfast_api::types::{
    DiskFullness, FillStatus, ReplicaState, Transfer, VolumeBackups, VolumeQos,
};
use holdfast_cluster::peer::{
    HealthHistory, MapCacheSample, ObstacleKind, PathFault, ProbeReport, Subject, Topic, Vitals,
    VolumeTrace,
};
use holdfast_meta::Catalogue;
use holdfast_types::{DriveId, Lsn, NodeId, StripeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The subject of a diagnosis.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Focus {
    /// The first of [`Evidence::volumes`]. Any others are its further stripes.
    #[default]
    Volume,
    /// The cluster, which has this many volumes.
    Cluster(u64),
}

/// Everything that is known about the subject.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) focus: Focus,
    /// The Unix time of the evidence.
    pub(crate) now_ms: u64,
    pub(crate) history: Arc<HealthHistory>,
    /// It names the nodes that were not asked, such as idle compute nodes.
    pub(crate) catalogue: Arc<Catalogue>,
    /// The node that gathered the evidence.
    pub(crate) me: NodeId,
    /// Why that node has no working metadata group.
    pub(crate) stale: Option<String>,
    /// What keeps that node from finishing its start. It may know a leader nevertheless.
    pub(crate) start_obstacle: Option<String>,
    /// Whether that node's metadata store hangs, while other voters can change the catalogue.
    pub(crate) is_store_hung: bool,
    /// Whether it is full or has failed instead.
    pub(crate) has_store_failed: bool,
    pub(crate) nodes: BTreeMap<NodeId, NodeEvidence>,
    /// The idle compute nodes that have announced failing paths. They are not in `nodes`.
    pub(crate) idle_nodes: BTreeMap<NodeId, NodeEvidence>,
    pub(crate) disks: BTreeMap<DriveId, DiskEvidence>,
    /// What the drives have said about themselves during the probe, from release 0.9 on.
    pub(crate) drive_reports: Vec<(DriveId, holdfast_wire::DriveReport)>,
    /// The number of nodes that have joined but are not in `nodes`: removed ones and idle compute nodes.
    pub(crate) omitted_nodes: usize,
    /// The metadata group has lost changes since it was formed or last recovered.
    pub(crate) is_catalogue_outdated: bool,
    /// The volumes that were examined, by name. The replicas of all others are in sync.
    pub(crate) volumes: Vec<StripeEvidence>,
    pub(crate) long_waits: LongWaits,
    pub(crate) cut_off_users: CutOffUsers,
    /// The restricted nodes that run twice, each with its name and the refused address.
    pub(crate) duplicate_nodes: BTreeMap<NodeId, (String, String)>,
    /// The nodes that were asked for their long waits in vain.
    pub(crate) unknown_waits: Vec<NodeId>,
    /// What responding nodes have left out of their states, because it took too long.
    pub(crate) late_topics: BTreeSet<(NodeId, Topic)>,
    /// The volumes that use a backup target.
    pub(crate) backups: Vec<BackupEvidence>,
    /// The names of the volumes and targets whose tasks in the history are of interest.
    pub(crate) task_names: BTreeMap<Subject, String>,
    /// What an upgrade will change for volumes.
    pub(crate) changes: Vec<ChangeEvidence>,
    pub(crate) only_ephemeral: Vec<EphemeralEvidence>,
    /// The drains that have not finished.
    pub(crate) drains: BTreeMap<Subject, DrainEvidence>,
    /// The rebuilds on the probed nodes.
    pub(crate) rebuilds: Vec<RebuildEvidence>,
    /// The active volumes whose engines run on the probed nodes.
    pub(crate) neighbours: Vec<Neighbour>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct NodeEvidence {
    pub(crate) name: String,
    /// The address at which peers reach the node.
    pub(crate) address: String,
    pub(crate) zone: String,
    /// Absent if the node did not respond, or runs a release before 0.6.
    pub(crate) vitals: Option<Vitals>,
    /// The failing paths from this node to running nodes.
    pub(crate) path_faults: Vec<PathFault>,
    /// Whether the node votes in the metadata group.
    pub(crate) is_voter: bool,
    pub(crate) is_tie_breaker: bool,
    /// Why this node did not respond to the node that gathered the evidence.
    pub(crate) down: Option<String>,
    pub(crate) silent_ms: Option<u64>,
    pub(crate) metadata_fault: Option<String>,
    pub(crate) probe: Option<ProbeReport>,
    /// Empty if the node was not probed, or runs a release before 0.6.
    pub(crate) map_caches: Vec<MapCacheSample>,
    /// The disks that withheld credits for lack of memory during the probe.
    pub(crate) short_of_memory: Vec<DriveId>,
    /// Why the node's probe failed.
    pub(crate) not_probed: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct DiskEvidence {
    pub(crate) node: NodeId,
    pub(crate) path: String,
    pub(crate) replicas: usize,
    pub(crate) failure: Option<String>,
    /// Its node has not reported it as open.
    pub(crate) is_unopened: bool,
    /// It is ephemeral, and its node has found it empty.
    pub(crate) is_wiped: bool,
    pub(crate) used_percent: Option<u8>,
    pub(crate) available_bytes: Option<u64>,
    pub(crate) fullness: DiskFullness,
    /// A warning, if snapshots contribute to the disk's fullness.
    pub(crate) snapshot_warning: Option<String>,
    pub(crate) trash_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct StripeEvidence {
    pub(crate) id: StripeId,
    pub(crate) name: String,
    /// The volume's id and attachment number, as preconditions name them.
    pub(crate) shown_id: String,
    pub(crate) attachment: Option<u64>,
    /// The node that the volume is attached to.
    pub(crate) engine: Option<NodeId>,
    pub(crate) relays: Vec<NodeId>,
    /// The relays and restricted nodes of which the engine's node has not learnt, with their names.
    pub(crate) missed_users: Vec<(NodeId, String)>,
    /// Whether users see the volume. They do not see the cluster's internal volumes.
    pub(crate) is_shown: bool,
    /// Whether the volume is attached for writing.
    pub(crate) is_writable: bool,
    pub(crate) is_reserved: bool,
    pub(crate) awaits_revert: bool,
    /// The indexes of the volume's stripes of which no replica has been found.
    pub(crate) missing_stripes: Vec<u8>,
    /// The volume's state, if it is attached and its engine does not answer requests.
    pub(crate) not_serving: Option<String>,
    /// What keeps it from serving, according to its node.
    pub(crate) obstacle: Option<ObstacleKind>,
    /// Why the volume's NFS share has no server, if it should have one.
    pub(crate) share_error: Option<String>,
    pub(crate) replicas_wanted: usize,
    pub(crate) min_replicas: usize,
    pub(crate) replicas: Vec<ReplicaEvidence>,
    pub(crate) placement_problem: Option<holdfast_meta::placement::Obstacle>,
    /// The node of a detached volume's maintenance engine, if that does not serve yet, and its state.
    pub(crate) waiting_maintenance: Option<(NodeId, String)>,
    pub(crate) qos: VolumeQos,
    /// The nodes that were asked to unwrap the volume's key, each with its error if it could not.
    pub(crate) keys: Vec<(NodeId, Option<String>)>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaEvidence {
    pub(crate) node: NodeId,
    pub(crate) drive: DriveId,
    /// Its part of the drive has no space.
    pub(crate) is_part_full: bool,
    pub(crate) voter: bool,
    pub(crate) state: ReplicaState,
    /// The last LSN in its log.
    pub(crate) last: Option<Lsn>,
    pub(crate) doubt: Option<holdfast_meta::Doubt>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RebuildEvidence {
    pub(crate) stripe: StripeId,
    pub(crate) node: NodeId,
    pub(crate) source: Option<NodeId>,
    pub(crate) progress: FillStatus,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BackupEvidence {
    pub(crate) id: VolumeId,
    pub(crate) name: String,
    pub(crate) backups: VolumeBackups,
    /// Whether the volume is a clone that copies a snapshot, which involves no backup target.
    pub(crate) copies_snapshot: bool,
    pub(crate) transfers: Vec<Transfer>,
}

/// What is left on a node or a disk that is being drained.
#[derive(Clone, Debug, Default)]
pub(crate) struct DrainEvidence {
    pub(crate) replicas: u64,
    pub(crate) engines: u64,
    /// Why a remaining replica or engine cannot be moved.
    pub(crate) obstacle: Option<String>,
}

/// The load of a volume that may compete with the subject.
#[derive(Clone, Debug, Default)]
pub(crate) struct Neighbour {
    pub(crate) volume: VolumeId,
    pub(crate) name: String,
    /// The volume's id and attachment number, as preconditions name them.
    pub(crate) shown_id: String,
    pub(crate) attachment: Option<u64>,
    pub(crate) engine: NodeId,
    /// The shard that runs the volume's engine.
    pub(crate) shard: u16,
    pub(crate) iops: u64,
    pub(crate) bytes_per_s: u64,
}

impl StripeEvidence {
    /// The nodes that the volume's I/O passes through, with repetitions.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let replicas = self.replicas.iter().map(|replica| replica.node);
        self.engine.into_iter().chain(self.relays.iter().copied()).chain(replicas)
    }

    pub(super) fn uses(&self, component: Component) -> bool {
        match component {
            Component::Cluster => false,
            Component::Node(node) => self.nodes().any(|used| used == node),
            Component::Disk(drive) => self.replicas.iter().any(|replica| replica.drive == drive),
        }
    }
}

impl Evidence {
    /// Why the reporting node refuses changes, and its catalogue may be out of date.
    pub(crate) fn why_outdated(&self) -> Option<String> {
        let Some(obstacle) = &self.start_obstacle else { return self.stale.clone() };
        let state = self.stale.as_deref().unwrap_or("this node is still starting");
        Some(format!("{state}: {obstacle}"))
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.down.is_none())
    }

    pub(crate) fn is_late(&self, node: NodeId, topic: Topic) -> bool {
        self.late_topics.contains(&(node, topic))
    }

    /// The volume in focus, represented by its stripe with the fewest replicas in sync.
    pub(super) fn subject_volume(&self) -> Option<&StripeEvidence> {
        let first = self.volumes.first().filter(|_| matches!(self.focus, Focus::Volume))?;
        let stripes = self.volumes.iter().filter(|it| it.id.volume() == first.id.volume());
        stripes.min_by_key(|it| it.in_sync())
    }

    /// Whether a problem at `component` would affect the subject.
    pub(super) fn concerns(&self, component: Component) -> bool {
        self.subject_volume().is_none() || self.volumes.iter().any(|stripe| stripe.uses(component))
    }

    /// The nodes whose problems would affect the subject.
    pub(super) fn concerned_nodes(&self) -> impl Iterator<Item = (&NodeId, &NodeEvidence)> {
        self.nodes.iter().filter(|(id, _)| self.concerns(Component::Node(**id)))
    }

    pub(super) fn name(&self, node: NodeId) -> String {
        let known = self.nodes.get(&node).or_else(|| self.idle_nodes.get(&node));
        let name = known.map(|it| &it.name).or_else(|| Some(&self.catalogue.node(node)?.name));
        name.map_or_else(|| node.to_string(), String::clone)
    }

    /// The names of `nodes`, sorted, such as `a, b and c`.
    pub(super) fn names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let mut names: Vec<String> = nodes.into_iter().map(|node| self.name(node)).collect();
        names.sort();
        names.dedup();
        let last = names.pop().unwrap_or_default();
        if names.is_empty() { last } else { format!("{} and {last}", names.join(", ")) }
    }

    /// A disk as people know it, such as `/srv/disk on node2`.
    pub(super) fn disk_name(&self, id: DriveId) -> String {
        let name = |disk: &DiskEvidence| format!("{} on {}", disk.path, self.name(disk.node));
        self.disks.get(&id).map_or_else(|| id.to_string(), name)
    }

    pub(super) fn probe(&self, node: NodeId) -> Option<&ProbeReport> {
        self.nodes.get(&node)?.probe.as_ref()
    }

    /// The nodes' probes, in the order of their names.
    pub(super) fn probes(&self) -> impl Iterator<Item = (NodeId, &ProbeReport)> {
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_key(|(_, node)| &node.name);
        nodes.into_iter().filter_map(|(id, node)| Some((*id, node.probe.as_ref()?)))
    }

    pub(super) fn trace(&self, volume: &StripeEvidence) -> Option<&VolumeTrace> {
        self.probe(volume.engine?)?.volumes.iter().find(|trace| trace.volume == volume.id.volume())
    }
}
