//! Keeps the cluster autoscaler from deleting nodes that hold replicas or vote.
//!
//! The autoscaler treats guards as DaemonSet pods, so they do not block a scale-down. It deletes
//! several idle nodes at once, which could destroy all replicas of a volume.

use crate::{Error, repeat};
use holdfast_api::types::NodeRole;
use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, Client, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

/// By default, the autoscaler deletes a node only after it has been idle for ten minutes.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
/// Records that Holdfast set the `SCALE_DOWN_DISABLED` annotation, and may therefore remove it.
const HOLDS_DATA: &str = "csi.holdfast.internal/holds-data";

pub(crate) async fn run(kube: &Client, client: &holdfast_api::client::Client) -> ! {
    repeat(POLL_INTERVAL, async || reconcile(kube, client).await).await
}

async fn reconcile(kube: &Client, client: &holdfast_api::client::Client) -> Result<(), Error> {
    client.ready().await?;
    let status = client.status().await?;
    if status.cluster.stale.is_some() {
        return Ok(());
    }
    let nodes = Api::<Node>::all(kube.clone());
    for node in nodes.list_metadata(&ListParams::default()).await? {
        let name = node.name_any();
        let mut members = status.nodes.iter().filter(|it| it.name == name);
        let volumes = status.volumes.iter().chain(&status.internal_volumes);
        let mut replicas = volumes.flat_map(|volume| &volume.replicas);
        let is_needed = members.any(|it| matches!(it.role, NodeRole::Leader | NodeRole::Voter))
            || replicas.any(|replica| replica.node == name);
        if let Some(annotations) = change(node.annotations(), is_needed) {
            let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
            nodes.patch_metadata(&name, &PatchParams::default(), &patch).await?;
        }
    }
    Ok(())
}

/// The merge patch for a node's annotations, if they have to change.
fn change(annotations: &BTreeMap<String, String>, is_needed: bool) -> Option<Value> {
    let is_protected = annotations.get(SCALE_DOWN_DISABLED).is_some_and(|it| it == "true");
    let value = match is_needed {
        true if !is_protected => json!("true"),
        false if annotations.contains_key(HOLDS_DATA) => Value::Null,
        _ => return None,
    };
    Some(json!({SCALE_DOWN_DISABLED: value, HOLDS_DATA: value}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_annotation_that_holdfast_set_is_removed() {
        let set = |keys: &[&str]| -> BTreeMap<String, String> {
            keys.iter().map(|key| ((*key).to_owned(), "true".to_owned())).collect()
        };
        let (ours, theirs) = (set(&[SCALE_DOWN_DISABLED, HOLDS_DATA]), set(&[SCALE_DOWN_DISABLED]));
        assert_eq!(change(&set(&[]), true), Some(json!(ours)));
        assert_eq!(
            change(&ours, false),
            Some(json!({SCALE_DOWN_DISABLED: null, HOLDS_DATA: null}))
        );
        assert_eq!(change(&ours, true), None);
        assert_eq!((change(&theirs, true), change(&theirs, false)), (None, None));
    }
}
