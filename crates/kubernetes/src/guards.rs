//! A guard for each node. Drains pass over the pods of a DaemonSet, so no budget can be about those; guards are a
//! Deployment's, and ready while all volumes are healthy.

use crate::{Error, persist};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use serde_json::json;
use std::{convert::Infallible, time::Duration};

/// Nodes come and go seldom.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Names in this pod's namespace.
#[derive(Clone, Debug)]
pub struct Guards {
    /// Of the guards.
    pub deployment: String,
    /// Of the nodes.
    pub daemon_set: String,
}

impl Guards {
    pub(crate) async fn run(self, kube: &Client) -> Infallible {
        loop {
            persist(LOOK_EVERY, async || self.scale(kube).await).await;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn scale(&self, kube: &Client) -> Result<(), Error> {
        let nodes =
            Api::<DaemonSet>::default_namespaced(kube.clone()).get(&self.daemon_set).await?;
        let Some(wanted) = nodes.status.map(|it| it.desired_number_scheduled) else {
            return Ok(());
        };
        let guards = Api::<Deployment>::default_namespaced(kube.clone());
        let now = guards.get(&self.deployment).await?.spec.replicas;
        if now != Some(wanted) {
            let scale = Patch::Merge(json!({"spec": {"replicas": wanted}}));
            guards.patch_scale(&self.deployment, &PatchParams::default(), &scale).await?;
            tracing::info!(guards = wanted, "scaled the guard deployment to the number of nodes");
        }
        Ok(())
    }
}
