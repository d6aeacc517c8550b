//! Follows machines as they are drained, deleted and reinstalled (ADR 0081).
//!
//! [`drain`], [`budget`], [`departure`], [`scheduling_state`] and [`roster`] decide, and do no I/O.
//! This module and [`guards`] observe the cluster and apply those decisions.

mod budget;
mod departure;
mod drain;
#[cfg(test)]
mod fixtures;
mod guards;
pub(crate) mod roster;
mod scheduling_state;

pub use guards::Guards;

use crate::events::{Events, Reason};
use crate::{Error, autoscaler, claims, persist};
use departure::{Absence, Verdict};
use drain::Obstacle;
use holdfast_api::{
    client::Client,
    types::{ChangeTags, NodeStatus, SetDuty, Status, VolumePhase, VolumeStatus},
};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams, PostParams},
};
use roster::Roster;
use scheduling_state::{Change, Situation, TAG};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The drain budget trails the health of volumes by up to this long.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A node that takes longer to report its status counts as unavailable. This leaves the rest of the
/// reconciliation timeout for closing the budget.
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);
/// The taints with which autoscalers start a drain, in place of a cordon.
const DRAIN_TAINTS: [&str; 2] = ["karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler"];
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
    /// The ConfigMap in which reinstalled machines report. Without it, no node is removed.
    pub config_map: Option<String>,
    /// How long a node without a Node object must be unreachable before it is removed. `None`
    /// leaves such nodes to the operator.
    pub forget_after: Option<Duration>,
}

/// The Holdfast cluster's storage nodes and its active volumes.
struct Storage {
    nodes: Vec<NodeStatus>,
    volumes: Vec<VolumeStatus>,
}

impl From<Status> for Storage {
    fn from(status: Status) -> Self {
        let all = status.volumes.into_iter().chain(status.internal_volumes);
        let volumes = all.filter(|volume| volume.phase == VolumePhase::Active).collect();
        Self { nodes: status.nodes.into_iter().filter(|node| !node.compute).collect(), volumes }
    }
}

/// Names some volumes for a message, by their claims where these are known.
fn volume_names<'a>(volumes: impl Iterator<Item = &'a VolumeStatus>) -> Option<String> {
    let name = |volume: &VolumeStatus| match claims::of(volume) {
        Some((namespace, claim)) => format!("{} ({namespace}/{claim})", volume.name),
        None => volume.name.clone(),
    };
    let mut names: Vec<String> = volumes.take(NAMED_MAX + 1).map(name).collect();
    if let Some(last) = names.get_mut(NAMED_MAX) {
        "and others".clone_into(last);
    }
    (!names.is_empty()).then(|| names.join(", "))
}

struct Controller<'a> {
    config: &'a Machines,
    kube: &'a kube::Client,
    events: Events,
    /// This controller has closed the budget since it last had a current status.
    has_closed: bool,
}

