//! Labels each volume with its Kubernetes namespace, claim and pods, for the console and the CLI,
//! and with the [`Record`] from which a restore recreates its objects. The same rounds assign spread groups.
//!
//! The CSI calls cannot do this: they miss volumes that exist already or are bound again, and no call
//! reports the pods of a lost node as gone.

use crate::{
    DRIVER, Error,
    claim_lifetime::{self, Lifetime},
    persist,
    record::{self, Record},
    scheduling::{claim_name, is_finished, volumes},
    spread_groups::{self, Groups},
    succession,
    watch_cache::WatchCache,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{ChangeLabels, ErrorBody, ErrorCode, Expect, VolumeStatus},
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::{Api, ResourceExt as _, api::ListParams};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// Kubernetes has updated a claim this long after it has marked its PersistentVolume as bound.
const BINDING_PAUSE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The volumes are listed again after this many rounds, in case someone else has changed a label.
const ROUNDS_PER_LIST: usize = 20;
pub(crate) const NAMESPACE_LABEL: &str = "kubernetes-namespace";
const KEYS: [&str; 5] =
    [NAMESPACE_LABEL, "kubernetes-claim", "kubernetes-pods", record::LABEL, succession::LABEL];
/// Further pods are only counted, so that the labels stay within their size limit.
const PODS_BYTES_MAX: usize = 256;

/// The values of [`KEYS`].
type Labels = [Option<String>; 5];

/// The namespace and the name of the claim that a volume is bound to.
pub(crate) fn of(volume: &VolumeStatus) -> Option<(&str, &str)> {
    Some((volume.labels.get(KEYS[0])?, volume.labels.get(KEYS[1])?))
}

/// Whether these are the labels of a volume that is bound to a claim.
pub(crate) fn is_bound(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(KEYS[1])
}

pub(crate) async fn run(kube: &kube::Client, client: &Client) -> ! {
    let bound = WatchCache::new();
    let rounds = async {
        let mut known = Vec::new();
        await_round(&bound, &mut known, Duration::ZERO).await;
        loop {
            let volumes = persist(POLL_INTERVAL, async || Ok(client.volumes().await?)).await;
            let (mut groups, mut stored) = (Groups::of(&volumes), stored_labels(volumes));
            for _ in 0..ROUNDS_PER_LIST {
                let began = Instant::now();
                persist(POLL_INTERVAL, async || {
                    reconcile(kube, client, &mut stored, &mut groups).await
                })
                .await;
                await_round(&bound, &mut known, began.elapsed()).await;
            }
        }
    };
    tokio::select! {
        never = bound.run(Api::all(kube.clone()), |it| bound_claim(it).map(drop)) => never,
        never = rounds => never,
    }
}

/// Waits for the next round, which comes early once a volume is bound that is not `known`. A claim
/// that is deleted before it has been recorded cannot be undeleted.
async fn await_round(bound: &WatchCache<()>, known: &mut Vec<String>, last_round: Duration) {
    let newly_bound = async {
        // Rounds take at most a fifth of the time, however many claims are being created.
        sleep(4 * last_round).await;
        while bound.names().iter().all(|name| known.binary_search(name).is_ok()) {
            *known = bound.names();
            sleep(BINDING_PAUSE).await;
        }
    };
    let _ = timeout(POLL_INTERVAL, newly_bound).await;
    *known = bound.names();
    sleep(BINDING_PAUSE).await;
}

/// The labels in the catalogue, by CSI handle.
fn stored_labels(volumes: Vec<VolumeStatus>) -> BTreeMap<String, Labels> {
    let labelled = volumes.into_iter().map(|mut volume| {
        if !is_bound(&volume.labels) {
            // The record of a released volume never changes, so it is not compared.
            volume.labels.remove(record::LABEL);
        }
        (format!("{}.{}", volume.name, volume.id), KEYS.map(|key| volume.labels.remove(key)))
    });
    labelled.filter(|(_, labels)| labels[1].is_some() || labels[4].is_some()).collect()
}

async fn reconcile(
    kube: &kube::Client,
    client: &Client,
    stored: &mut BTreeMap<String, Labels>,
    groups: &mut Groups,
) -> Result<(), Error> {
    let cached = ListParams::default().match_any();
    let volumes = Api::<PersistentVolume>::all(kube.clone()).list(&cached).await?;
    let claims: Vec<_> = volumes.iter().filter_map(|it| Some((bound_claim(it)?, it))).collect();
    let (mut wanted, mut wishes) = (BTreeMap::new(), Vec::new());
    for (handle, successor) in succession::observe(&volumes.items) {
        wanted.insert(handle, [None, None, None, None, serde_json::to_string(&successor).ok()]);
    }
    for namespace in claims.iter().map(|(claim, _)| claim.namespace).collect::<BTreeSet<_>>() {
        let pods = match Api::<Pod>::namespaced(kube.clone(), namespace).list(&cached).await {
            // The chart withholds this permission if `controller.lostNodes` is `leave`.
            Err(kube::Error::Api(refusal)) if refusal.code == 403 => Vec::new(),
            listed => listed?.items,
        };
        let users = pods_by_claim(&pods);
        let templates = spread_groups::templates(&pods);
        let is_independent = |claim: &PersistentVolumeClaim| {
            claim_lifetime::lifetime(claim, &pods) == Lifetime::Independent
        };
        let objects = Api::<PersistentVolumeClaim>::namespaced(kube.clone(), namespace);
        let objects = objects.list(&cached).await?;
        let objects: BTreeMap<_, _> = objects
            .iter()
            .filter_map(|it| Some((it.spec.as_ref()?.volume_name.clone()?, it)))
            .collect();
        for (claim, volume) in claims.iter().filter(|(claim, _)| claim.namespace == namespace) {
            let pods = users.get(claim.name).map(join);
            let object = objects.get(&volume.name_any()).filter(|it| it.name_any() == claim.name);
            let wish = object.map(|it| spread_groups::wish(it, &templates, pods.is_some()));
            wishes.extend(wish.map(|wish| (claim.handle, wish)));
            // An ephemeral claim ends with its pod, so no restore may create it.
            let record = object
                .filter(|it| is_independent(it))
                .and_then(|it| Record::of(volume, it)?.to_label());
            let labels = [Some(namespace.into()), Some(claim.name.into()), pods, record, None];
            wanted.insert(claim.handle, labels);
        }
    }
    let handles = stored.keys().cloned().chain(wanted.keys().map(ToString::to_string));
    // A wanted handle `NAME` refers to the same volume as a stored handle `NAME.ID`.
    let is_alias = |handle: &str| {
        let bare = handle.split_once('.').map(|(name, _)| name);
        !wanted.contains_key(handle) && bare.is_some_and(|name| wanted.contains_key(name))
    };
    for handle in handles.filter(|handle| !is_alias(handle)).collect::<BTreeSet<_>>() {
        let labels = wanted.get(&*handle);
        let needs_removal = |it: &&Labels| it[1].is_some();
        if labels == stored.get(&handle).filter(|it| labels.is_some() || needs_removal(it)) {
            continue;
        }
        label(client, &handle, labels.cloned().unwrap_or_default()).await?;
        match labels {
            Some(labels) => stored.insert(handle, labels.clone()),
            None => stored.remove(&handle),
        };
    }
    for (handle, wish) in wishes {
        groups.assign(client, handle, wish).await?;
    }
    Ok(())
}

async fn label(client: &Client, handle: &str, labels: Labels) -> Result<(), ClientError> {
    let is_bound = labels[1].is_some();
    let mut change =
        ChangeLabels { labels: KEYS.map(str::to_owned).into_iter().zip(labels).collect() };
    // Never remove the record: it is needed to restore a claim that was deleted by mistake.
    change.labels.retain(|key, value| key != record::LABEL || value.is_some());
    // A volume stays replaced until it is bound again, even if its successor's claim is deleted.
    change.labels.retain(|key, value| key != succession::LABEL || value.is_some() || is_bound);
    let (name, client) = addressed(client, handle);
    if let Some(refusal) = lasting_refusal(client.label_volume(name, &change).await)? {
        tracing::debug!(volume = name, %refusal, "cannot label the volume");
    }
    Ok(())
}

/// Returns the name in a CSI handle, and a client whose changes require the handle's id, if any.
pub(crate) fn addressed<'a>(client: &Client, handle: &'a str) -> (&'a str, Client) {
    let (name, id) = handle.split_once('.').map_or((handle, None), |(name, id)| (name, Some(id)));
    (name, client.expecting(Expect { if_id: id.map(str::to_owned), ..Expect::default() }))
}

