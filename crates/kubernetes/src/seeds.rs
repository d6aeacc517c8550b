//! Decides which of the node pods' addresses stand for a node that the cluster should have.

use crate::scheduling::node_of;
use k8s_openapi::api::core::v1::Pod;
use std::{collections::BTreeSet, net::IpAddr};

pub(crate) fn address(pod: &Pod) -> Option<IpAddr> {
    pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()
}

/// Returns the addresses that the pod at `own` on `machine` contacts without expecting a node there.
///
/// A new node expects one node on each machine, although a machine has two pods during a rollout.
/// A member expects none, because it learns the cluster's size from the catalogue.
pub(crate) fn optional(pods: &[Pod], machine: &str, own: IpAddr, is_member: bool) -> Vec<IpAddr> {
    let mut counted = BTreeSet::from([machine]);
    let mut optional = Vec::new();
    for pod in pods {
        let Some(ip) = address(pod).filter(|ip| *ip != own) else { continue };
        let stays = pod.metadata.deletion_timestamp.is_none();
        let is_expected = !is_member && stays && node_of(pod).is_some_and(|it| counted.insert(it));
        optional.extend((!is_expected).then_some(ip));
    }
    optional
}
