//! Decides which pods may leave a lost node. This module does no I/O.
//!
//! The node may only be cut off, so its pods may still be running. Holdfast fences its own volumes,
//! but the replacement of a pod would be a second writer on any other volume.

use crate::scheduling::{claim_name, is_finished, volumes};
use k8s_openapi::api::core::v1::{Pod, Volume};
use kube::ResourceExt as _;
use std::collections::BTreeSet;

/// The namespace and name of a PersistentVolumeClaim.
pub(super) type Claim = (String, String);

/// The pods of a node, by what a failover does with them.
#[derive(Debug, Default)]
pub(super) struct Evacuation {
    /// Pods with Holdfast volumes that are deleted.
    pub(super) leaving: Vec<Pod>,
    /// Pods with Holdfast volumes that are left alone.
    pub(super) staying: Vec<Pod>,
    /// The claims of the staying pods, which remain attached and are not fenced.
    pub(super) kept: BTreeSet<Claim>,
    /// Some pod, with or without Holdfast volumes, has a volume that Holdfast cannot fence.
    pub(super) has_foreign: bool,
}

impl Evacuation {
    /// `ours` are the claims of the node's Holdfast volumes. With `force`, no pod stays.
    pub(super) fn of(mut pods: Vec<Pod>, ours: &BTreeSet<Claim>, force: bool) -> Self {
        pods.retain(|pod| !is_finished(pod));
        let is_foreign = |pod: &Pod| {
            volumes(pod).any(|volume| match claim(pod, volume) {
                Some(claim) => !ours.contains(&claim),
                None => !is_harmless(volume),
            })
        };
        let has_foreign = pods.iter().any(is_foreign);
        pods.retain(|pod| claims(pod).any(|claim| ours.contains(&claim)));
        let mut plan = Self { leaving: pods, has_foreign, ..Self::default() };
        // A pod that shares a volume with a staying pod could not start elsewhere, so it stays too.
        while let Some(at) = plan.leaving.iter().position(|pod| {
            !force && is_foreign(pod) || claims(pod).any(|claim| plan.kept.contains(&claim))
        }) {
            let pod = plan.leaving.swap_remove(at);
            plan.kept.extend(claims(&pod));
            plan.staying.push(pod);
        }
        plan
    }
}

/// Whether a pod's replacement on another node cannot write to this volume. Types that are not
/// listed, including future ones, count as unsafe.
fn is_harmless(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
        || volume.empty_dir.is_some()
        || volume.host_path.is_some()
        || volume.image.is_some()
        || volume.csi.as_ref().is_some_and(|inline| inline.read_only == Some(true))
}

fn claims(pod: &Pod) -> impl Iterator<Item = Claim> {
    volumes(pod).filter_map(|volume| claim(pod, volume))
}

fn claim(pod: &Pod, volume: &Volume) -> Option<Claim> {
    pod.namespace().zip(claim_name(pod, volume))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn pod(name: &str, volumes: &[Value]) -> Pod {
        let spec = json!({"containers": [], "volumes": volumes});
        from_value(json!({"metadata": {"name": name, "namespace": "ns"}, "spec": spec})).unwrap()
    }

    fn claimed(name: &str) -> Value {
        json!({"name": name, "persistentVolumeClaim": {"claimName": name}})
    }

    fn evacuate(pods: &[Pod], force: bool) -> (Vec<String>, Evacuation) {
        let ours = ["a", "b", "c", "db-scratch"].map(|name| ("ns".to_owned(), name.to_owned()));
        let plan = Evacuation::of(pods.to_vec(), &ours.into(), force);
        (plan.leaving.iter().map(Pod::name_any).collect(), plan)
    }

    #[test]
    fn only_pods_whose_volumes_are_all_ours_leave() {
        let local = [
            claimed("a"),
            json!({"name": "scratch", "ephemeral": {}}),
            json!({"name": "token", "projected": {}}),
            json!({"name": "vault", "csi": {"driver": "secrets", "readOnly": true}}),
        ];
        let (leaving, plan) = evacuate(&[pod("db", &local), pod("web", &[])], false);
        assert_eq!((leaving, plan.has_foreign), (vec!["db".to_owned()], false));
        for foreign in [
            claimed("nfs"),
            json!({"name": "v", "nfs": {"server": "s", "path": "/"}}),
            json!({"name": "v", "csi": {"driver": "nfs.csi.k8s.io"}}),
            json!({"name": "v", "ephemeral": {}}),
        ] {
            let pods = [pod("db", &local), pod("mixed", &[claimed("b"), foreign.clone()])];
            let (leaving, plan) = evacuate(&pods, false);
            assert_eq!(leaving, ["db"], "{foreign}");
            assert!(plan.kept.contains(&("ns".to_owned(), "b".to_owned())));
            assert_eq!(evacuate(&pods, true).0, ["db", "mixed"]);
            assert!(evacuate(&[pod("other", &[foreign])], false).1.has_foreign);
        }
    }

    #[test]
    fn pods_that_share_volumes_stay_together() {
        let pods = [
            pod("second", &[claimed("b"), claimed("c")]),
            pod("first", &[claimed("a"), claimed("b")]),
            pod("mixed", &[claimed("a"), claimed("nfs")]),
        ];
        let (leaving, plan) = evacuate(&pods, false);
        assert_eq!((leaving.len(), plan.staying.len()), (0, 3));
    }
}