/// Returns a refusal for which the other volumes must not wait: the volume is gone or has too many
/// labels, or the cluster's feature level is too low. It is tried again after the next list.
pub(crate) fn lasting_refusal<T>(
    answer: Result<T, ClientError>,
) -> Result<Option<ErrorBody>, ClientError> {
    const LASTING: [ErrorCode; 3] = [ErrorCode::NotFound, ErrorCode::Conflict, ErrorCode::Invalid];
    match answer {
        Err(ClientError::Refused(refusal)) if LASTING.contains(&refusal.code) => Ok(Some(refusal)),
        answer => answer.map(|_| None),
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Claim<'a> {
    handle: &'a str,
    namespace: &'a str,
    name: &'a str,
}

/// Returns the claim of a bound Holdfast volume. It checks the phase, because a released volume
/// still refers to its deleted claim.
fn bound_claim(volume: &PersistentVolume) -> Option<Claim<'_>> {
    volume.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"))?;
    let spec = volume.spec.as_ref()?;
    let (csi, claim) =
        (spec.csi.as_ref().filter(|csi| csi.driver == DRIVER)?, spec.claim_ref.as_ref()?);
    let (namespace, name) = (claim.namespace.as_ref()?, claim.name.as_ref()?);
    Some(Claim { handle: &csi.volume_handle, namespace, name })
}

