//! Finds the failovers that wait because no candidate can unwrap the volume's key.

use crate::diagnostics::diagnosis::Evidence;
use holdfast_cluster::{Cluster, peer::QueryError, security::volume_keys};
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::{task::JoinSet, time::timeout};

/// The timeout for a check. A key server that hangs has its own condition.
const CHECK_MAX: Duration = Duration::from_secs(1);
/// The most volumes that one view checks, which bounds the load on the key server.
const VOLUMES_MAX: usize = 8;

/// Adds the errors of each volume whose candidates all refuse. A late answer is not a refusal.
pub(super) async fn check(cluster: &Cluster, catalogue: &Catalogue, evidence: &mut Evidence) {
    let mut checks = JoinSet::new();
    for (at, nodes) in candidates(catalogue, evidence) {
        for node in nodes {
            let (cluster, id) = (cluster.clone(), evidence.volumes[at].id.volume());
            checks.spawn(async move {
                let answer = timeout(CHECK_MAX, volume_keys::can_serve(&cluster, node, id)).await;
                match answer.ok().and_then(Result::err).map(|error| error.cause) {
                    Some(QueryError::Failed(reason)) => (at, node, Some(reason)),
                    _ => (at, node, None),
                }
            });
        }
    }
    for (at, node, refusal) in unanimous(checks.join_all().await) {
        evidence.volumes[at].keys.push((node, refusal));
    }
}

/// Keeps the answers about those volumes for which every answer is a refusal.
fn unanimous(
    mut answers: Vec<(usize, NodeId, Option<String>)>,
) -> Vec<(usize, NodeId, Option<String>)> {
    let servable: BTreeSet<_> = answers.iter().filter(|it| it.2.is_none()).map(|it| it.0).collect();
    answers.retain(|it| !servable.contains(&it.0));
    answers.sort();
    answers
}

/// The nodes that could replace each lost engine that needs a key, by its first stripe's position.
fn candidates(catalogue: &Catalogue, evidence: &Evidence) -> BTreeMap<usize, BTreeSet<NodeId>> {
    let waiting = evidence.volumes.iter().enumerate().filter(|(_, stripe)| {
        let is_lost = stripe.engine.is_some_and(|node| !evidence.is_up(node));
        let id = stripe.id.volume();
        let fails_over = is_lost
            && stripe.id.is_first()
            && catalogue.volume(id).is_some_and(Volume::has_remote_clients);
        fails_over && volume_keys::needs_key(catalogue, id)
    });
    let mut found = BTreeMap::new();
    for (at, stripe) in waiting.take(VOLUMES_MAX) {
        let nodes = stripe.voters().map(|it| it.node).chain(stripe.relays.iter().copied());
        found.insert(at, nodes.filter(|node| evidence.is_up(*node)).collect::<BTreeSet<_>>());
    }
    found
}
