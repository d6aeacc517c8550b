//! Asks the nodes about a volume's replicas and its engine.

use super::{
    CHECK_MAX,
    data_loss::SurvivingReplica,
    survey::{self, Blocks, Engine, Facts, StripeSurvey},
};
use futures_util::future::join_all;
use holdfast_cluster::{
    Cluster, Scope, name_of,
    peer::{PeerQuery, PeerResponse, ReplicaReport},
};
use holdfast_engine::scrub::DIGEST_SLOTS;
use holdfast_meta::{Catalogue, ReplicaMember, StripeRef, Volume};
use holdfast_types::{SLOT_BYTES, SlotNo, StripeId};
use std::{sync::Arc, time::Instant};
use tokio::time::timeout_at;

/// Observes the engine of `volume`, and the replicas of one of its stripes or of all.
pub(super) async fn facts(
    cluster: &Cluster,
    catalogue: &Arc<Catalogue>,
    volume: &Volume,
    only: Option<StripeId>,
) -> Facts {
    let wanted = volume.stripes().filter(|it| only.is_none_or(|only| it.id == only)).collect();
    let stripes = stripes(cluster, catalogue, wanted).await;
    let engine = match catalogue.engine_node(volume) {
        None => Engine::Absent,
        Some(node) => match cluster.volume_report(node, volume.id).await {
            Ok(report) => Engine::reported(node, &report, volume.id),
            Err(_) => Engine::Silent(node),
        },
    };
    Facts { catalogue: catalogue.clone(), volume: volume.clone(), engine, stripes }
}

/// Surveys these stripes of one volume, in order. `catalogue` must have been read before the call,
/// because the bounds of a busy volume soon pass the replicas' answers.
pub(super) async fn stripes(
    cluster: &Cluster,
    catalogue: &Catalogue,
    stripes: Vec<StripeRef<'_>>,
) -> Vec<StripeSurvey> {
    let reports = cluster.reports(&Scope::everything(cluster.node_ids())).await;
    let mut held = Vec::new();
    for (node, report) in reports {
        for ReplicaReport { stripe, replica, disk, .. } in report.replicas {
            // A node may still have a stale copy of a disk that another node has taken over.
            if catalogue.part(disk).is_some_and(|known| known.drive.node == node) {
                held.push((stripe, ReplicaMember { replica, node, disk, ready: true }));
            }
        }
    }
    let asked: Vec<_> = stripes.iter().map(|&it| replicas(cluster, it, &held)).collect();
    let found = join_all(asked).await;
    survey::assess(catalogue, stripes, found)
}

/// Asks for the state of every replica: members first, then learners, then those in `held` that the
/// set does not list.
async fn replicas(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    held: &[(StripeId, ReplicaMember)],
) -> Vec<SurvivingReplica> {
    let mut all = Vec::from_iter(stripe.set.all().copied());
    let (id, voters, listed) = (stripe.id, stripe.set.members.len(), all.len());
    for (of, copy) in held {
        if *of == id && stripe.set.all().all(|it| it.replica != copy.replica) {
            all.push(*copy);
        }
    }
    let ask = |(index, at): (usize, ReplicaMember)| async move {
        let found = cluster.surviving_state(at.node, id, at.replica).await;
        let (node, voter, listed) = (name_of(cluster, at.node), index < voters, index < listed);
        SurvivingReplica { at, node, voter, listed, found, doubt: None }
    };
    let mut found = join_all(all.into_iter().enumerate().map(ask)).await;
    // The member of a missing stripe is a placeholder.
    found.retain(|copy| !stripe.is_missing() || !copy.voter);
    found
}

/// Reads a replica that has left the replica set. Releases before 0.7 reset a replica without
/// marking it as incomplete, so only its blocks can tell.
pub(super) async fn blocks(
    cluster: &Cluster,
    facts: &Facts,
    stripe: StripeId,
    kept: &SurvivingReplica,
    until: Instant,
) -> Blocks {
    // A replica that was reset votes again only after it has caught up.
    let Some(found) = kept.found.as_ref().ok().filter(|_| !kept.voter) else {
        return Blocks::Intact;
    };
    let slots = facts.volume.size_bytes.div_ceil(SLOT_BYTES as u64);
    for from in (0..slots).step_by(DIGEST_SLOTS as usize).map(SlotNo::new) {
        let (replica, at, count) = (kept.at.replica, found.commit, DIGEST_SLOTS);
        let query = PeerQuery::Digest { stripe, replica, at, from, count };
        match timeout_at(until.into(), cluster.query(kept.at.node, query, CHECK_MAX)).await {
            Ok(Ok(PeerResponse::Digest(_))) => {}
            Ok(Ok(PeerResponse::Corrupt(block))) => return Blocks::Corrupt(block),
            _ => return Blocks::Unchecked,
        }
    }
    Blocks::Intact
}
