//! Assigns each share that is in use to a pod of the shares' DaemonSet.
//!
//! The pods are running before they are needed, so a failover waits for no scheduler and no image.
//! A wrong decision costs a pause and no data, so Holdfast's own view of a node is enough.

use super::{
    ADDRESSES, Assignment, SELECTOR, ShareRecord, Shares, annotation, annotations, cluster_ip,
    labels, object,
};
use crate::{
    Error, persist,
    scheduling::{has_condition, running_on},
};
use holdfast_api::client::Client;
use k8s_openapi::api::{
    core::v1::{Node, Pod, Service},
    discovery::v1::EndpointSlice,
};
use kube::{
    Api, Resource as _, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions},
};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The DaemonSet runs only on nodes with this label, so a cluster without shares needs neither its
/// pods nor its image.
const NODE_LABEL: &str = "csi.holdfast.internal/shares";
pub(super) const PODS: &str = "app.kubernetes.io/name=holdfast,app.kubernetes.io/component=shares";

/// The settings of the controller that places shares.
#[derive(Clone, Debug)]
pub struct SharePlacement {
    /// The node that reports which nodes are alive.
    pub client: Client,
    /// A share leaves a node that has been unreachable for this long.
    pub gone_after: Duration,
}

/// A ready pod whose node is not gone.
#[derive(Clone, Debug)]
struct Candidate {
    pod: String,
    node: String,
    ips: Vec<IpAddr>,
    is_online: bool,
    is_cordoned: bool,
    shares: usize,
}

/// Returns the index of the candidate that should serve a share. `current` names the pod that
/// serves it now, and that pod's node.
fn choose(candidates: &[Candidate], current: Option<(&str, &str)>) -> Option<usize> {
    let (pod, node) = current.unzip();
    let is_current = |it: &Candidate| Some(&*it.pod) == pod;
    let usable = candidates.iter().enumerate().filter(|(_, it)| it.is_online || is_current(it));
    // During an upgrade, a share moves to its pod's successor, and so moves only once.
    let rank =
        |it: &Candidate| (it.is_cordoned, !is_current(it), Some(&*it.node) != node, it.shares);
    usable.min_by_key(|(_, it)| rank(it)).map(|(index, _)| index)
}

impl SharePlacement {
    pub(crate) async fn run(self, kube: &kube::Client) -> ! {
        tokio::select! {
            never = self.keep_placed(kube) => never,
            never = super::missing_image::run(kube) => never,
        }
    }

