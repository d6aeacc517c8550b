//! Follows machines as they are drained, deleted and reinstalled (ADR 0081).
//!
//! [`drain`], [`budget`], [`membership`], [`scheduling_state`] and [`roster`] decide, and do no I/O.
//! This module and [`guards`] observe the cluster and apply those decisions.

mod budget;
mod drain;
#[cfg(test)]
mod fixtures;
mod guards;
mod membership;
#[cfg(test)]
mod model;
pub(crate) mod roster;
mod scheduling_state;

pub use guards::Guards;

use crate::{
    Error, autoscaler, claims,
    events::{Events, Reason},
    failover,
    needs::Needs,
    repeat,
    scheduling::{has_condition, is_cordoned, node_of, running_on},
};
use drain::Obstacle;
use guards::Coverage;
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        ChangeTags, Expect, NodeStatus, Reason as Refusal, RemovedNode, SetDuty, Status,
        VolumePhase, VolumeState, VolumeStatus,
    },
};
use holdfast_meta::REINSTALLED_TAG;
use holdfast_types::advice;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use membership::{Absence, Machine, Membership, Step};
use roster::Roster;
use scheduling_state::{Change, Situation, TAG};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The drain budget trails the health of volumes by up to this long.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A node that takes longer to report its status counts as unavailable. This leaves the rest of the
/// reconciliation timeout for closing the budget.
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);
/// The pods that run storage and compute nodes.
const NODE_PODS: &str =
    "app.kubernetes.io/name=holdfast,app.kubernetes.io/component in (node,compute)";
/// The label of the machines that run a storage node. It keeps that node's pod there when the chart's
/// `node.selector` no longer matches.
pub(crate) const STORAGE_LABEL: &str = "csi.holdfast.internal/storage";
/// The maximum number of volumes that an event lists.
const NAMED_MAX: usize = 5;

/// The settings of the controller that guards drains and removes the nodes of departed machines.
#[derive(Clone, Debug)]
pub struct Machines {
    /// The node that reports the cluster's status and takes the changes.
    pub client: Client,
    /// Without guards, every drain is allowed.
    pub guards: Option<Guards>,
    /// The ConfigMap in which machines report. Without it, no node is removed.
    pub config_map: Option<String>,
    /// How long a machine must be without its Node object or its data before its node is removed.
    /// `None` leaves such nodes to the operator.
    pub forget_after: Option<Duration>,
}

/// The Holdfast cluster's storage nodes and its active volumes.
#[derive(Default)]
struct Storage {
    nodes: Vec<NodeStatus>,
    /// Each stripe is an entry, because each needs its own quorum.
    volumes: Vec<VolumeStatus>,
    /// The names of the compute nodes that are online.
    online_compute: BTreeSet<String>,
    /// Whether each removed node was forgotten, as opposed to removed by an operator, by id.
    removed: BTreeMap<String, bool>,
    needs: Needs,
}

impl Storage {
    /// `removed` must not be older than `status`.
    fn new(status: Status, removed: Vec<RemovedNode>) -> Self {
        let removed: BTreeMap<_, _> = removed.into_iter().map(|it| (it.id, it.forgotten)).collect();
        let needs = Needs::of(&status);
        let all = status.volumes.into_iter().chain(status.internal_volumes);
        let active: Vec<_> = all.filter(|volume| volume.phase == VolumePhase::Active).collect();
        let volumes = active.iter().flat_map(VolumeStatus::by_stripe).collect();
        let members = status.nodes.into_iter().filter(|node| !removed.contains_key(&node.id));
        let (compute, nodes): (Vec<_>, _) = members.partition(|node| node.compute);
        let online_compute = compute.into_iter().filter(|it| it.online).map(|it| it.name).collect();
        Self { nodes, volumes, online_compute, removed, needs }
    }

    fn node(&self, name: &str) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.name == name)
    }
}

/// Whether a node or the cluster's feature level is too old for a request.
fn is_too_new(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(it) if matches!(it.reason, Refusal::NoPath | Refusal::OldRelease))
}

