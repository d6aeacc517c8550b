//! Selects the volumes whose replicas have to be examined, so that healthy ones cost no traffic. It
//! decides nothing about health, and may select too many.

use crate::diagnostics::diagnosis::FULL_BELOW_BYTES;
use holdfast_api::types::SHARE_STATE_LABEL;
use holdfast_cluster::{Cluster, NodeStates, Scope, peer::Topic};
use holdfast_meta::{Catalogue, ReplicaMember, StripeRef, Volume};
use holdfast_types::{StripeId, VolumeId};
use std::collections::BTreeSet;

pub(super) async fn find(cluster: &Cluster) -> BTreeSet<VolumeId> {
    let scope = Scope::disks(cluster.node_ids());
    let topics = [Topic::Exceptions, Topic::Spaces, Topic::Faults, Topic::PathFaults];
    let states = cluster.states(&scope, &topics).await;
    let can_attach =
        super::stale_reason(&cluster.meta.status()).is_none() && !cluster.is_store_hung();
    select(&cluster.catalogue(), states, can_attach)
}

fn select(catalogue: &Catalogue, states: NodeStates, can_attach: bool) -> BTreeSet<VolumeId> {
    let (mut answered, mut good_disks) = (BTreeSet::new(), BTreeSet::new());
    let (mut replicas, mut suspects) = (BTreeSet::new(), BTreeSet::new());
    let paths = states.broken_paths();
    for (node, state) in states.known {
        let Some(found) = state.exceptions else { continue };
        replicas.extend(found.absent.into_iter().chain(found.suspect));
        replicas.extend(found.lagging.into_iter().map(|(replica, _)| replica));
        suspects.extend(found.not_serving.into_iter().map(StripeId::volume));
        // A node cannot list its deviations from changes that it has missed.
        // A broken path may pass this short answer, and lose the report that the status needs.
        if state.faults.iter().any(|it| it.stops_catalogue()) || paths.lost_peers(node) > 0 {
            continue;
        }
        answered.insert(node);
        // A disk whose space came too late may be full.
        let roomy = state.spaces.iter().filter(|it| it.free_bytes >= FULL_BELOW_BYTES);
        good_disks.extend(roomy.map(|it| it.disk).filter(|it| found.disks.contains(&(*it, false))));
    }
    let is_bad =
        |it: &ReplicaMember| !good_disks.contains(&it.disk) || replicas.contains(&it.replica);
    let is_unhealthy = |stripe: StripeRef<'_>| {
        stripe.set.members.len() < stripe.wanted_replicas().into()
            || !stripe.set.learners.is_empty()
            || !stripe.doubts.is_empty()
            || stripe.set.all().any(is_bad)
    };
    let is_suspect = |volume: &&Volume| {
        volume.stripes().any(is_unhealthy)
            || volume.missing_stripes().next().is_some()
            || volume.attached.map_or(!can_attach, |attached| !answered.contains(&attached.node))
            || volume.revert.is_some()
            || volume.settings.labels.contains_key(SHARE_STATE_LABEL)
    };
    suspects.extend(catalogue.volumes().filter(is_suspect).map(|volume| volume.id));
    suspects
}
