//! Separates the controllers once a second node exists.
//!
//! All controllers share the only node of a new cluster, and the scheduler never moves a running
//! pod. If that node failed later, no controller would be left to fail its pods over.

use crate::{
    Error, repeat,
    scheduling::{admits, has_condition, pods_of, running_on},
};
use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment},
    core::v1::Pod,
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, Preconditions},
};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The controllers to keep on different nodes. The names are those of objects in this pod's
/// namespace.
#[derive(Clone, Debug)]
pub struct Spread {
    /// The controllers' Deployment.
    pub deployment: String,
    /// The nodes' DaemonSet.
    pub daemon_set: String,
}

impl Spread {
    pub(crate) async fn run(self, kube: &Client) -> ! {
        tokio::time::sleep(POLL_INTERVAL).await;
        repeat(POLL_INTERVAL, async || self.reconcile(kube).await).await
    }

    async fn reconcile(&self, kube: &Client) -> Result<(), Error> {
        let deployments = Api::<Deployment>::default_namespaced(kube.clone());
        let deployment = deployments.get(&self.deployment).await?;
        let controllers = pods_of(kube, &deployment.spec.selector).await?;
        let Some(surplus) = surplus(&controllers) else { return Ok(()) };
        let daemon_sets = Api::<DaemonSet>::default_namespaced(kube.clone());
        let nodes = pods_of(kube, &daemon_sets.get(&self.daemon_set).await?.spec.selector).await?;
        for node in nodes.iter().filter(|pod| has_condition(pod, "Ready")).filter_map(running_on) {
            if Some(node) != running_on(surplus) && admits(kube, node, &deployment).await? {
                let same = Preconditions { uid: surplus.uid(), ..Preconditions::default() };
                let (pods, pod) =
                    (Api::<Pod>::default_namespaced(kube.clone()), surplus.name_any());
                pods.delete(&pod, &DeleteParams::default().preconditions(same)).await?;
                tracing::info!(pod, "deleted a controller so that it moves to another node");
                break;
            }
        }
        Ok(())
    }
}

/// The pod to move if several run on one node and none elsewhere. Every controller picks the same.
fn surplus(pods: &[Pod]) -> Option<&Pod> {
    let node = running_on(pods.get(1)?)?;
    let share_node = pods.iter().all(|pod| running_on(pod) == Some(node));
    pods.iter().max_by_key(|pod| pod.name_any()).filter(|_| share_node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_controller_moves_only_if_all_share_a_node() {
        let moved = |nodes: &[Option<&str>]| {
            let pod = |(name, node): (&str, &Option<&str>)| {
                let spec = json!({"nodeName": node, "containers": []});
                from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
            };
            let pods: Vec<Pod> = ["b", "a"].into_iter().zip(nodes).map(pod).collect();
            surplus(&pods).map(Pod::name_any)
        };
        assert_eq!(moved(&[Some("one"), Some("one")]).as_deref(), Some("b"));
        assert_eq!(moved(&[Some("one"), Some("two")]), None);
        assert_eq!(moved(&[None, Some("one")]), None);
        assert_eq!(moved(&[Some("one")]), None);
    }
}