/// Names some volumes for a message, by their claims where these are known.
fn volume_names<'a>(volumes: impl Iterator<Item = &'a VolumeStatus>) -> Option<String> {
    let name = |volume: &VolumeStatus| match (&volume.state, claims::of(volume)) {
        (VolumeState::InTrash(name), _) => {
            format!(
                "{name} (in the trash; `kubectl {}` deletes it)",
                advice::purge(&volume.id, &volume.stay)
            )
        }
        (_, Some((namespace, claim))) => format!("{} ({namespace}/{claim})", volume.name),
        (_, None) => volume.name.clone(),
    };
    let mut names: Vec<String> = volumes.map(name).collect();
    names.dedup();
    names.truncate(NAMED_MAX + 1);
    if let Some(last) = names.get_mut(NAMED_MAX) {
        "and others".clone_into(last);
    }
    (!names.is_empty()).then(|| names.join(", "))
}

struct Controller<'a> {
    config: &'a Machines,
    kube: &'a kube::Client,
    events: Events,
    membership: Membership,
    started: Instant,
    /// This controller has closed the budget since it last had a current status.
    has_closed: bool,
}

impl Machines {
    pub(crate) async fn run(self, kube: &kube::Client) -> ! {
        let events = Events::new(kube);
        let mut controller = Controller {
            config: &self,
            kube,
            events,
            membership: Membership::new(self.forget_after),
            started: Instant::now(),
            has_closed: false,
        };
        let follow = repeat(POLL_INTERVAL, async || controller.reconcile().await);
        tokio::select! {
            never = follow => never,
            never = autoscaler::run(kube, &self.client), if self.guards.is_some() => never,
        }
    }

    async fn storage(&self) -> Result<Storage, Error> {
        let ask = async {
            self.client.ready().await?;
            let status = self.client.status().await?;
            match self.client.removed_nodes().await {
                Err(error) if is_too_new(&error) => Ok((status, Vec::new())),
                removed => removed.map(|removed| (status, removed)),
            }
        };
        let late = |_| Error::Other("the node on this machine does not answer".to_owned());
        let (mut status, removed) = timeout(STATUS_TIMEOUT, ask).await.map_err(late)??;
        match status.cluster.stale.take() {
            Some(cause) => Err(Error::Other(cause)),
            None => Ok(Storage::new(status, removed)),
        }
    }
}

