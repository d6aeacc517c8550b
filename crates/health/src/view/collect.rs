//! Builds the view that each kind of request needs. This is the only collector of health (ADR 0072).
//!
//! The views differ in which nodes they ask, and in which conditions they find:
//!
//! | View | Asks | Finds the conditions of |
//! |---|---|---|
//! | `collect` | Every node, about everything | The cluster |
//! | `of_health` | Every node, about the volumes that may be unhealthy | The cluster |
//! | `around` | Every node, about one volume | That volume, and all nodes and disks |
//! | `volume`, `describe` | The volumes' nodes | Those volumes |
//! | `without_volumes` | Every node, about its disks | Nothing |

use super::{ClusterView, drains, failover_keys, has_health, suspects};
use crate::{
    context::HealthContext,
    diagnostics::{
        diagnosis::{Conditions, Evidence, Focus},
        long_waits,
    },
};
use holdfast_api::types::{ErrorBody, ReplicaState, VolumeStatus};
use holdfast_cluster::{
    Cluster, SCOPE_VOLUMES_MAX, Scope,
    api::errors,
    peer::{StateRequest, Topic},
};
use holdfast_meta::{Catalogue, Volume};
use holdfast_protect::{backups::api::transfers, snapshots};
use holdfast_types::{NodeId, VolumeId};
use holdfast_volumes::repair;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl ClusterView {
    /// Describes every node, disk and volume.
    pub async fn collect(context: &HealthContext) -> Self {
        let catalogue = context.cluster.catalogue();
        let volumes: Vec<_> = catalogue.volumes().collect();
        Self::examine(context, &catalogue, &volumes, Focus::Cluster(volume_count(&catalogue))).await
    }

    /// Finds the same conditions as [`Self::collect`] at less cost. The view can describe only the
    /// volumes that have a condition, and those in `also`.
    pub(crate) async fn of_health(context: &HealthContext, also: &[VolumeId]) -> Self {
        let mut ids = suspects::find(&context.cluster).await;
        ids.extend(also);
        let (lost_keys, catalogue) =
            (context.serving.security.lost_keys().await, context.cluster.catalogue());
        let keyless = catalogue.volumes().filter(|it| lost_keys.refusals(&catalogue, it).is_some());
        ids.extend(keyless.map(|it| it.id));
        let volumes: Vec<_> = ids.iter().filter_map(|id| catalogue.volume(*id)).collect();
        Self::examine(context, &catalogue, &volumes, Focus::Cluster(volume_count(&catalogue))).await
    }

    /// Finds the conditions of one volume, and of the nodes and disks that it depends on.
    pub(crate) async fn around(context: &HealthContext, volume: &Volume) -> Self {
        Self::examine(context, &context.cluster.catalogue(), &[volume], Focus::Volume).await
    }

    /// Describes the nodes and disks.
    pub async fn without_volumes(context: &HealthContext) -> Self {
        let catalogue = context.cluster.catalogue();
        let scope = scope_of_cluster(&context.cluster, &catalogue, None);
        Self::ask_with_details(context, &catalogue, &scope, &[]).await
    }

    /// Describes the volume, or the snapshot, with this name.
    pub async fn volume(context: &HealthContext, name: &str) -> Result<VolumeStatus, ErrorBody> {
        let catalogue = context.cluster.catalogue();
        // A snapshot that has no view is described by a placeholder with its volume's id.
        let placeholder = snapshots::api::views::placeholder(&catalogue, name);
        let volume = catalogue.find_volume(name).or(placeholder.as_ref());
        let volume = volume.ok_or_else(|| errors::no_volume(name))?;
        let status = Self::describe(context, &catalogue, &[volume], None).await.status(volume);
        if placeholder.is_none() {
            return Ok(status);
        }
        // These fields were looked up by id, so they belong to the snapshot's volume.
        let relays = Vec::new();
        Ok(VolumeStatus { attachment: 0, relays, moves_to: None, snapshots: 0, ..status })
    }

    /// Asks only the nodes of `volumes`, so no other conditions are complete. A view for a
    /// `restricted` node ignores the paths of the other restricted nodes.
    pub(super) async fn describe(
        context: &HealthContext,
        catalogue: &Arc<Catalogue>,
        volumes: &[&Volume],
        restricted: Option<NodeId>,
    ) -> Self {
        let (requests, serving) = requests_about(catalogue, volumes, context.cluster.me.id);
        let (view, transfers) = tokio::join!(
            Self::ask(context, catalogue, requests),
            transfers::of_volumes(&context.cluster, catalogue, volumes, None),
        );
        let mut evidence = view.to_evidence(context, volumes, Some(volumes), transfers);
        evidence.focus = Focus::Cluster(volumes.len() as u64);
        long_waits::add(&mut evidence, catalogue, &view.states, serving);
        view.limit_to_volumes(&mut evidence, restricted);
        view.with_conditions(context, evidence).await
    }

    fn limit_to_volumes(&self, evidence: &mut Evidence, restricted: Option<NodeId>) {
        evidence.cut_off_users.retain(|_, users| {
            users.retain(|user| restricted.is_none_or(|node| node == user.0));
            !users.is_empty()
        });
        for volume in &mut evidence.volumes {
            volume.missed_users.retain(|user| restricted.is_none_or(|node| node == user.0));
        }
        // The paths show whether the silent nodes are down, or this node is cut off from them.
        // They also show why a replica is not created.
        let mut replicas = evidence.volumes.iter().flat_map(|it| &it.replicas);
        let is_creating = replicas.any(|it| it.state == ReplicaState::Creating);
        if !is_creating && evidence.unknown_waits.is_empty() && self.states.errors.is_empty() {
            evidence.nodes.values_mut().for_each(|it| it.path_faults.clear());
        }
    }

    /// Examines all nodes, disks and drains, and the replicas of `volumes`. With a `focus` on the
    /// cluster, it also examines the backups and tasks of all other volumes.
    async fn examine(
        context: &HealthContext,
        catalogue: &Arc<Catalogue>,
        volumes: &[&Volume],
        focus: Focus,
    ) -> Self {
        let cluster = &context.cluster;
        let only = matches!(focus, Focus::Volume).then_some(volumes);
        let drains = drains::remaining(catalogue);
        let scope = scope_of_cluster(cluster, catalogue, Some(volumes));
        let Examination { scope, topics, with_backups, has_transfers } =
            plan_examination(catalogue, scope, only, !drains.is_empty());
        let view = Box::pin(Self::ask_with_details(context, catalogue, &scope, &topics)).await;
        let known = has_transfers.then_some(&view.states);
        let transfers = transfers::of_volumes(cluster, catalogue, &with_backups, known).await;
        let drains = drains::with_obstacles(context, catalogue, &view.states, drains);
        let mut evidence =
            Evidence { focus, drains, ..view.to_evidence(context, volumes, only, transfers) };
        long_waits::add(&mut evidence, catalogue, &view.states, scope.nodes());
        if only.is_none() {
            Box::pin(failover_keys::check(cluster, catalogue, &mut evidence)).await;
        }
        view.with_conditions(context, evidence).await
    }

    async fn with_conditions(self, context: &HealthContext, mut evidence: Evidence) -> Self {
        let (cluster, lost_keys) = (&context.cluster, context.serving.security.lost_keys().await);
        for stripe in &mut evidence.volumes {
            let record = self.catalogue.volume(stripe.id.volume());
            if let Some(refusals) = record.and_then(|it| lost_keys.refusals(&self.catalogue, it)) {
                stripe.keys =
                    refusals.iter().map(|(node, why)| (*node, Some(why.clone()))).collect();
            }
            let engine = stripe.engine.and_then(|node| evidence.nodes.get(&node));
            if engine.is_some_and(|it| it.down.is_none())
                && cluster.was_just_handed_over(stripe.id.volume())
            {
                stripe.not_serving = None;
            }
        }
        Self { conditions: Conditions::of(&evidence), evidence, ..self }
    }
}

