//! Waits until the replicas of a new volume exist.

use super::disks::healthy_disks;
use holdfast_api::types::{ErrorBody, ErrorCode};
use holdfast_cluster::{APPLY_MAX, Cluster, api::errors, name_of};
use holdfast_meta::StripeRef;
use holdfast_types::VolumeId;
use std::time::{Duration, Instant};

/// The timeout for a quorum of a new volume's replicas. Creating a replica takes milliseconds.
const CREATE_MAX: Duration = Duration::from_secs(20);
/// How long a creation that has a quorum waits for all replicas before it reports the missing ones.
const ALL_READY_MAX: Duration = Duration::from_secs(3);

/// Waits for a quorum of a new volume's replicas, and briefly for the rest.
pub async fn wait_ready(cluster: &Cluster, id: VolumeId) -> Result<Option<String>, ErrorBody> {
    let (began, mut limit) = (Instant::now(), CREATE_MAX);
    let mut catalogues = cluster.meta.catalogue();
    // A pass that has just ended needs a moment to report its replicas.
    let mut was_applying = false;
    loop {
        let catalogue = catalogues.borrow_and_update().clone();
        let Some(volume) = catalogue.volume(id) else {
            return Err(errors::no_volume("that was just created; it was deleted meanwhile"));
        };
        // The stripe that has the fewest replicas decides.
        let lacks = |it: &StripeRef<'_>| it.set.members.iter().filter(|copy| !copy.ready).count();
        let stripe = volume.stripes().max_by_key(lacks).unwrap_or(volume.lowest_stripe());
        let all = stripe.set.members.len();
        let missing: Vec<String> = stripe
            .set
            .members
            .iter()
            .filter(|copy| !copy.ready)
            .map(|copy| name_of(cluster, copy.node))
            .collect();
        let ready = all - missing.len();
        let quorum = ready > all / 2;
        let waited = began.elapsed();
        if ready == all {
            return Ok(None);
        }
        if quorum && waited >= ALL_READY_MAX {
            return Ok(Some(format!(
                "{ready} of {all} replicas are ready; missing: {}. They will be created when \
                 their nodes are available",
                missing.join(", ")
            )));
        }
        // The replica of a clone is stored by the apply pass that follows its snapshot.
        if (limit..APPLY_MAX).contains(&waited) && volume.origin.is_some() {
            let mut late = stripe.set.members.clone();
            let nodes = late.iter().map(|it| it.node).collect();
            let healthy = healthy_disks(cluster, nodes).await;
            late.retain(|it| !it.ready && healthy.contains(&it.disk));
            let is_applying = ready + cluster.count_applying(late).await > all / 2;
            if std::mem::replace(&mut was_applying, is_applying) || is_applying {
                limit += CREATE_MAX;
                continue;
            }
        }
        if waited >= limit {
            return Err(ErrorBody::new(
                ErrorCode::Timeout,
                format!(
                    "volume {} is created, but only {ready} of {all} replicas are ready; missing: {}",
                    volume.name,
                    missing.join(", ")
                ),
                "it can be served once a majority of its replicas is ready; start those nodes or \
                 repair their disks (see `holdfast explain`), or delete the volume",
            ));
        }
        let left = if quorum { ALL_READY_MAX } else { limit }.saturating_sub(waited);
        // The loop checks again after either a change or a timeout.
        let _ = tokio::time::timeout(left, catalogues.changed()).await;
    }
}