    async fn keep_placed(&self, kube: &kube::Client) -> ! {
        let shares = Shares::new(kube);
        let mut is_idle = false;
        loop {
            let reconcile = async || {
                let all = shares.list().await?;
                if !all.is_empty() {
                    self.place(kube, &shares, &all).await?;
                }
                if !all.is_empty() || !is_idle {
                    label_nodes(kube, !all.is_empty()).await?;
                }
                Ok(all.is_empty())
            };
            is_idle = persist(POLL_INTERVAL, reconcile).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Updates the EndpointSlice of each share. Every write is conditional on the slice as it was
    /// read before its Service and the pods, so the other controller's older view cannot undo a
    /// newer decision.
    async fn place(
        &self,
        kube: &kube::Client,
        shares: &Shares,
        all: &[(Service, ShareRecord)],
    ) -> Result<(), Error> {
        let api = Api::<EndpointSlice>::default_namespaced(kube.clone());
        let slices = api.list(&ListParams::default().labels(SELECTOR)).await?.items;
        if slices.is_empty() && all.iter().all(|(_, record)| record.nodes.is_empty()) {
            return Ok(());
        }
        let slices: BTreeMap<_, _> = slices.into_iter().map(|it| (it.name_any(), it)).collect();
        let addresses = shares.config_maps.get(ADDRESSES).await?.data.unwrap_or_default();
        let mut candidates = self.candidates(kube).await?;
        for assignment in slices.values().filter_map(annotation::<Assignment>) {
            let serving = candidates.iter_mut().filter(|it| it.pod == assignment.pod);
            serving.for_each(|it| it.shares += 1);
        }
        let mut outcome = Ok(());
        for (service, record) in shares.list().await? {
            let slice = slices.get(&service.name_any());
            let placed =
                place_one(&api, &service, record, slice, &addresses, &mut candidates).await;
            outcome = outcome.and(match placed {
                Err(Error::Kubernetes(error)) if is_stale(&error) => Ok(()),
                placed => placed,
            });
        }
        outcome
    }

    async fn candidates(&self, kube: &kube::Client) -> Result<Vec<Candidate>, Error> {
        let cordoned = ListParams::default().fields("spec.unschedulable=true");
        let cordoned = Api::<Node>::all(kube.clone()).list_metadata(&cordoned).await?;
        let pods = Api::<Pod>::default_namespaced(kube.clone());
        let pods = pods.list(&ListParams::default().labels(PODS)).await?;
        let mut nodes = self.client.nodes().await?;
        nodes.retain(|node| !node.compute);
        let mut candidates = Vec::new();
        for pod in pods.iter().filter(|pod| has_condition(pod, "Ready")) {
            let Some(node) = nodes.iter().find(|it| Some(&*it.name) == running_on(pod)) else {
                continue;
            };
            let is_gone = |silence: Duration| silence >= self.gone_after;
            if node.silent_ms.map(Duration::from_millis).is_some_and(is_gone)
                && self.client.unreachable_for(&node.name).await?.is_some_and(is_gone)
            {
                continue;
            }
            let ips = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
            candidates.push(Candidate {
                pod: pod.name_any(),
                node: node.name.clone(),
                ips: ips.filter_map(|it| it.ip.parse().ok()).collect(),
                is_online: node.online,
                is_cordoned: cordoned.iter().any(|it| it.name_any() == node.name),
                shares: 0,
            });
        }
        // A controller that is cut off from the other nodes must not draw all shares to its own.
        if nodes.iter().filter(|node| node.online).count() * 2 <= nodes.len() {
            candidates.clear();
        }
        Ok(candidates)
    }
}

fn is_stale(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(refused) if matches!(refused.code, 404 | 409))
}

async fn place_one(
    api: &Api<EndpointSlice>,
    service: &Service,
    record: ShareRecord,
    slice: Option<&EndpointSlice>,
    addresses: &BTreeMap<String, String>,
    candidates: &mut [Candidate],
) -> Result<(), Error> {
    let (name, version) = (service.name_any(), slice.and_then(|it| it.resource_version()));
    if record.nodes.is_empty() {
        if slice.is_some() {
            let seen = Preconditions { resource_version: version, uid: None };
            api.delete(&name, &DeleteParams::default().preconditions(seen)).await?;
        }
        return Ok(());
    }
    let before = slice.and_then(annotation::<Assignment>);
    let node_before = slice.and_then(|it| it.endpoints.iter().flatten().next()?.node_name.clone());
    let current = before.as_ref().map(|it| &*it.pod).zip(node_before.as_deref());
    let is_ipv6 = cluster_ip(service).is_some_and(|ip| ip.is_ipv6());
    let chosen = choose(candidates, current).and_then(|index| {
        let chosen = &mut candidates[index];
        let ip = *chosen.ips.iter().find(|ip| ip.is_ipv6() == is_ipv6)?;
        chosen.shares += usize::from(current.is_none_or(|(pod, _)| pod != chosen.pod));
        Some((chosen.pod.clone(), chosen.node.clone(), ip))
    });
    // Without a candidate, the current pod may still serve, and must learn of changed clients.
    let kept = before.clone().zip(node_before).map(|(it, node)| (it.pod, node, it.listen.ip()));
    let Some((pod, node, ip)) = chosen.or(kept) else { return Ok(()) };
    let clients = record.nodes.iter().filter_map(|node| addresses.get(node));
    let clients: BTreeSet<IpAddr> =
        clients.flat_map(|list| list.split(' ')).filter_map(|ip| ip.parse().ok()).collect();
    let after = Assignment { share: record.share, pod, listen: (ip, record.port).into(), clients };
    if before.as_ref() == Some(&after) {
        return Ok(());
    }
    let mut labels = labels();
    labels.insert("kubernetes.io/service-name", &name);
    labels.insert("endpointslice.kubernetes.io/managed-by", crate::DRIVER);
    let wanted: EndpointSlice = object(json!({
        "metadata": {
            "name": name,
            "resourceVersion": version,
            "labels": labels,
            "annotations": annotations(&after),
            "ownerReferences": [service.owner_ref(&())],
        },
        "addressType": if is_ipv6 { "IPv6" } else { "IPv4" },
        "ports": [{"name": "nfs", "port": record.port}],
        "endpoints": [{"addresses": [ip], "nodeName": node, "conditions": {"ready": true}}],
    }))?;
    match slice {
        Some(_) => api.replace(&name, &PostParams::default(), &wanted).await?,
        None => api.create(&PostParams::default(), &wanted).await?,
    };
    if before.is_none_or(|before| before.pod != after.pod) {
        tracing::info!(volume = after.share.volume, node, pod = after.pod, "assigned the share");
    }
    Ok(())
}

async fn label_nodes(kube: &kube::Client, is_wanted: bool) -> Result<(), Error> {
    let api = Api::<Node>::all(kube.clone());
    let wrong = format!("{}{NODE_LABEL}", if is_wanted { "!" } else { "" });
    for node in api.list_metadata(&ListParams::default().labels(&wrong)).await? {
        let patch = json!({"metadata": {"labels": {NODE_LABEL: is_wanted.then_some("true")}}});
        api.patch_metadata(&node.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three pods on the nodes a, b and c, which serve two shares, none and one.
    fn chosen(current: Option<(&str, &str)>, change: impl Fn(&mut Candidate)) -> Option<String> {
        let mut all = [("a", 2), ("b", 0), ("c", 1)].map(|(node, shares)| Candidate {
            pod: format!("pod-{node}"),
            node: node.to_owned(),
            ips: Vec::new(),
            is_online: true,
            is_cordoned: false,
            shares,
        });
        all.iter_mut().for_each(change);
        choose(&all, current).map(|index| all[index].node.clone())
    }

    #[test]
    fn a_share_moves_only_for_a_reason() {
        let on_a = Some(("pod-a", "a"));
        assert_eq!(chosen(on_a, |_| ()).unwrap(), "a");
        assert_eq!(chosen(on_a, |it| it.is_online = it.node != "a").unwrap(), "a");
        assert_eq!(chosen(on_a, |it| it.is_cordoned = true).unwrap(), "a");
        assert_eq!(chosen(on_a, |it| it.is_cordoned = it.node == "a").unwrap(), "b");
    }

    #[test]
    fn a_new_server_is_the_successor_or_else_the_least_loaded_pod() {
        assert_eq!(chosen(Some(("old-a", "a")), |_| ()).unwrap(), "a");
        assert_eq!(chosen(Some(("pod-d", "d")), |_| ()).unwrap(), "b");
        assert_eq!(chosen(None, |it| it.is_online = it.node != "b").unwrap(), "c");
        assert_eq!(chosen(None, |it| it.is_online = false), None);
    }
}
