//! Asks the nodes for a view. This is the only collector of health (ADR 0072).

use super::{ClusterView, has_health, suspects};
use crate::{
    api::{backups::transfers, diagnostics::ask, errors, snapshots},
    cluster::{Cluster, REPORT_MAX, SCOPE_VOLUMES_MAX, Scope},
    context::NodeContext,
    controllers::repair::RepairController,
    diagnostics::diagnosis::{Conditions, DrainEvidence, Evidence, Focus},
    frontends::portals,
    peer::{DiagnosticsQuery, DiagnosticsResponse, Subject, Vitals},
};
use futures_util::future::join_all;
use holdfast_api::types::{ErrorBody, VolumeStatus};
use holdfast_meta::{
    Catalogue, Node, SchedulingState, TagOwner, Volume, repair_controller::preview,
};
use holdfast_types::{NodeId, VolumeId};
use std::{collections::BTreeMap, sync::Arc};

impl ClusterView {
    /// Asks every node about all of its volumes.
    pub(in crate::api) async fn collect(context: &NodeContext) -> Self {
        let catalogue = context.cluster.catalogue();
        let volumes: Vec<_> = catalogue.volumes().collect();
        Self::with_conditions(context, &catalogue, &volumes, true).await
    }

    /// Finds the same conditions as [`Self::collect`], but asks only about the volumes that may
    /// have a condition, and about `also`. The view cannot describe other volumes.
    pub(in crate::api) async fn of_health(context: &NodeContext, also: &[VolumeId]) -> Self {
        let mut ids = suspects::find(&context.cluster).await;
        ids.extend(also);
        let catalogue = context.cluster.catalogue();
        let volumes: Vec<_> = ids.iter().filter_map(|id| catalogue.volume(*id)).collect();
        Self::with_conditions(context, &catalogue, &volumes, true).await
    }

    /// Finds the conditions of one volume, and of the nodes and disks that it depends on.
    pub(in crate::api) async fn around(context: &NodeContext, volume: &Volume) -> Self {
        Self::with_conditions(context, &context.cluster.catalogue(), &[volume], false).await
    }

    /// Asks every node about itself and its disks. The view has no volumes and no conditions.
    pub(in crate::api) async fn without_volumes(context: &NodeContext) -> Self {
        let catalogue = context.cluster.catalogue();
        Self::of_cluster(
            context,
            catalogue.clone(),
            &Scope::disks(all_nodes(&context.cluster, &catalogue)),
        )
        .await
    }

    /// Describes one volume, and asks only the nodes that have its engine or a replica.
    pub(in crate::api) async fn volume(
        context: &NodeContext,
        name: &str,
    ) -> Result<VolumeStatus, ErrorBody> {
        let catalogue = context.cluster.catalogue();
        let without_view = snapshots::views::placeholder(&catalogue, name);
        let volume = catalogue.find_volume(name).or(without_view.as_ref());
        let volume = volume.ok_or_else(|| errors::no_volume(name))?;
        let serving = Some(volume.serving_nodes().collect());
        let status = Self::of_volumes(context, &catalogue, &[volume], serving).await.status(volume);
        Ok(match without_view {
            Some(_) => VolumeStatus {
                attachment: 0,
                relays: Vec::new(),
                moves_to: None,
                snapshots: 0,
                ..status
            },
            None => status,
        })
    }

    /// Describes some volumes of `catalogue`, and asks only about them.
    pub(in crate::api) async fn some_volumes(
        context: &NodeContext,
        catalogue: &Arc<Catalogue>,
        volumes: &[&Volume],
    ) -> Vec<VolumeStatus> {
        let view = Self::of_volumes(context, catalogue, volumes, None).await;
        volumes.iter().map(|volume| view.status(volume)).collect()
    }

    /// Only the conditions of `volumes` are complete in this view.
    async fn of_volumes(
        context: &NodeContext,
        catalogue: &Arc<Catalogue>,
        volumes: &[&Volume],
        portals_of: Option<Vec<NodeId>>,
    ) -> Self {
        let scope = volumes.iter().fold(Scope::default(), |all, it| all.with_volume(catalogue, it));
        let portals_of = portals_of.unwrap_or_else(|| scope.nodes().collect());
        let (view, transfers) = tokio::join!(
            Self::of_scope(context, catalogue.clone(), &scope, portals_of),
            transfers::of_volumes(&context.cluster, catalogue, volumes)
        );
        let evidence = view.to_evidence(context, volumes, Some(volumes), transfers);
        view.diagnosed(Evidence { focus: Focus::Cluster(volumes.len() as u64), ..evidence })
    }

    /// Examines all nodes and disks, and the replicas of `volumes`. With `is_whole`, the backups and
    /// tasks of the other volumes count too.
    async fn with_conditions(
        context: &NodeContext,
        catalogue: &Arc<Catalogue>,
        volumes: &[&Volume],
        is_whole: bool,
    ) -> Self {
        let scope =
            match volumes.len() > SCOPE_VOLUMES_MAX || volumes.len() == catalogue.volume_count() {
                true => Scope::everything(all_nodes(&context.cluster, catalogue)),
                false => {
                    let nodes = Scope::disks(all_nodes(&context.cluster, catalogue));
                    volumes.iter().fold(nodes, |scope, it| scope.with_volume(catalogue, it))
                }
            };
        let only = (!is_whole).then_some(volumes);
        let with_backups =
            only.map_or_else(|| catalogue.volumes_with_backups().collect(), <[_]>::to_vec);
        let vitals: Vec<_> = scope.nodes().map(|node| vitals(&context.cluster, node)).collect();
        let (view, transfers, drains, vitals) = tokio::join!(
            Box::pin(Self::of_cluster(context, catalogue.clone(), &scope)),
            transfers::of_volumes(&context.cluster, catalogue, &with_backups),
            Box::pin(drains(context, catalogue)),
            join_all(vitals)
        );
        let mut evidence =
            Evidence { drains, ..view.to_evidence(context, volumes, only, transfers) };
        for (node, vitals) in vitals.into_iter().flatten() {
            evidence.nodes.entry(node).and_modify(|node| node.vitals = Some(vitals));
        }
        if is_whole {
            evidence.focus =
                Focus::Cluster(catalogue.volumes().filter(|it| has_health(it)).count() as u64);
        }
        view.diagnosed(evidence)
    }

