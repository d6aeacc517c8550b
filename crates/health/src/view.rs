//! A point-in-time view of the cluster, built from the local catalogue and the nodes' reports.

mod ask;
mod changes;
mod collect;
mod drains;
mod evidence;
mod failover_keys;
mod obstacles;
pub(crate) mod qos;
pub(crate) mod rebuild_progress;
mod restricted;
pub mod search;
mod stripes;
mod suspects;
mod trash;
pub mod usage;

use crate::diagnostics::diagnosis::{Conditions, Evidence};
use holdfast_api::types::{
    Attachment, Cluster, DiskFullness, DiskLimits, DiskStatus, Health, NodeDuty, NodeRole,
    NodeStatus, Placement, ReplicaState, ReplicaStatus, VolumePhase, VolumeState, VolumeStatus,
    ZoneRule,
};
use holdfast_cluster::{
    NodeStates, QUORUM_SILENT_MS_MAX, SILENT_MS,
    peer::{EngineReport, NodeReport, ReplicaReport},
    uri,
};
use holdfast_local::{
    disks::UnopenedDisk,
    space::{SpaceReport, blame_snapshots},
};
use holdfast_meta::{
    Catalogue, Drive, FillLimits, Fullness, LifecyclePhase, MetaStatus, Node, Presence,
    SchedulingState, StripeRef, TagOwner, Volume, ZonePolicy,
};
use holdfast_protect::snapshots;
use holdfast_serving::{
    nvme_paths,
    portals::{self, Portals},
};
use holdfast_types::{DriveId, NodeId, ReplicaId};
use std::{collections::BTreeMap, sync::Arc};

/// A snapshot of the cluster: the locally applied catalogue and the status of each reachable node.
pub struct ClusterView {
    me: Node,
    pub(crate) catalogue: Arc<Catalogue>,
    /// The input of the diagnostic rules, derived from the other fields.
    pub(crate) evidence: Evidence,
    pub conditions: Conditions,
    meta: MetaStatus,
    pub states: NodeStates,
    spaces: BTreeMap<DriveId, SpaceReport<DriveId>>,
    /// The parts without space. Another part of their drive may have some.
    full_parts: Vec<holdfast_types::DiskId>,
    /// The space that only snapshots hold on each disk.
    snapshot_bytes: BTreeMap<DriveId, u64>,
    /// The data in the trash on each drive that is short of space.
    trash_bytes: BTreeMap<DriveId, u64>,
    /// The disks of this node that did not open.
    unopened: Vec<UnopenedDisk>,
    fill_limits: FillLimits,
    /// How long each unreachable node has been silent.
    silent_ms: BTreeMap<NodeId, u64>,
    /// What the leader has heard from each node, if the cluster has compute nodes.
    presence: BTreeMap<NodeId, Presence>,
    /// Where nodes listen for iSCSI initiators.
    portals: Arc<Portals>,
    tls: uri::TlsPolicy,
}

