//! Repairs the attachments on which Kubernetes and Holdfast disagree, as after a restore of etcd.
//!
//! Kubernetes never detaches a volume from a node that it has forgotten, and never renews an
//! attachment that it believes to be current. Either keeps a pod from starting. The controller acts
//! only on a volume that Kubernetes wants attached and that no client uses.

use crate::{DRIVER, Error, machines::applied, persist};
use holdfast_api::{
    client::Client,
    types::{Expect, VolumeStatus},
};
use k8s_openapi::api::{core::v1::PersistentVolume, storage::v1::VolumeAttachment};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A difference must last from one pass to the next, because the two lists are not read at once.
const POLL_INTERVAL: Duration = Duration::from_secs(20);
/// The key under which the CSI driver gives Kubernetes an attachment's number.
pub const ATTACHMENT: &str = "attachment";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Repair {
    /// End Holdfast's attachment on this node.
    Release { node: String, number: u64 },
    /// Make the attacher publish the volume again for this VolumeAttachment.
    Renew { name: String, version: Option<String> },
}

/// Compares the number of Holdfast's attachment on each node with a volume's VolumeAttachments.
fn repairs(users: &BTreeMap<String, u64>, wanted: &[&VolumeAttachment]) -> Vec<Repair> {
    let of = |(node, &number): (&String, &u64)| {
        let Some(object) = wanted.iter().find(|it| it.spec.node_name == *node) else {
            return Some(Repair::Release { node: node.clone(), number });
        };
        let status = object.status.as_ref().filter(|status| status.attached)?;
        (*status.attachment_metadata.as_ref()?.get(ATTACHMENT)? != number.to_string())
            .then(|| Repair::Renew { name: object.name_any(), version: object.resource_version() })
    };
    let is_wanted = wanted.iter().any(|it| it.metadata.deletion_timestamp.is_none());
    users.iter().filter(|_| is_wanted).filter_map(of).collect()
}

/// The CSI handle of a Holdfast volume, unless it is a share, which its server attaches.
fn handle(volume: &PersistentVolume) -> Option<&str> {
    let spec = volume.spec.as_ref()?;
    let is_share = spec.volume_mode.as_deref() != Some("Block")
        && spec.access_modes.iter().flatten().any(|mode| mode == "ReadWriteMany");
    spec.csi.as_ref().filter(|csi| csi.driver == DRIVER && !is_share).map(|csi| &*csi.volume_handle)
}

pub(crate) async fn run(kube: &kube::Client, client: &Client) -> ! {
    let mut seen = BTreeSet::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        seen = persist(POLL_INTERVAL, async || reconcile(kube, client, &seen).await).await;
    }
}

/// Makes the repairs that were `seen` to be due before, and returns all that were due, by volume id.
async fn reconcile(
    kube: &kube::Client,
    client: &Client,
    seen: &BTreeSet<(String, Repair)>,
) -> Result<BTreeSet<(String, Repair)>, Error> {
    let volumes = client.volumes().await?;
    let (api, all) = (Api::<VolumeAttachment>::all(kube.clone()), ListParams::default());
    let (objects, bound) = (api.list(&all).await?, Api::all(kube.clone()).list(&all).await?);
    let handles: BTreeMap<String, &str> =
        bound.iter().filter_map(|it| Some((PersistentVolume::name_any(it), handle(it)?))).collect();
    let mut by_handle: BTreeMap<&str, Vec<&VolumeAttachment>> = BTreeMap::new();
    for object in &objects {
        let name = object.spec.source.persistent_volume_name.as_ref();
        if let Some(handle) = name.and_then(|name| handles.get(name)) {
            by_handle.entry(handle).or_default().push(object);
        }
    }
    let mut due = BTreeSet::new();
    for volume in &volumes {
        let Some(attached) = &volume.attached else { continue };
        let handles = [format!("{}.{}", volume.name, volume.id), volume.name.clone()];
        let wanted = handles.iter().filter_map(|it| by_handle.get(&**it)).flatten().copied();
        for repair in repairs(&attached.users, &wanted.collect::<Vec<_>>()) {
            // Lists of volumes omit the clients.
            if client.volume(&volume.name).await?.clients.is_empty() {
                let found = (volume.id.clone(), repair);
                if seen.contains(&found) {
                    apply(&api, client, volume, &found.1).await?;
                }
                due.insert(found);
            }
        }
    }
    Ok(due)
}

async fn apply(
    api: &Api<VolumeAttachment>,
    client: &Client,
    volume: &VolumeStatus,
    repair: &Repair,
) -> Result<(), Error> {
    match repair {
        Repair::Release { node, number } => {
            let is_shared = volume.attached.as_ref().is_some_and(|it| it.shared);
            let (if_id, if_attachment) = (Some(volume.id.clone()), (!is_shared).then_some(*number));
            let client = client.expecting(Expect { if_id, if_attachment, ..Expect::default() });
            client.release_volume(&volume.name, node).await?;
        }
        Repair::Renew { name, version } => {
            let patch =
                json!({"metadata": {"resourceVersion": version}, "status": {"attached": false}});
            applied(api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await)?;
        }
    }
    tracing::warn!(
        volume = volume.name,
        ?repair,
        "repaired an attachment that Kubernetes did not know"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_difference_from_what_kubernetes_wants_is_repaired() {
        let on_a = serde_json::from_value(json!({
            "metadata": {"name": "on-a"},
            "spec": {"attacher": DRIVER, "nodeName": "a", "source": {}},
            "status": {"attached": true, "attachmentMetadata": {ATTACHMENT: "4"}},
        }))
        .unwrap();
        let users = |node: &str, number| [(node.to_owned(), number)].into();
        assert_eq!(repairs(&users("a", 4), &[&on_a]), []);
        assert_eq!(repairs(&users("b", 5), &[]), [], "an operator may have attached it");
        assert_eq!(
            repairs(&users("b", 5), &[&on_a]),
            [Repair::Release { node: "b".into(), number: 5 }]
        );
        assert_eq!(
            repairs(&users("a", 6), &[&on_a]),
            [Repair::Renew { name: "on-a".into(), version: None }]
        );
    }
}