/// The pods of one namespace that have not terminated, by the names of their claims.
fn pods_by_claim(pods: &[Pod]) -> BTreeMap<String, BTreeSet<String>> {
    let mut users = BTreeMap::<_, BTreeSet<_>>::new();
    for pod in pods.iter().filter(|pod| !is_finished(pod)) {
        for claim in volumes(pod).filter_map(|volume| claim_name(pod, volume)) {
            users.entry(claim).or_default().insert(pod.name_any());
        }
    }
    users
}

fn join(pods: &BTreeSet<String>) -> String {
    let mut bytes = 0;
    let fits = |pod: &&String| {
        bytes += pod.len() + 2;
        bytes <= PODS_BYTES_MAX
    };
    let named: Vec<_> = pods.iter().take_while(fits).map(String::as_str).collect();
    match pods.len() - named.len() {
        0 => named.join(", "),
        others => format!("{} and {others} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn only_a_bound_volume_of_this_driver_has_a_claim() {
        let volume = |driver, phase| -> PersistentVolume {
            let csi = json!({"driver": driver, "volumeHandle": "pvc-1.2"});
            let spec = json!({"csi": csi, "claimRef": {"namespace": "shop", "name": "data"}});
            from_value(json!({"spec": spec, "status": {"phase": phase}})).unwrap()
        };
        let claim = Claim { handle: "pvc-1.2", namespace: "shop", name: "data" };
        assert_eq!(bound_claim(&volume(DRIVER, "Bound")), Some(claim));
        assert_eq!(bound_claim(&volume(DRIVER, "Released")), None);
        assert_eq!(bound_claim(&volume("other", "Bound")), None);
    }

    #[test]
    fn live_pods_are_listed_by_claim_within_the_size_limit() {
        let pod = |name: &str, phase, volume| -> Pod {
            let spec = json!({"containers": [], "volumes": [volume]});
            from_value(
                json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": phase}}),
            )
            .unwrap()
        };
        let data = || json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
        let users = pods_by_claim(&[
            pod("b", "Running", data()),
            pod("a", "Pending", data()),
            pod("job", "Succeeded", data()),
            pod("c", "Running", json!({"name": "scratch", "ephemeral": {}})),
            pod("d", "Running", json!({"name": "v", "emptyDir": {}})),
        ]);
        let shown: Vec<_> = users.iter().map(|(claim, pods)| (&**claim, join(pods))).collect();
        assert_eq!(shown, [("c-scratch", "c".to_owned()), ("data", "a, b".to_owned())]);
        let longest = ["a".repeat(253), "b".repeat(253)];
        assert_eq!(join(&longest.clone().into()), format!("{} and 1 more", longest[0]));
    }
}