impl ClusterView {
    fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.states.report(node)
    }

    fn metadata_fault(&self, node: NodeId) -> Option<String> {
        self.states.known.get(&node)?.metadata_fault().map(ToString::to_string)
    }

    fn name(&self, node: NodeId) -> String {
        match self.catalogue.node(node) {
            Some(node) => node.name.clone(),
            None if node == self.me.id => self.me.name.clone(),
            None => node.to_string(),
        }
    }

    /// The cluster's id and the state of its metadata group.
    pub fn cluster(&self) -> Cluster {
        Cluster {
            id: self.meta.cluster.map(|id| id.to_string()),
            leader: self.meta.leader.map(|node| self.name(node)),
            term: self.meta.term,
            stale: self
                .evidence
                .stale
                .clone()
                .or_else(|| self.conditions.blind_spot.map(str::to_owned)),
        }
    }

    /// All nodes, by name.
    pub fn nodes(&self) -> Vec<NodeStatus> {
        self.describe_nodes(self.catalogue.all_nodes().collect())
    }

    /// The nodes whose failure matters, by name.
    pub(crate) fn active_nodes(&self) -> Vec<NodeStatus> {
        let nodes = self.catalogue.active_nodes().chain(self.restricted_with_verdict());
        self.describe_nodes(nodes.collect())
    }

    fn describe_nodes<'a>(&'a self, mut known: Vec<&'a Node>) -> Vec<NodeStatus> {
        if self.catalogue.node(self.me.id).is_none() {
            known.push(&self.me);
        }
        let mut all: Vec<_> = known.into_iter().map(|node| self.node(node)).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    fn node(&self, node: &Node) -> NodeStatus {
        let role = if self.meta.leader == Some(node.id) {
            NodeRole::Leader
        } else if self.meta.voters.contains(&node.id) {
            NodeRole::Voter
        } else if self.meta.learners.contains(&node.id) {
            NodeRole::Learner
        } else {
            NodeRole::None
        };
        let (error, presence) = (self.states.errors.get(&node.id), self.presence.get(&node.id));
        // An idle compute node is not queried, so the leader answers for it.
        let version = match self.report(node.id) {
            Some(report) => Some(report.version.clone()),
            None if error.is_some() => None,
            None => {
                presence.filter(|it| it.silent_ms < SILENT_MS).and_then(|it| it.version.clone())
            }
        };
        // This node times the silence only of the nodes with which it renews leases.
        let from_leader = presence
            .map(|it| it.silent_ms)
            .filter(|_| version.is_none() && (node.is_compute || self.me.is_compute));
        NodeStatus {
            id: node.id.to_string(),
            name: node.name.clone(),
            zone: node.zone.clone(),
            peer: node.peer.clone(),
            api: node.api.clone(),
            nbd: node.nbd.clone(),
            iscsi: self.portals.address(self.me.id, node.id).unwrap_or_default(),
            role,
            duty: match self.catalogue.scheduling_state(node.id) {
                SchedulingState::Full => NodeDuty::Full,
                SchedulingState::Cordoned => NodeDuty::Cordoned,
                SchedulingState::Draining => NodeDuty::Draining,
            },
            compute: node.is_compute,
            tie_breaker: node.is_tie_breaker,
            restricted: node.is_restricted(),
            online: version.is_some(),
            error: error.map(ToString::to_string),
            silent_ms: self.silent_ms.get(&node.id).copied().or(from_leader),
            metadata_fault: self.metadata_fault(node.id),
            version,
            tags: self.tags(TagOwner::Node(node.id)),
        }
    }

    /// The tags set directly on a node or a disk.
    fn tags(&self, tag_owner: TagOwner) -> Vec<String> {
        let (declared, given) = self.catalogue.tags(tag_owner);
        declared.union(&given).map(ToString::to_string).collect()
    }

    /// All disks, by node.
    pub fn disks(&self) -> Vec<DiskStatus> {
        let mut all: Vec<DiskStatus> =
            self.catalogue.drives().map(|disk| self.disk(disk)).collect();
        // A disk whose registration was rejected is listed only by its own node.
        if let Some(report) = self.report(self.me.id) {
            let unknown = |disk: &&holdfast_cluster::peer::DiskReport| {
                let drive = disk.disk.drive();
                let first_open =
                    report.disks.iter().map(|it| it.disk).find(|it| it.drive() == drive);
                first_open == Some(disk.disk) && self.catalogue.drive(drive).is_none()
            };
            all.extend(report.disks.iter().filter(unknown).map(|disk| {
                self.disk(&Drive {
                    id: disk.disk.drive(),
                    node: self.me.id,
                    path: disk.path.clone(),
                    capacity_bytes: disk.capacity_bytes,
                    ..Drive::default()
                })
            }));
        }
        all.sort_by(|a, b| (&a.node, &a.path).cmp(&(&b.node, &b.path)));
        all
    }

    fn disk(&self, drive: &Drive) -> DiskStatus {
        let report = self.report(drive.node);
        let live = report.and_then(|report| report.drive(drive.id));
        let live = live.as_ref();

        let missing = report.is_some() && live.is_none();
        // Count replicas that await deletion only on a working disk, because a failed or absent
        // disk never confirms a deletion.
        let works = live.is_some_and(|live| live.failure.is_none());
        let undeleted =
            self.catalogue.dropped().filter(|gone| works && gone.copy.disk.drive() == drive.id);
        DiskStatus {
            id: drive.id.to_string(),
            node: self.name(drive.node),
            path: drive.path.clone(),
            capacity_bytes: drive.capacity_bytes,
            replicas: (self.catalogue.drive_replicas(drive.id) + undeleted.count()) as u64,
            backend: live.map(|live| live.backend.clone()),
            free_bytes: live.map(|live| live.free_bytes),
            available_bytes: self.spaces.get(&drive.id).map(|space| space.free_bytes),
            used_bytes: self.spaces.get(&drive.id).map(|space| space.used_bytes),
            other_bytes: self.spaces.get(&drive.id).map(|it| it.other_bytes(drive.capacity_bytes)),
            wal_free_bytes: live.map(|live| live.wal_free_bytes),
            failure: match live {
                Some(live) => live.failure.clone(),
                None if missing => report
                    .and_then(|report| report.failure_of_open_part(drive.id))
                    .or_else(|| Some(self.why_missing(drive))),
                None => None,
            },
            recovery: live.map(|live| live.recovery.clone().into()),
            tags: self.tags(TagOwner::Disk(drive.id)),
            used_percent: self.spaces.get(&drive.id).map(|space| space.space().percent()),
            fullness: match self.catalogue.drive_fullness(drive.id) {
                Fullness::Normal => DiskFullness::Room,
                Fullness::Nearly => DiskFullness::NearlyFull,
                Fullness::Full => DiskFullness::Full,
            },
            limits: Some(self.limits(drive.id)),
            draining: drive.draining,
            snapshot_bytes: self.snapshot_bytes.get(&drive.id).copied(),
            trash_bytes: self.trash_bytes.get(&drive.id).copied(),
            reserved_bytes: Some(self.catalogue.reserved_bytes(drive.id)).filter(|it| *it > 0),
            provisionable_bytes: self.catalogue.provisionable_bytes(drive),
            space_warning: self.space_warning(drive),
            shards: drive.id.is_divided().then(|| drive.id.parts().len() as u8),
        }
    }

    /// Whether a drive has answered, and is full or nearly full. This also checks the live usage,
    /// because the catalogue learns of a full disk only after some seconds.
    fn is_short(&self, drive: DriveId) -> bool {
        self.spaces.get(&drive).is_some_and(|it| {
            self.catalogue.drive_fullness(drive) != Fullness::Normal
                || it.space().percent() >= self.limits(drive).nearly_full.min(99)
        })
    }

    /// Warns if snapshots are filling a disk.
    fn space_warning(&self, drive: &Drive) -> Option<String> {
        let space = self.spaces.get(&drive.id)?.space();
        let snapshot_bytes =
            self.snapshot_bytes.get(&drive.id).filter(|_| self.is_short(drive.id))?;
        blame_snapshots(space.used_bytes, *snapshot_bytes)
    }

    /// Explains why a disk is not open. Only its own node knows the cause, and records it as an
    /// event.
    fn why_missing(&self, drive: &Drive) -> String {
        let mut here = self.unopened.iter().filter(|_| drive.node == self.me.id);
        match here.find(|unopened| unopened.config.path.as_os_str() == &*drive.path) {
            Some(unopened) => unopened.cause.clone(),
            None => "its node has not opened the disk; see `holdfast events`".to_owned(),
        }
    }

    fn limits(&self, drive: DriveId) -> DiskLimits {
        let own = self.catalogue.fill_limits(drive);
        let FillLimits { nearly_full, full } = own.unwrap_or(self.fill_limits);
        DiskLimits { nearly_full, full, own: own.is_some() }
    }

    /// The volumes that match, by name.
    pub fn volumes(&self, matches: fn(&Volume) -> bool) -> Vec<VolumeStatus> {
        let shown = self.catalogue.volumes().filter(|volume| matches(volume));
        let mut all: Vec<_> = shown.map(|volume| self.status(volume)).collect();
        all.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        all
    }

    fn engine(&self, stripe: StripeRef<'_>) -> Option<&EngineReport> {
        self.report(stripe.volume.attached?.node)?.engine(stripe.id)
    }

    fn replica(&self, node: NodeId, replica: ReplicaId) -> Option<&ReplicaReport> {
        self.report(node)?.replica(replica)
    }

    pub(crate) fn status(&self, volume: &Volume) -> VolumeStatus {
        let sum = self.sum_stripes(volume);
        VolumeStatus {
            health: match volume.phase {
                LifecyclePhase::Active => self.conditions.health(volume.id),
                LifecyclePhase::Deleting => Health::default(),
            },
            conditions: self.conditions.of_volume(volume.id).cloned().collect(),
            name: volume.shown_name(),
            id: volume.shown_id(),
            size_bytes: volume.size_bytes,
            logical_block_bytes: volume.logical_block_bytes,
            stripes: volume.id.is_striped().then(|| volume.id.stripe_count()),
            wrapped_by: self.catalogue.wrapped_key(volume.id).map(holdfast_keys::wrapped_by),
            phase: match volume.phase {
                LifecyclePhase::Active => VolumePhase::Active,
                LifecyclePhase::Deleting => VolumePhase::Deleting,
            },
            state: sum.state,
            attached: volume.attached.map(|attached| Attachment {
                node: self.name(attached.node),
                home: self.name(self.catalogue.attached_node(volume).unwrap_or(attached.node)),
                uri: self.uri(volume, attached.node),
                nvme: nvme_paths::describe(&self.portals, self.me.id, &self.catalogue, volume),
                iscsi: uri::of_target(&portals::target(
                    &self.portals,
                    self.me.id,
                    &self.catalogue,
                    volume,
                )),
                read_only: attached.read_only,
                shared: self.catalogue.is_shared(volume.id),
                users: self
                    .catalogue
                    .users(volume)
                    .into_iter()
                    .map(|(node, by)| (self.name(node), by.get()))
                    .collect(),
                readers: volume
                    .readers
                    .iter()
                    .copied()
                    .map(|node| (self.name(node), self.uri(volume, node)))
                    .collect(),
            }),
            attachment: self.catalogue.attachment_no(volume.id).get(),
            epoch: volume.epoch.get(),
            generation: sum.generation,
            replicas_wanted: volume.settings.replicas,
            min_replicas: volume.min_replicas(),
            commit_lsn: sum.commit_lsn,
            applied_lsn: sum.applied_lsn,
            sessions: sum.sessions,
            in_flight: sum.in_flight,
            counters: sum.counters.into(),
            replicas: sum.replicas,
            clients: Vec::new(),
            relays: self.catalogue.relays(volume.id).map(|node| self.name(node)).collect(),
            moves_to: self.catalogue.moves_to(volume.id).map(|node| self.name(node)),
            notes: Vec::new(),
            scrub: None,
            placement: self.placement(volume),
            backups: holdfast_protect::backups::api::transfers::summary(&self.catalogue, volume),
            origin: volume.cloned_from().map(snapshots::api::status::origin),
            snapshots: self.catalogue.snapshots_of(volume.id).filter(|it| it.is_listed()).count()
                as u32,
            labels: volume.settings.labels.clone(),
            qos: qos::to_api(volume),
            deletion_protection: volume.settings.deletion_protection,
            stay: volume.stay_in_trash(),
        }
    }

    fn placement(&self, volume: &Volume) -> Placement {
        let rules = self.catalogue.placement_rules(volume.id);
        Placement {
            tags: rules.tags.iter().map(ToString::to_string).collect(),
            zones: match rules.zones {
                ZonePolicy::Soft => ZoneRule::Soft,
                ZonePolicy::Hard => ZoneRule::Hard,
            },
            local: self.catalogue.is_local(volume.id),
            spread_group: volume.settings.spread_group.as_ref().map(ToString::to_string),
            reserve: volume.settings.reserve,
            problem: volume.stripes().find_map(|it| Some(self.lasting_obstacle(it)?.to_string())),
        }
    }

    fn uri(&self, volume: &Volume, node: NodeId) -> Option<String> {
        let reported = self.states.known.get(&node).and_then(|it| it.nbd_plain);
        let tls = uri::TlsPolicy { nbd_plain: reported.unwrap_or(self.tls.nbd_plain), ..self.tls };
        tls.advertised_export(&self.catalogue.node(node)?.nbd, volume.name.as_str())
    }

    fn state(&self, stripe: StripeRef<'_>, engine: Option<&EngineReport>) -> VolumeState {
        let Some(attached) = stripe.volume.attached else {
            return match stripe.volume.phase {
                LifecyclePhase::Active if stripe.volume.is_in_trash() => {
                    VolumeState::InTrash(stripe.volume.name.to_string())
                }
                LifecyclePhase::Active if stripe.volume.is_retained() => {
                    VolumeState::Retained(stripe.volume.name.to_string())
                }
                LifecyclePhase::Active => VolumeState::Detached,
                LifecyclePhase::Deleting => VolumeState::Deleting,
            };
        };
        let Some(report) = self.report(attached.node) else { return VolumeState::Unreachable };
        let since = self.catalogue.attachment_generation(stripe.volume.id).map(|it| it.since);
        match (engine, report.obstacle(stripe.id)) {
            (Some(engine), None) if since.is_some_and(|it| engine.epoch <= it) => {
                let reason = "its node still runs the engine of an earlier attachment";
                VolumeState::Attaching(Some(reason.to_owned()))
            }
            (Some(engine), _) if engine.serving => VolumeState::Serving,
            (_, Some(obstacle)) => VolumeState::Attaching(Some(obstacle.to_string())),
            // An engine whose state is `serving` counts as attaching until clients can open the
            // volume.
            (Some(engine), None) if engine.state != VolumeState::Serving => engine.state.clone(),
            (_, None) => VolumeState::Attaching(None),
        }
    }

    fn replica_state(
        &self,
        stripe: StripeRef<'_>,
        copy: &holdfast_meta::ReplicaMember,
    ) -> ReplicaState {
        use ReplicaState::{
            AtRisk, Creating, Deleting, Down, Idle, Joining, Lost, Streaming, Suspect, Unreachable,
        };
        // The voters of a detached volume stay idle while a maintenance engine comes and goes.
        let maintains = || {
            let node =
                stripe.volume.maintenance_node.filter(|_| stripe.set.learners.contains(copy))?;
            self.report(node)?.engine(stripe.id).filter(|it| it.state == VolumeState::Serving)
        };
        let engine = self.engine(stripe).filter(|engine| engine.serving).or_else(maintains);
        let member = engine.and_then(|it| it.members.iter().find(|it| it.replica == copy.replica));
        let seen = member.map(|member| member.state.clone());
        let Some(report) = self.report(copy.node) else {
            // The engine reports `joining` while it retries fencing an unresponsive node. Show that
            // as unreachable, so that it is not mistaken for a rebuild.
            return seen.filter(|state| *state != Joining).unwrap_or(Unreachable);
        };
        let disk_works = report.disks.iter().any(|it| it.disk == copy.disk && it.failure.is_none());
        match (seen, report.replica(copy.replica)) {
            (_, None) if copy.ready => Lost,
            (Some(Streaming), _) if !disk_works => AtRisk,
            (None, _) if !disk_works && report.is_on_surviving_part(copy.replica) => AtRisk,
            (Some(Down), _) if copy.ready => Down,
            _ if !disk_works => Lost,
            (Some(state), _) => state,
            (None, Some(held)) if held.suspect => Suspect,
            (None, Some(_)) if stripe.doubts.contains_key(&copy.replica) => Suspect,
            (None, Some(_)) if stripe.volume.phase == LifecyclePhase::Deleting => Deleting,
            (None, Some(_)) => Idle,
            (None, None) => Creating,
        }
    }

    fn copy(
        &self,
        stripe: StripeRef<'_>,
        copy: &holdfast_meta::ReplicaMember,
        voter: bool,
        engine: Option<&EngineReport>,
    ) -> ReplicaStatus {
        let held = self.replica(copy.node, copy.replica);
        let seen = engine.filter(|engine| engine.serving).and_then(|engine| {
            let member = engine.members.iter().find(|member| member.replica == copy.replica)?;
            Some((engine, member))
        });
        ReplicaStatus {
            id: copy.replica.to_string(),
            node: self.name(copy.node),
            disk: copy.disk.drive().to_string(),
            voter,
            ready: copy.ready,
            stripe: stripe.volume.id.is_striped().then(|| stripe.id.place().index),
            state: self.replica_state(stripe, copy),
            lag: seen
                .map(|(engine, member)| engine.last.get().saturating_sub(member.matched.get())),
            last_lsn: held.map(|held| held.last.get()),
            applied_lsn: held.map(|held| held.applied.get()),
            fill: None,
            used_bytes: self.spaces.get(&copy.disk.drive()).and_then(|space| {
                let at =
                    space.replicas.binary_search_by_key(&copy.replica, |(replica, _)| *replica);
                Some(space.replicas[at.ok()?].1)
            }),
            moves_to: self.catalogue.replica_move(copy.replica).and_then(|wanted| {
                let drive = self.catalogue.drive(wanted.to.drive())?;
                Some(self.name(drive.node))
            }),
        }
    }
}

/// Whether a volume counts in the reports of health.
pub(crate) fn has_health(volume: &Volume) -> bool {
    volume.phase == LifecyclePhase::Active && !volume.is_internal() && !volume.is_in_trash()
}

/// Why this node's catalogue may be out of date and changes are refused, if that is so.
pub fn stale_reason(meta: &MetaStatus) -> Option<String> {
    if meta.cluster.is_none() {
        Some("this node is not part of a cluster yet".to_owned())
    } else if let Some(failed) = &meta.failed {
        Some(format!("the metadata group on this node has failed: {failed}"))
    } else if meta.leader.is_none() {
        Some("this node knows of no leader of the metadata group".to_owned())
    } else {
        let silent = meta.quorum_silent_ms.filter(|ms| *ms > QUORUM_SILENT_MS_MAX);
        silent.map(|ms| format!("a majority of the metadata group has not responded for {ms} ms"))
    }
}