/// The requests that describe `volumes`, and the nodes at which their clients may wait.
fn requests_about(
    catalogue: &Catalogue,
    volumes: &[&Volume],
    me: NodeId,
) -> (BTreeMap<NodeId, StateRequest>, BTreeSet<NodeId>) {
    let serving: BTreeSet<_> =
        volumes.iter().flat_map(|it| it.serving_nodes()).chain([me]).collect();
    let topics = [Topic::Report, Topic::Spaces, Topic::PathFaults, Topic::Portals];
    let mut requests = with_volumes(Scope::default(), catalogue, volumes).requests(&topics);
    for node in &serving {
        let request = requests.entry(*node).or_insert_with(|| StateRequest::of([]));
        request.topics.extend([Topic::Waits, Topic::Portals]);
        request.topics.extend((*node == me).then_some(Topic::PathFaults));
    }
    (requests, serving)
}

/// Whom and what to ask beyond the details of nodes and disks.
struct Examination<'a> {
    scope: Scope,
    topics: Vec<Topic>,
    /// The volumes whose transfers are described.
    with_backups: Vec<&'a Volume>,
    /// Whether the answers to `topics` include those transfers.
    has_transfers: bool,
}

/// Plans the examination of the cluster, or `only` of some volumes.
fn plan_examination<'a>(
    catalogue: &'a Catalogue,
    mut scope: Scope,
    only: Option<&[&'a Volume]>,
    has_drains: bool,
) -> Examination<'a> {
    let with_backups = only.map_or_else(|| catalogue.volumes_with_backups().collect(), Vec::from);
    // The transfers of one volume have their own query, which does not grow with the others.
    let has_transfers = only.is_none() && !with_backups.is_empty();
    let mut topics = vec![Topic::Vitals, Topic::PathFaults, Topic::Waits, Topic::Exposure];
    topics.extend(has_transfers.then_some(Topic::Transfers));
    if has_drains {
        // Only the planner knows what keeps a drain from finishing, and it needs every volume.
        topics.extend(repair::topics(catalogue));
        scope = Scope::everything(scope.nodes());
    }
    Examination { scope, topics, with_backups, has_transfers }
}

/// The number of volumes that count in the reports of health.
fn volume_count(catalogue: &Catalogue) -> u64 {
    catalogue.volumes().filter(|volume| has_health(volume)).count() as u64
}

/// Covers the disks of the active nodes and of this node, which may not have registered yet, and
/// the replicas and engines of `volumes`.
fn scope_of_cluster(
    cluster: &Cluster,
    catalogue: &Catalogue,
    volumes: Option<&[&Volume]>,
) -> Scope {
    let nodes = catalogue.active_nodes().map(|node| node.id).chain([cluster.me.id]);
    let Some(volumes) = volumes else { return Scope::disks(nodes) };
    // Naming that many volumes would cost more than asking for all.
    let are_many = volumes.iter().map(|it| it.stripes.len()).sum::<usize>() > SCOPE_VOLUMES_MAX;
    if are_many || volumes.len() == catalogue.volume_count() {
        return Scope::everything(nodes);
    }
    with_volumes(Scope::disks(nodes), catalogue, volumes)
}

fn with_volumes(scope: Scope, catalogue: &Catalogue, volumes: &[&Volume]) -> Scope {
    let stripes = volumes.iter().flat_map(|it| it.stripes());
    stripes.fold(scope, |scope, stripe| scope.with_stripe(catalogue, stripe))
}