    fn diagnosed(self, evidence: Evidence) -> Self {
        Self { conditions: Conditions::of(&evidence), evidence, ..self }
    }

    async fn of_cluster(context: &NodeContext, catalogue: Arc<Catalogue>, scope: &Scope) -> Self {
        let nodes: Vec<NodeId> = scope.nodes().collect();
        let has_compute = catalogue.nodes().any(|node| node.is_compute);
        let presence = async {
            match has_compute {
                true => context.cluster.meta.presence(REPORT_MAX).await,
                false => BTreeMap::new(),
            }
        };
        let (view, snapshot_bytes, metadata_faults, presence) = tokio::join!(
            Self::of_scope(context, catalogue, scope, nodes.clone()),
            context.cluster.snapshot_space(nodes.clone()),
            context.cluster.metadata_faults(nodes),
            presence
        );
        Self { snapshot_bytes, metadata_faults, presence, ..view }
    }

    async fn of_scope(
        context: &NodeContext,
        catalogue: Arc<Catalogue>,
        scope: &Scope,
        portals_of: Vec<NodeId>,
    ) -> Self {
        let (reports, mut spaces, ()) = tokio::join!(
            context.cluster.try_reports(scope),
            context.cluster.disk_space(scope),
            portals::refresh(&context.cluster, &context.portals, portals_of)
        );
        spaces.iter_mut().for_each(|space| space.replicas.sort_unstable());
        let mut silent_ms = BTreeMap::new();
        for (node, report) in &reports {
            if report.is_err()
                && let Some(ms) = context.cluster.silent_ms(*node).await
            {
                silent_ms.insert(*node, ms);
            }
        }
        Self {
            me: Node {
                is_compute: context.cluster.meta.is_compute(),
                ..Node::from((*context.cluster.me).clone())
            },
            presence: BTreeMap::new(),
            meta: context.cluster.meta.status(),
            reports,
            spaces: spaces.into_iter().map(|space| (space.disk, space)).collect(),
            snapshot_bytes: BTreeMap::new(),
            unopened: context.disks.unopened(),
            fill_limits: context.rules.fill_limits,
            metadata_faults: BTreeMap::new(),
            silent_ms,
            evidence: Evidence::default(),
            conditions: Conditions::default(),
            portals: context.portals.clone(),
            catalogue,
        }
    }
}

/// The active nodes, and this node even before it has registered.
fn all_nodes(cluster: &Cluster, catalogue: &Catalogue) -> impl Iterator<Item = NodeId> {
    catalogue.active_nodes().map(|node| node.id).chain([cluster.me.id])
}

async fn vitals(cluster: &Cluster, node: NodeId) -> Option<(NodeId, Vitals)> {
    match ask(cluster, node, DiagnosticsQuery::Vitals, REPORT_MAX).await {
        Ok(DiagnosticsResponse::Vitals(vitals)) => Some((node, vitals)),
        _ => None,
    }
}

/// Asks the repair controller's planner about each drain that has something left to move.
async fn drains(context: &NodeContext, catalogue: &Catalogue) -> BTreeMap<Subject, DrainEvidence> {
    let mut left = BTreeMap::<TagOwner, DrainEvidence>::new();
    for node in catalogue.nodes().filter(|it| it.scheduling_state == SchedulingState::Draining) {
        left.entry(TagOwner::Node(node.id)).or_default().engines =
            catalogue.engine_count(node.id) as u64;
    }
    for disk in catalogue.disks() {
        let replicas = catalogue.disk_totals(disk.id).volumes as u64;
        left.entry(TagOwner::Node(disk.node)).and_modify(|drain| drain.replicas += replicas);
        if catalogue.is_draining(disk.id) {
            left.entry(TagOwner::Disk(disk.id)).or_default().replicas = replicas;
        }
    }
    left.retain(|_, drain| drain.replicas + drain.engines > 0);
    if left.is_empty() {
        return BTreeMap::new();
    }
    let observed =
        RepairController::observe_cluster(&context.cluster, context.rules, catalogue).await;
    let planned = left.into_iter().map(|(target, drain)| {
        let stuck = preview::drain(catalogue, &observed, context.rules, target).stuck;
        // Ignore volumes whose engine is moving, because a handover makes them briefly unavailable.
        let obstacle = stuck.into_iter().find_map(|(id, reason)| {
            let volume = catalogue.volume(id).filter(|it| it.engine_move.is_none())?;
            Some(format!("volume {} cannot move: {reason}", volume.name))
        });
        let subject = match target {
            TagOwner::Node(id) => Subject::Node(id),
            TagOwner::Disk(id) => Subject::Disk(id),
        };
        (subject, DrainEvidence { obstacle, ..drain })
    });
    planned.collect()
}