impl Controller<'_> {
    async fn reconcile(&mut self) -> Result<(), Error> {
        let storage = self.observe().await?;
        // The API server's cache is recent enough for cordons, and spares etcd a list on every pass.
        let nodes = Api::<Node>::all(self.kube.clone());
        let nodes = nodes.list(&ListParams::default().match_any()).await?;
        let nodes: BTreeMap<String, Node> =
            nodes.into_iter().map(|it| (it.name_any(), it)).collect();
        // An error in one task or on one node does not hold up the others.
        let coverage = match &self.config.guards {
            Some(guards) => guards.reconcile(self.kube, &storage, &mut self.events).await,
            None => Ok(Coverage::default()),
        };
        let mut outcome = self.label_storage_nodes(&storage, &nodes).await;
        outcome = outcome.and(storage.needs.publish(self.kube).await);
        outcome = outcome.and(self.follow_machines(&storage, &nodes).await);
        for node in &storage.nodes {
            let situation = match (nodes.get(&node.name).is_some_and(is_cordoned), &coverage) {
                _ if self.membership.has_departed(&node.id) => Situation::Departed,
                (false, _) => Situation::InService,
                (true, Ok(coverage)) => self.cordoned(node, &storage, coverage).await,
                (true, Err(_)) => continue,
            };
            outcome = outcome.and(self.set_scheduling_state(node, situation).await);
        }
        coverage.and(outcome)
    }

    /// Fetches the cluster's status. If that fails, it blocks all drains, but only once per outage:
    /// the other controller's node may be working, and that controller then allows them again.
    async fn observe(&mut self) -> Result<Storage, Error> {
        let storage = self.config.storage().await;
        self.has_closed &= storage.is_err();
        if let Some(guards) = &self.config.guards
            && storage.is_err()
            && !self.has_closed
        {
            self.has_closed = guards.close(self.kube).await?;
        }
        storage
    }

    async fn label_storage_nodes(
        &self,
        storage: &Storage,
        machines: &BTreeMap<String, Node>,
    ) -> Result<(), Error> {
        let api = Api::<Node>::all(self.kube.clone());
        for (name, machine) in machines {
            let stores = storage.node(name).is_some();
            if stores != machine.labels().contains_key(STORAGE_LABEL) {
                let patch =
                    json!({"metadata": {"labels": {STORAGE_LABEL: stores.then_some("true")}}});
                api.patch_metadata(name, &PatchParams::default(), &Patch::Merge(patch)).await?;
            }
        }
        Ok(())
    }

    async fn follow_machines(
        &mut self,
        storage: &Storage,
        nodes: &BTreeMap<String, Node>,
    ) -> Result<(), Error> {
        let Some(map_name) = &self.config.config_map else { return Ok(()) };
        // The pods are read first, so that none has started later than the reports say.
        let pod_api = Api::<Pod>::default_namespaced(self.kube.clone());
        let pods = pod_api.list(&ListParams::default().labels(NODE_PODS).match_any()).await?;
        let hosts: BTreeSet<&str> = pods.iter().filter_map(node_of).collect();
        let machines = nodes.iter().map(|(name, node)| {
            let is_tainted = failover::is_nodeless(node);
            (name.clone(), Machine { is_tainted, has_pod: hosts.contains(&**name) })
        });
        let maps = Api::<ConfigMap>::default_namespaced(self.kube.clone());
        let (now, machines) = (self.started.elapsed(), machines.collect());
        let decide = |roster: &mut Roster| self.membership.decide(now, storage, &machines, roster);
        let steps = update_roster(&maps, map_name, decide).await?.unwrap_or_default();
        let mut outcome = Ok(());
        for (name, step) in steps {
            let take = async {
                match step {
                    Step::Event(reason, message) => {
                        self.events.on_node(&name, reason, &message).await
                    }
                    Step::SetTaint(on) => {
                        failover::set_nodeless(self.kube, &nodes[&name], on).await?
                    }
                    Step::Forget { id, absence } => {
                        // A machine that returns before this write starts its old node, and is restarted.
                        if self.forget(&name, &id, absence).await? {
                            update_roster(&maps, map_name, |roster| roster.remove(&id)).await?;
                        }
                    }
                    Step::SetReinstalled { id, is_set } => {
                        self.set_reinstalled(&name, &id, is_set).await?
                    }
                    Step::Release => self.release_volumes(&name).await?,
                    Step::RestartPod => {
                        for pod in pods.iter().filter(|pod| runs_storage_node(pod, &name)) {
                            pod_api.delete(&pod.name_any(), &DeleteParams::default()).await?;
                        }
                    }
                }
                Ok(())
            };
            outcome = outcome.and(take.await);
        }
        outcome
    }

    /// Classifies a cordoned node, and records an event if something blocks its drain.
    async fn cordoned(
        &mut self,
        node: &NodeStatus,
        storage: &Storage,
        coverage: &Coverage,
    ) -> Situation {
        if self.config.guards.is_none() {
            return Situation::InService;
        }
        let (obstacle, is_drained) = (
            drain::obstacle(storage, &coverage.away, &node.name),
            !coverage.guarded.contains(&node.name),
        );
        if let Some(obstacle) = obstacle.as_ref().filter(|_| !is_drained) {
            self.events.on_node(&node.name, Reason::DrainBlocked, &obstacle.to_string()).await;
        }
        match obstacle {
            Some(Obstacle::Volumes(_)) if node.online => Situation::Needed,
            _ if is_drained => Situation::Drained,
            _ => Situation::Cordoned,
        }
    }

    async fn set_scheduling_state(
        &self,
        node: &NodeStatus,
        situation: Situation,
    ) -> Result<(), Error> {
        let client = &self.config.client;
        for change in scheduling_state::changes(node, situation) {
            match change {
                Change::Tag => set_tag(client, &node.id, TAG, true).await?,
                Change::Untag => set_tag(client, &node.id, TAG, false).await?,
                Change::Set(duty) => {
                    client.set_scheduling_state(&node.id, &SetDuty { duty }).await?;
                    tracing::info!(node = node.name, ?situation, state = ?duty, "changed the scheduling state");
                }
            }
        }
        Ok(())
    }

    async fn set_reinstalled(&mut self, name: &str, id: &str, is_set: bool) -> Result<(), Error> {
        let client = &self.config.client;
        if !is_set {
            set_tag(client, id, REINSTALLED_TAG, false).await?;
        } else if client.unreachable_for(name).await? >= self.config.forget_after {
            set_tag(client, id, REINSTALLED_TAG, true).await?;
            let message = format!(
                "the machine has lost the data directory of node {id}, and joins as a new node that \
                 takes over its devices with their replicas"
            );
            self.events.on_node(name, Reason::StorageNodeRejoins, &message).await;
        }
        Ok(())
    }

    async fn release_volumes(&self, node: &str) -> Result<(), Error> {
        let client = &self.config.client;
        for volume in
            client.volumes().await?.into_iter().filter(|it| membership::is_used_on(it, node))
        {
            let expect = Expect { if_id: Some(volume.id), ..Expect::default() };
            client.expecting(expect).release_volume(&volume.name, node).await?;
        }
        Ok(())
    }

    /// Returns whether the node was removed.
    async fn forget(&mut self, name: &str, id: &str, absence: Absence) -> Result<bool, Error> {
        // A removal cannot be undone, so the cached list and one node's view are both confirmed.
        let client = &self.config.client;
        let is_deleted = Api::<Node>::all(self.kube.clone()).get_opt(name).await?.is_none();
        if is_deleted != (absence == Absence::Deleted)
            || client.unreachable_for(name).await? < self.config.forget_after
        {
            return Ok(false);
        }
        // Removing by id cannot affect the machine's new node. The catalogue refuses while the node
        // has a voting replica or an attachment.
        let mut removed = client.forget_node(id).await;
        if removed.as_ref().is_err_and(is_too_new) {
            removed = client.remove_node(id, true).await;
            if removed.is_ok() {
                let message = "a removal below feature level 7 revokes all join tokens; if you set \
                               tokenSecret, store a new one there";
                self.events.on_node(name, Reason::JoinTokensRevoked, message).await;
            }
        }
        let (reason, message) = match removed {
            Ok(()) => (Reason::StorageNodeRemoved, format!("removed node {id}, because {absence}")),
            Err(error) => (Reason::StorageNodeKept, format!("cannot remove the node: {error}")),
        };
        self.events.on_node(name, reason, &message).await;
        Ok(reason == Reason::StorageNodeRemoved)
    }
}