impl Machines {
    pub(crate) async fn run(self, kube: &kube::Client) -> Infallible {
        let events = Events::new(kube);
        let mut controller = Controller { config: &self, kube, events, has_closed: false };
        let follow = async {
            loop {
                persist(POLL_INTERVAL, async || controller.reconcile().await).await;
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            never = follow => never,
            never = autoscaler::run(kube, &self.client), if self.guards.is_some() => never,
        }
    }

    async fn storage(&self) -> Result<Storage, Error> {
        let ask = async {
            self.client.ready().await?;
            self.client.status().await
        };
        let late = |_| Error::Other("the node on this machine does not answer".to_owned());
        let mut status = timeout(STATUS_TIMEOUT, ask).await.map_err(late)??;
        match status.cluster.stale.take() {
            Some(cause) => Err(Error::Other(cause)),
            None => Ok(status.into()),
        }
    }
}

impl Controller<'_> {
    async fn reconcile(&mut self) -> Result<(), Error> {
        let storage = self.observe().await?;
        // The API server's cache is recent enough for cordons, and spares etcd a list on every pass.
        let nodes = Api::<Node>::all(self.kube.clone());
        let nodes = nodes.list(&ListParams::default().match_any()).await?;
        let cordoned: BTreeMap<String, bool> =
            nodes.iter().map(|node| (node.name_any(), is_cordoned(node))).collect();
        let away = match &self.config.guards {
            Some(guards) => guards.reconcile(self.kube, &storage).await?,
            None => BTreeSet::new(),
        };
        let roster = self.update_roster(&storage, &cordoned).await?;

        // An error on one node does not hold up the others.
        let mut outcome = self.label_storage_nodes(&storage, &nodes.items).await;
        for node in &storage.nodes {
            let absence = self.absence(node, &roster, cordoned.contains_key(&node.name)).await?;
            let situation = match cordoned.get(&node.name) {
                _ if absence.is_some() => Situation::Departed,
                Some(true) => self.cordoned(node, &storage, &away).await,
                _ => Situation::InService,
            };
            outcome = outcome.and(self.set_scheduling_state(node, situation).await);
            if let Some(absence) = absence {
                self.remove(node, absence, &storage).await;
            }
        }
        outcome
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

    async fn label_storage_nodes(&self, storage: &Storage, machines: &[Node]) -> Result<(), Error> {
        let api = Api::<Node>::all(self.kube.clone());
        for machine in machines {
            let name = machine.name_any();
            let stores = storage.nodes.iter().any(|node| node.name == name);
            if stores != machine.labels().contains_key(STORAGE_LABEL) {
                let patch =
                    json!({"metadata": {"labels": {STORAGE_LABEL: stores.then_some("true")}}});
                api.patch_metadata(&name, &PatchParams::default(), &Patch::Merge(patch)).await?;
            }
        }
        Ok(())
    }

    async fn update_roster(
        &self,
        storage: &Storage,
        machines: &BTreeMap<String, bool>,
    ) -> Result<Roster, Error> {
        let Some(name) = &self.config.config_map else { return Ok(Roster::default()) };
        let maps = Api::<ConfigMap>::default_namespaced(self.kube.clone());
        let mut map = maps.get(name).await?;
        let mut roster = Roster(map.data.clone().unwrap_or_default());
        if roster.follow(&storage.nodes, |name| machines.contains_key(name)) {
            map.data = Some(roster.0.clone());
            applied(maps.replace(name, &PostParams::default(), &map).await)?;
        }
        Ok(roster)
    }

    /// Why a node's machine is not expected to return with its data.
    async fn absence(
        &self,
        node: &NodeStatus,
        roster: &Roster,
        is_listed: bool,
    ) -> Result<Option<Absence>, Error> {
        if node.online || !roster.has(&node.id) {
            return Ok(None);
        }
        if roster.is_reinstalled(&node.id) {
            return Ok(Some(Absence::Reinstalled));
        }
        let Some(after) = self.config.forget_after.filter(|_| !is_listed) else { return Ok(None) };
        // A removal cannot be undone, so the cached list and one node's view are both confirmed.
        if Api::<Node>::all(self.kube.clone()).get_opt(&node.name).await?.is_some() {
            return Ok(None);
        }
        let silence = self.config.client.unreachable_for(&node.name).await?;
        Ok(silence.map(|silence| Absence::Deleted { is_overdue: silence >= after }))
    }

    /// Classifies a cordoned node, and records an event if something blocks its drain.
    async fn cordoned(
        &mut self,
        node: &NodeStatus,
        storage: &Storage,
        away: &BTreeSet<String>,
    ) -> Situation {
        if self.config.guards.is_none() {
            return Situation::InService;
        }
        let (obstacle, is_drained) =
            (drain::obstacle(storage, away, &node.name), away.contains(&node.name));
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
            let (tag, none) = (vec![TAG.to_owned()], Vec::new());
            match change {
                Change::Tag => {
                    client.tag_node(&node.id, &ChangeTags { add: tag, remove: none }).await?;
                }
                Change::Untag => {
                    client.tag_node(&node.id, &ChangeTags { add: none, remove: tag }).await?;
                }
                Change::Set(duty) => {
                    client.set_scheduling_state(&node.id, &SetDuty { duty }).await?;
                    tracing::info!(node = node.name, ?situation, state = ?duty, "changed the scheduling state");
                }
            }
        }
        Ok(())
    }

    async fn remove(&mut self, node: &NodeStatus, absence: Absence, storage: &Storage) {
        let (reason, message) = match departure::decide(storage, &node.name, absence) {
            Verdict::Wait => return,
            Verdict::Keep(cause) => (Reason::StorageNodeKept, cause),
            // Removing by id cannot affect the machine's new node. Even with `force`, the catalogue
            // refuses while the node has a voting replica or an attachment.
            Verdict::Remove => match self.config.client.remove_node(&node.id, true).await {
                Ok(()) => (
                    Reason::StorageNodeRemoved,
                    format!("removed node {}, because {absence}", node.id),
                ),
                Err(error) => (Reason::StorageNodeKept, format!("cannot remove the node: {error}")),
            },
        };
        self.events.on_node(&node.name, reason, &message).await;
    }
}

fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| {
        spec.unschedulable == Some(true)
            || spec.taints.iter().flatten().any(|taint| DRAIN_TAINTS.contains(&taint.key.as_str()))
    })
}

/// Returns `None` if a write was refused because the object has changed since it was read.
pub(crate) fn applied<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(kube::Error::Api(refused)) if refused.code == 409 => Ok(None),
        result => result.map(Some),
    }
}
