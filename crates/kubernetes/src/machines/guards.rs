//! Runs the guard pods, and sets the budgets that decide which of them a drain may evict.
//!
//! A drain ignores the pods of DaemonSets, so a Deployment runs one guard pod on each node. The
//! PodDisruptionBudget of the same name allows no eviction. The one with the suffix `-open` covers
//! the guards of the nodes that the cluster can lose ([`super::budget`]). This module never asks for
//! a guard that cannot be scheduled, because autoscalers add nodes for Pending pods.

use super::{
    Storage, applied,
    budget::{self, Budget, Step},
    drain,
};
use crate::{
    Error,
    scheduling::{admits, has_condition, node_of, pods_of, running_on},
};
use k8s_openapi::{
    api::{
        apps::v1::{DaemonSet, Deployment},
        core::v1::Pod,
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::{
    Api, Client, ResourceExt,
    api::{Patch, PatchParams},
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The label of the guards that the open budget covers, and that budget's annotation with their names.
const EVICTABLE: &str = "csi.holdfast.internal/evictable";
/// The annotation with the round of the open budget or of a guard.
const ROUND: &str = "csi.holdfast.internal/round";

/// The guards of the nodes. The names are those of objects in this pod's namespace.
#[derive(Clone, Debug)]
pub struct Guards {
    /// The guards' Deployment, after which their PodDisruptionBudgets are named.
    pub deployment: String,
    /// The nodes' DaemonSet.
    pub daemon_set: String,
}

impl Guards {
    /// Updates the guards and their budgets, and returns the Holdfast nodes that have no guard.
    pub(super) async fn reconcile(
        &self,
        kube: &Client,
        storage: &Storage,
    ) -> Result<BTreeSet<String>, Error> {
        let budgets = Api::<PodDisruptionBudget>::default_namespaced(kube.clone());
        let deployments = Api::<Deployment>::default_namespaced(kube.clone());
        // The budget is read before the guards. An earlier eviction then shows in its status or in the
        // guards, and a later one makes the write of the budget fail.
        let (name, open_name) = (&self.deployment, self.open_budget());
        let (closed, open, deployment) =
            tokio::try_join!(budgets.get(name), budgets.get(&open_name), deployments.get(name))?;
        let all = pods_of(kube, &deployment.spec.selector).await?;
        let evicted = open.status.as_ref().and_then(|status| status.disrupted_pods.as_ref());
        let stays = |pod: &&Pod| {
            running_on(pod).is_some() && evicted.is_none_or(|it| !it.contains_key(&pod.name_any()))
        };
        let guards: Vec<Pod> = all.iter().filter(stays).cloned().collect();
        let guarded: BTreeSet<&str> = guards.iter().filter_map(running_on).collect();
        let names = storage.nodes.iter().map(|node| node.name.clone());
        let away: BTreeSet<String> =
            names.filter(|name| !guarded.contains(name.as_str())).collect();

        // Reset this budget to allow no eviction, because controllers of earlier releases raised
        // it.
        let allowed = closed.spec.as_ref().and_then(|spec| spec.max_unavailable.as_ref());
        if allowed != Some(&IntOrString::Int(0)) {
            let patch = Patch::Merge(json!({"spec": {"maxUnavailable": 0}}));
            budgets.patch(name, &PatchParams::default(), &patch).await?;
        }
        // Only ready guards are evictable. One that became ready under the open budget would allow
        // a second eviction.
        let is_evictable = |pod: &&Pod| {
            has_condition(pod, "Ready")
                && node_of(pod).is_some_and(|node| drain::obstacle(storage, &away, node).is_none())
        };
        let evictable = guards.iter().filter(is_evictable).map(Pod::name_any).collect();
        apply_rounds(kube, open, &guards, &evictable).await?;
        // An evicted guard counts until it is deleted, or the Deployment might delete another one.
        self.scale(kube, &deployment, &all.iter().filter_map(running_on).collect()).await?;
        Ok(away)
    }

    /// Blocks all drains. Returns false if the budget has changed meanwhile.
    pub(super) async fn close(&self, kube: &Client) -> Result<bool, Error> {
        let budgets = Api::<PodDisruptionBudget>::default_namespaced(kube.clone());
        let open = budgets.get(&self.open_budget()).await?;
        Ok(write(kube, &open, &Budget { min_available: None, ..state_of(&open) }).await?.is_some())
    }

    fn open_budget(&self) -> String {
        format!("{}-open", self.deployment)
    }

    /// Keeps the guards that run, even on cordoned nodes, and adds those that can be scheduled.
    async fn scale(
        &self,
        kube: &Client,
        deployment: &Deployment,
        guarded: &BTreeSet<&str>,
    ) -> Result<(), Error> {
        let daemon_sets = Api::<DaemonSet>::default_namespaced(kube.clone());
        let selector = daemon_sets.get(&self.daemon_set).await?.spec.selector;
        let node_pods = pods_of(kube, &selector).await?;
        // A node keeps its guard while its node pod is being replaced.
        let served: BTreeSet<&str> = node_pods.iter().filter_map(node_of).collect();
        let mut guards = guarded.len();
        for name in served.difference(guarded) {
            guards += usize::from(admits(kube, name, deployment).await?);
        }
        if deployment.spec.replicas != i32::try_from(guards).ok() {
            let patch = if_unchanged(deployment, json!({"spec": {"replicas": guards}}));
            let deployments = Api::<Deployment>::default_namespaced(kube.clone());
            applied(
                deployments.patch_scale(&self.deployment, &PatchParams::default(), &patch).await,
            )?;
        }
        Ok(())
    }
}

/// Writes until the budget is as wanted, or until an object turns out to have changed.
async fn apply_rounds(
    kube: &Client,
    mut open: PodDisruptionBudget,
    guards: &[Pod],
    evictable: &BTreeSet<String>,
) -> Result<(), Error> {
    let pods = Api::<Pod>::default_namespaced(kube.clone());
    let (mut state, mut stamps) =
        (state_of(&open), guards.iter().map(round_of).collect::<Vec<_>>());
    while let Some(step) = budget::next(&state, &stamps, evictable) {
        match step {
            Step::Write(next) => {
                let Some(written) = write(kube, &open, &next).await? else { break };
                if next.min_available.is_none() {
                    let guards = guards.iter().filter(|pod| evictable.contains(&pod.name_any()));
                    let nodes: BTreeSet<&str> = guards.filter_map(node_of).collect();
                    tracing::info!(?nodes, "one of these nodes can be drained");
                }
                (open, state) = (written, next);
            }
            Step::Stamp(at) => {
                let name = guards[at].name_any();
                let metadata = json!({
                    "labels": {EVICTABLE: state.evictable.contains(&name).then_some("true")},
                    "annotations": {ROUND: state.round.to_string()},
                });
                let patch = if_unchanged(&guards[at], json!({"metadata": metadata}));
                if applied(pods.patch(&name, &PatchParams::default(), &patch).await)?.is_none() {
                    break;
                }
                stamps[at] = state.round;
            }
        }
    }
    Ok(())
}

async fn write(
    kube: &Client,
    open: &PodDisruptionBudget,
    state: &Budget,
) -> kube::Result<Option<PodDisruptionBudget>> {
    let names: Vec<&str> = state.evictable.iter().map(String::as_str).collect();
    let annotations = json!({ROUND: state.round.to_string(), EVICTABLE: names.join(" ")});
    let patch = json!({
        "metadata": {"annotations": annotations},
        "spec": {"minAvailable": state.min_available},
    });
    let budgets = Api::<PodDisruptionBudget>::default_namespaced(kube.clone());
    applied(
        budgets.patch(&open.name_any(), &PatchParams::default(), &if_unchanged(open, patch)).await,
    )
}

fn state_of(open: &PodDisruptionBudget) -> Budget {
    let names = open.annotations().get(EVICTABLE).into_iter().flat_map(|it| it.split_whitespace());
    let min_available = match open.spec.as_ref().and_then(|spec| spec.min_available.as_ref()) {
        Some(IntOrString::Int(count)) => usize::try_from(*count).ok(),
        _ => None,
    };
    Budget { round: round_of(open), evictable: names.map(String::from).collect(), min_available }
}

fn round_of(object: &impl ResourceExt) -> u64 {
    object.annotations().get(ROUND).and_then(|round| round.parse().ok()).unwrap_or(0)
}

/// A patch that fails if the object has changed since it was read.
fn if_unchanged(object: &impl ResourceExt, mut patch: Value) -> Patch<Value> {
    patch["metadata"]["resourceVersion"] = json!(object.resource_version());
    Patch::Merge(patch)
}
