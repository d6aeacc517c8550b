//! A node, its pods and its volumes as Kubernetes' API has them.

use super::plan::{FailoverTaint, ObservedNode};
use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, Pod, Taint},
    storage::v1::VolumeAttachment,
};
use kube::{
    Api, Client, Resource, ResourceExt as _, Result,
    api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions},
};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::{collections::BTreeSet, fmt::Debug};

/// As `holdfast-csi` calls itself.
const DRIVER: &str = "csi.holdfast.internal";
/// The key of our own taint.
const LOST: &str = "csi.holdfast.internal/lost";
/// What a person would put on a node that is off; Kubernetes looks at the key alone.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// Its value when it is ours to take away.
const BY_US: &str = "holdfast";

/// A Kubernetes node, with access to its pods and volumes through the Kubernetes API.
pub(super) struct KubeNode {
    kube: Client,
    node: Node,
    /// Of our volumes.
    attachments: Vec<VolumeAttachment>,
    has_others: bool,
    /// That use them.
    pods: Vec<Pod>,
}

impl KubeNode {
    /// `None`: there is no node of that name.
    pub(super) async fn read(kube: &Client, name: &str) -> Result<Option<Self>> {
        let Some(node) = Api::<Node>::all(kube.clone()).get_opt(name).await? else {
            return Ok(None);
        };
        let all = Api::<VolumeAttachment>::all(kube.clone()).list(&ListParams::default()).await?;
        let there = all.into_iter().filter(|it| it.spec.node_name == name);
        let (attachments, others): (Vec<_>, Vec<_>) =
            there.partition(|it| it.spec.attacher == DRIVER);
        // Volumes without a driver, as those of iSCSI, are attached without an object of their own.
        let mut used = node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten());
        let has_others = !others.is_empty() || used.any(|volume| !volume.contains(DRIVER));
        let mut claims = BTreeSet::new();
        for name in
            attachments.iter().filter_map(|it| it.spec.source.persistent_volume_name.as_ref())
        {
            let volume = Api::<PersistentVolume>::all(kube.clone()).get_opt(name).await?;
            let claim = volume.and_then(|volume| volume.spec?.claim_ref);
            claims.extend(claim.and_then(|claim| claim.namespace.zip(claim.name)));
        }
        let on_it = ListParams::default().fields(&format!("spec.nodeName={name}"));
        let mut pods = Api::<Pod>::all(kube.clone()).list(&on_it).await?.items;
        pods.retain(|pod| claims_of(pod).any(|claim| claims.contains(&claim)));
        Ok(Some(Self { kube: kube.clone(), node, attachments, has_others, pods }))
    }

    pub(super) fn observed_state(&self) -> ObservedNode {
        ObservedNode {
            mark: mark_of(&self.node),
            has_ours: !self.attachments.is_empty(),
            has_others: self.has_others,
            has_pods: !self.pods.is_empty(),
        }
    }

    pub(super) async fn mark(&mut self, mark: FailoverTaint) -> Result<()> {
        self.retaint(|it| it.key == LOST, Some(taint(LOST, word(mark), "NoSchedule"))).await
    }

    /// Unless somebody has.
    pub(super) async fn put_out_of_service(&mut self) -> Result<()> {
        if taints(&self.node).any(|it| it.key == OUT_OF_SERVICE) {
            return Ok(());
        }
        self.retaint(|_| false, Some(taint(OUT_OF_SERVICE, BY_US, "NoExecute"))).await
    }

    pub(super) async fn unmark(&mut self) -> Result<()> {
        let ours = |it: &Taint| {
            it.key == LOST || it.key == OUT_OF_SERVICE && it.value.as_deref() == Some(BY_US)
        };
        self.retaint(ours, None).await
    }

    /// Refused when the node has changed since it was read: others have taints, too.
    async fn retaint(&mut self, goes: fn(&Taint) -> bool, comes: Option<Taint>) -> Result<()> {
        let all: Vec<&Taint> = taints(&self.node).filter(|it| !goes(it)).chain(&comes).collect();
        let version = self.node.resource_version();
        let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"taints": all}});
        let (nodes, name) = (Api::all(self.kube.clone()), self.node.name_any());
        self.node = nodes.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        Ok(())
    }

    /// Kubernetes would do it, once it has found the node not ready and collects garbage: a minute later.
    pub(super) async fn delete_pods(&self) -> Result<()> {
        for pod in &self.pods {
            let namespace = pod.namespace().unwrap_or_default();
            delete(Api::namespaced(self.kube.clone(), &namespace), pod).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_attachments(&self) -> Result<()> {
        for attachment in &self.attachments {
            delete(Api::all(self.kube.clone()), attachment).await?;
        }
        Ok(())
    }
}

/// Without waiting for its node, and no later one of its name.
async fn delete<K: Resource + Clone + DeserializeOwned + Debug>(api: Api<K>, it: &K) -> Result<()> {
    let only = Preconditions { uid: it.uid(), ..Preconditions::default() };
    let at_once = DeleteParams::default().grace_period(0).preconditions(only);
    match api.delete(&it.name_any(), &at_once).await {
        Err(kube::Error::Api(refused)) if matches!(refused.code, 404 | 409) => Ok(()),
        done => done.map(drop),
    }
}

fn word(mark: FailoverTaint) -> &'static str {
    match mark {
        FailoverTaint::Leaving => "leaving",
        FailoverTaint::Left => "left",
    }
}

pub(super) fn mark_of(node: &Node) -> Option<FailoverTaint> {
    let value = taints(node).find(|it| it.key == LOST)?.value.as_deref()?;
    [FailoverTaint::Leaving, FailoverTaint::Left].into_iter().find(|mark| word(*mark) == value)
}

fn taint(key: &str, value: &str, effect: &str) -> Taint {
    Taint { key: key.into(), value: Some(value.into()), effect: effect.into(), time_added: None }
}

fn taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten())
}

/// Namespace and name of each claim that a pod names, or that is made for it.
fn claims_of(pod: &Pod) -> impl Iterator<Item = (String, String)> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| {
        let named = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone());
        let made = volume.ephemeral.as_ref().map(|_| format!("{}-{}", pod.name_any(), volume.name));
        pod.namespace().zip(named.or(made))
    })
}