async fn set_tag(client: &Client, node: &str, tag: &str, is_set: bool) -> Result<(), ClientError> {
    let tag = vec![tag.to_owned()];
    let (add, remove) = if is_set { (tag, Vec::new()) } else { (Vec::new(), tag) };
    client.tag_node(node, &ChangeTags { add, remove }).await.map(drop)
}

/// Returns the result of `change`, unless the ConfigMap was written meanwhile.
async fn update_roster<T>(
    maps: &Api<ConfigMap>,
    name: &str,
    change: impl FnOnce(&mut Roster) -> T,
) -> kube::Result<Option<T>> {
    let mut map = maps.get(name).await?;
    let mut roster = Roster(map.data.clone().unwrap_or_default());
    let result = change(&mut roster);
    if map.data.as_ref() == Some(&roster.0) {
        return Ok(Some(result));
    }
    map.data = Some(roster.0);
    applied(maps.replace(name, &PostParams::default(), &map).await.map(|_| result))
}

/// Whether a pod has started a storage node on this machine.
fn runs_storage_node(pod: &Pod, machine: &str) -> bool {
    running_on(pod) == Some(machine)
        && has_condition(pod, "Initialized")
        && pod.labels().get("app.kubernetes.io/component").is_some_and(|it| it == "node")
}

/// Returns `None` if a write was refused because the object has changed since it was read.
pub(crate) fn applied<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(refused)) if refused.code == 409 => Ok(None),
        result => result.map(Some),
    }
}
