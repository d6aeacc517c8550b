//! Sets the cluster's default time in the trash from the chart.
//!
//! A template cannot tell an installation from an upgrade under GitOps, so the founder of a new
//! cluster leaves a mark in its ConfigMap (ADR 0050).

use crate::{Error, founder, persist};
use holdfast_api::{
    client::Client,
    types::{SetDefaults, TRASH_S_DEFAULT},
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use std::time::Duration;

/// The default must be in force before the first claim can be deleted, so retries are quick.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long deleted volumes stay in the trash, as far as the chart decides that.
#[derive(Clone, Debug)]
pub struct TrashDefault {
    /// The chart's value, which replaces the cluster's whenever a controller starts.
    pub declared_s: Option<u64>,
    /// The ConfigMap that records the cluster's founder.
    pub config_map: Option<String>,
}

impl TrashDefault {
    pub(crate) async fn run(&self, kube: &kube::Client, client: &Client) -> ! {
        if self.declared_s.is_some() || self.config_map.is_some() {
            persist(RETRY_PAUSE, async || self.apply(kube, client).await).await;
        }
        std::future::pending().await
    }

    async fn apply(&self, kube: &kube::Client, client: &Client) -> Result<(), Error> {
        // A ready node has a current catalogue, and the founder has left its mark by then.
        client.ready().await?;
        let record = match &self.config_map {
            Some(name) => Api::<ConfigMap>::default_namespaced(kube.clone()).get_opt(name).await?,
            None => None,
        };
        let is_new =
            record.and_then(|it| it.data).is_some_and(|it| it.contains_key(founder::TRASH));
        if !is_new && self.declared_s.is_none() {
            return Ok(());
        }
        if let Some(keep_s) = change(self.declared_s, client.defaults().await?.trash_s, is_new) {
            let set = SetDefaults { trash_s: Some(keep_s), ..SetDefaults::default() };
            client.set_defaults(&set).await?;
            tracing::info!(keep_s, "set the time for which deleted volumes stay in the trash");
        }
        Ok(())
    }
}

/// The default to store, if any.
fn change(declared_s: Option<u64>, stored_s: Option<u64>, is_new: bool) -> Option<u64> {
    match (declared_s, stored_s) {
        (None, None) => is_new.then_some(TRASH_S_DEFAULT),
        // An upgraded cluster has no trash anyway, and may lack the feature level to store that.
        (Some(0), None) if !is_new => None,
        _ => declared_s.filter(|_| declared_s != stored_s),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_cluster_gets_a_trash_that_nobody_has_chosen() {
        assert_eq!(change(None, None, true), Some(TRASH_S_DEFAULT));
        assert_eq!(change(None, None, false), None);
        assert_eq!(change(None, Some(0), true), None);
        assert_eq!(change(Some(0), None, true), Some(0));
        assert_eq!(change(Some(60), Some(5), false), Some(60));
    }
}
