//! Deletes the pods whose block device has failed permanently, so that their controllers replace
//! them. Restarting a container would not help, because the kubelet mounts a volume once per pod.
//!
//! The kubelet puts a pod's UID into the path of each of its mounts. A pod is deleted only if the
//! kernel shows the failed device under such a path, so its replacement is never affected.

use crate::{Error, persist, scheduling::is_finished};
use k8s_openapi::api::core::v1::{Event, EventSource, Pod};
use kube::{
    Api, Client, Resource as _, ResourceExt as _,
    api::{DeleteParams, ListParams, ObjectMeta, PostParams, Preconditions},
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::sleep;

/// The interval between checks, which only read local files while no device is lost.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A mount of a device that will never serve I/O again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LostMount {
    /// The mount point.
    pub path: PathBuf,
    /// The volume's name.
    pub volume: String,
    /// Why the device has failed.
    pub cause: String,
}

/// Restarts the pods of the Kubernetes node `node` that use one of the mounts that `lost` returns.
/// With `pod_logs`, the kubelet's directory of logs, it needs no permission to list pods.
///
/// # Errors
/// There is no Kubernetes configuration.
pub async fn restart_pods(
    node: &str,
    pod_logs: Option<&Path>,
    lost: impl Fn() -> BTreeSet<LostMount>,
) -> Result<!, Error> {
    let kube = holdfast_kubeclient::connect().await?;
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let mut handled = BTreeSet::new();
    loop {
        let reconcile = async || {
            let mounts = lost();
            if !mounts.is_subset(&handled) {
                let new: Vec<&LostMount> = mounts.difference(&handled).collect();
                let mut outcome = Ok(());
                let pods = match pod_logs {
                    Some(logs) => local_pods(&kube, logs, &new).await?,
                    None => Api::<Pod>::all(kube.clone()).list(&on_node).await?.items,
                };
                for pod in pods {
                    if let Some(mount) = new.iter().find(|mount| is_affected(&pod, mount)) {
                        // One pod that cannot be deleted must not hold up the others.
                        outcome = outcome.and(restart(&kube, &pod, mount).await);
                    }
                }
                outcome?;
            }
            Ok(mounts)
        };
        handled = persist(POLL_INTERVAL, reconcile).await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Finds the pods of `mounts` by their log directories, whose names are `NAMESPACE_NAME_UID`.
///
/// A pod is read by a dry run of its deletion. An admission policy can limit that to this machine,
/// whereas the permission to read pods would cover the whole cluster.
async fn local_pods(kube: &Client, logs: &Path, mounts: &[&LostMount]) -> Result<Vec<Pod>, Error> {
    let entries =
        logs.read_dir().map_err(|error| Error::Other(format!("{}: {error}", logs.display())))?;
    let mut pods = Vec::new();
    for entry in entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()) {
        let [namespace, name, uid] = entry.split('_').collect::<Vec<_>>()[..] else { continue };
        if !mounts.iter().any(|mount| mount.path.iter().any(|part| part == uid)) {
            continue;
        }
        let this_pod = Preconditions { uid: Some(uid.to_owned()), ..Preconditions::default() };
        let trial = DeleteParams::default().preconditions(this_pod).dry_run();
        match Api::<Pod>::namespaced(kube.clone(), namespace).delete(name, &trial).await {
            Err(kube::Error::Api(refused)) if matches!(refused.code, 404 | 409) => {}
            found => pods.extend(found?.left()),
        }
    }
    pods.iter_mut().for_each(|pod| pod.metadata.deletion_timestamp = None);
    Ok(pods)
}

fn is_affected(pod: &Pod, mount: &LostMount) -> bool {
    pod.metadata.deletion_timestamp.is_none()
        && !is_finished(pod)
        && pod.uid().is_some_and(|uid| mount.path.iter().any(|part| part == uid.as_str()))
}

async fn restart(kube: &Client, pod: &Pod, mount: &LostMount) -> Result<(), Error> {
    let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
    let action = if pod.owner_references().iter().any(|owner| owner.controller == Some(true)) {
        let this_pod = Preconditions { uid: pod.uid(), ..Preconditions::default() };
        let pods = Api::<Pod>::namespaced(kube.clone(), &namespace);
        match pods.delete(&name, &DeleteParams::default().preconditions(this_pod)).await {
            Err(kube::Error::Api(refused)) if matches!(refused.code, 404 | 409) => return Ok(()),
            deleted => deleted?,
        };
        "Holdfast has deleted the pod, so that its replacement gets a new device"
    } else {
        "no controller would recreate this pod, so you must delete it and create it again"
    };
    let LostMount { volume, cause, .. } = mount;
    let message = format!("the device of volume {volume} has failed ({cause}); {action}");
    tracing::warn!(namespace, pod = name, "{message}");
    let event = Event {
        metadata: ObjectMeta { generate_name: Some("holdfast-".into()), ..ObjectMeta::default() },
        involved_object: pod.object_ref(&()),
        type_: Some("Warning".into()),
        reason: Some("VolumeDeviceLost".into()),
        message: Some(message),
        source: Some(EventSource { component: Some("holdfast-devices".into()), host: None }),
        ..Event::default()
    };
    let events = Api::<Event>::namespaced(kube.clone(), &namespace);
    if let Err(error) = events.create(&PostParams::default(), &event).await {
        tracing::warn!(error = %Error::from(error), "cannot record an event for the pod");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn only_a_live_pod_that_has_the_mount_is_affected() {
        let affected = |pod: &Value, path: &str| {
            let mount = LostMount { path: path.into(), volume: "db".into(), cause: String::new() };
            is_affected(&serde_json::from_value(pod.clone()).unwrap(), &mount)
        };
        let pod = json!({"metadata": {"uid": "u-1"}});
        let files = "/k/pods/u-1/volumes/kubernetes.io~csi/db/mount";
        assert!(affected(&pod, files));
        assert!(affected(&pod, "/k/plugins/kubernetes.io/csi/volumeDevices/publish/db/u-1"));
        assert!(!affected(&pod, "/k/pods/u-12/volumes/kubernetes.io~csi/pvc-u-1/mount"));
        for other in [
            json!({"metadata": {"uid": "u-2"}}),
            json!({"metadata": {"uid": "u-1", "deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            json!({"metadata": {"uid": "u-1"}, "status": {"phase": "Succeeded"}}),
        ] {
            assert!(!affected(&other, files), "{other}");
        }
    }
}
