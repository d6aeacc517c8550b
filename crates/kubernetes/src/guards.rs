//! Lets one node be drained at a time, and none while a volume lacks a replica.
//!
//! A drain ignores the pods of DaemonSets, so a Deployment runs one guard pod on each node, and a
//! PodDisruptionBudget of the same name covers the guards. This module sets the size of both. It
//! never asks for a guard that cannot be scheduled, because autoscalers add nodes for Pending pods.

use crate::{
    Check, Error, autoscaler, persist,
    scheduling::{admits, has_condition, node_of, pods_of, running_on},
};
use k8s_openapi::{
    api::{
        apps::v1::{DaemonSet, Deployment},
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::json;
use std::{collections::BTreeSet, convert::Infallible, time::Duration};

/// The replacement of an evicted guard is Pending for about this long.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The guards of the nodes. The names are those of objects in this pod's namespace.
#[derive(Clone, Debug)]
pub struct Guards {
    /// The node that reports the health of volumes.
    pub client: holdfast_api::client::Client,
    /// The guards' Deployment and PodDisruptionBudget.
    pub deployment: String,
    /// The nodes' DaemonSet.
    pub daemon_set: String,
}

/// A Kubernetes node that has a node pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GuardState {
    /// It runs a guard, even if it is cordoned.
    Guarded,
    /// It has no guard, but one can be scheduled there.
    Vacant,
    /// It has no guard and admits none: it was drained or has failed.
    Drained,
}

/// Returns the number of guards to run, and the number that may be evicted.
fn plan(nodes: &[GuardState], healthy: bool) -> (usize, i32) {
    let guards = nodes.iter().filter(|it| **it != GuardState::Drained).count();
    (guards, i32::from(healthy && nodes.iter().all(|it| *it == GuardState::Guarded)))
}

impl Guards {
    pub(crate) async fn run(self, kube: &Client) -> Infallible {
        let guard = async {
            loop {
                persist(POLL_INTERVAL, async || self.reconcile(kube).await).await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            never = guard => never,
            never = autoscaler::run(kube, &self.client) => never,
        }
    }

    async fn reconcile(&self, kube: &Client) -> Result<(), Error> {
        let name = &self.deployment;
        // Both objects are read first and patched by version, so that the other controller's older
        // observation cannot overwrite a newer one.
        let budgets = Api::<PodDisruptionBudget>::default_namespaced(kube.clone());
        let deployments = Api::<Deployment>::default_namespaced(kube.clone());
        let (budget, deployment) = tokio::try_join!(budgets.get(name), deployments.get(name))?;
        let health = Check::Healthy.ask(&self.client).await;
        let (nodes, all_ready) = self.observe(kube, &deployment).await?;
        let (guards, evictions) = plan(&nodes, all_ready && health.is_ok());

        // The budget closes before the Deployment shrinks, or it would allow a second drain.
        let params = PatchParams::default();
        let patch = |version: Option<String>, spec: serde_json::Value| {
            Patch::Merge(json!({"metadata": {"resourceVersion": version}, "spec": spec}))
        };
        let allowed = budget.spec.as_ref().and_then(|spec| spec.max_unavailable.as_ref());
        if allowed != Some(&IntOrString::Int(evictions)) {
            let patch = patch(budget.resource_version(), json!({"maxUnavailable": evictions}));
            if !applied(budgets.patch(name, &params, &patch).await)? {
                return Ok(());
            }
            match (evictions, health) {
                (0, Err(cause)) => tracing::info!(%cause, "drains are blocked"),
                (0, Ok(())) => tracing::info!("drains are blocked: a node is drained or not ready"),
                _ => tracing::info!("one node can be drained"),
            }
        }
        if deployment.spec.replicas != i32::try_from(guards).ok() {
            let patch = patch(deployment.resource_version(), json!({"replicas": guards}));
            applied(deployments.patch_scale(name, &params, &patch).await)?;
        }
        Ok(())
    }

    /// Returns the state of each node, and whether all node pods are ready.
    async fn observe(
        &self,
        kube: &Client,
        deployment: &Deployment,
    ) -> Result<(Vec<GuardState>, bool), Error> {
        let daemon_sets = Api::<DaemonSet>::default_namespaced(kube.clone());
        let selector = daemon_sets.get(&self.daemon_set).await?.spec.selector;
        let (node_pods, guards) =
            tokio::try_join!(pods_of(kube, &selector), pods_of(kube, &deployment.spec.selector))?;
        let guarded: BTreeSet<&str> = guards.iter().filter_map(running_on).collect();
        // A node keeps its guard while its node pod is being replaced.
        let served: BTreeSet<&str> = node_pods.iter().filter_map(node_of).collect();
        let mut nodes = vec![GuardState::Guarded; guarded.len()];
        for name in served.difference(&guarded) {
            let is_open = admits(kube, name, deployment).await?;
            nodes.push(if is_open { GuardState::Vacant } else { GuardState::Drained });
        }
        Ok((nodes, node_pods.iter().all(|pod| has_condition(pod, "Ready"))))
    }
}

/// Returns false if a patch was refused because the object has changed since it was read.
fn applied<T>(result: kube::Result<T>) -> kube::Result<bool> {
    match result {
        Err(kube::Error::Api(refused)) if refused.code == 409 => Ok(false),
        result => result.map(|_| true),
    }
}

#[cfg(test)]
mod tests {
    use super::{GuardState::*, *};

    #[test]
    fn a_drained_node_gets_no_guard_and_blocks_the_next_drain() {
        assert_eq!(plan(&[Guarded, Guarded, Guarded], true), (3, 1));
        assert_eq!(plan(&[Guarded, Guarded, Drained], true), (2, 0));
        assert_eq!(plan(&[Guarded, Guarded, Vacant], true), (3, 0));
        assert_eq!(plan(&[Guarded, Guarded, Guarded], false), (3, 0));
    }
}
