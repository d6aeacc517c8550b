//! Where pods run, and where the scheduler can put them.

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        core::v1::{Node, Pod, Taint, Toleration, Volume},
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::{Api, Client, ResourceExt as _, Result, api::ListParams};

/// The taints with which autoscalers start a drain, in place of a cordon.
const DRAIN_TAINTS: [&str; 2] = ["karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler"];

pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| {
        spec.unschedulable == Some(true)
            || spec.taints.iter().flatten().any(|taint| DRAIN_TAINTS.contains(&taint.key.as_str()))
    })
}

/// Lists the pods in this namespace that have all labels of `selector`.
pub(crate) async fn pods_of(kube: &Client, selector: &LabelSelector) -> Result<Vec<Pod>> {
    let labels = selector.match_labels.iter().flatten();
    let labels: Vec<String> = labels.map(|(key, value)| format!("{key}={value}")).collect();
    let matching = ListParams::default().labels(&labels.join(","));
    Ok(Api::<Pod>::default_namespaced(kube.clone()).list(&matching).await?.items)
}

/// The node of a pod that is scheduled and is neither finished nor being deleted.
pub(crate) fn running_on(pod: &Pod) -> Option<&str> {
    let stays = pod.metadata.deletion_timestamp.is_none() && !is_finished(pod);
    node_of(pod).filter(|_| stays)
}

pub(crate) fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

pub(crate) fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

pub(crate) fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

/// The claim that a volume names, or that Kubernetes creates for an ephemeral volume.
pub(crate) fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    let named = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone());
    named.or(volume.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name_any(), volume.name)))
}

/// Whether a pod condition, such as `Ready`, is true.
pub(crate) fn has_condition(pod: &Pod, name: &str) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|it| it.type_ == name && it.status == "True")
}

/// Whether the cordon and taints of the node `name` admit a new pod of `deployment`.
pub(crate) async fn admits(kube: &Client, name: &str, deployment: &Deployment) -> Result<bool> {
    let pod = deployment.spec.template.spec.as_ref();
    let tolerations = pod.and_then(|pod| pod.tolerations.as_deref()).unwrap_or_default();
    let node = Api::<Node>::all(kube.clone()).get_opt(name).await?;
    Ok(node.filter(|node| !is_cordoned(node)).and_then(|node| node.spec).is_some_and(|spec| {
        spec.taints.iter().flatten().all(|taint| is_tolerated(taint, tolerations))
    }))
}

fn is_tolerated(taint: &Taint, tolerations: &[Toleration]) -> bool {
    let is_unset_or =
        |field: Option<&str>, text: &str| field.is_none_or(|it| it.is_empty() || it == text);
    taint.effect == "PreferNoSchedule"
        || tolerations.iter().any(|it| {
            is_unset_or(it.key.as_deref(), &taint.key)
                && is_unset_or(it.effect.as_deref(), &taint.effect)
                && (it.operator.as_deref() == Some("Exists")
                    || it.value.as_deref().unwrap_or_default()
                        == taint.value.as_deref().unwrap_or_default())
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_toleration_must_match_key_value_and_effect() {
        let taint =
            from_value(json!({"key": "pool", "value": "storage", "effect": "NoSchedule"})).unwrap();
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), true),
            (json!({"key": "pool", "value": "storage"}), true),
            (json!({"key": "pool", "value": "web"}), false),
            (json!({"key": "zone", "operator": "Exists"}), false),
            (json!({"key": "pool", "operator": "Exists", "effect": "NoExecute"}), false),
        ] {
            let tolerations = [from_value(toleration.clone()).unwrap()];
            assert_eq!(is_tolerated(&taint, &tolerations), expected, "{toleration}");
        }
        assert!(!is_tolerated(&taint, &[]));
    }
}
