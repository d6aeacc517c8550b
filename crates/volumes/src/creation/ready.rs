//! Waits until the replicas of a new volume exist.

use super::disks::healthy_disks;
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode};
use holdfast_cluster::{APPLY_MAX, Cluster, api::errors, name_in};
use holdfast_meta::{Catalogue, ReplicaMember, StripeRef, Volume};
use holdfast_types::VolumeId;
use std::time::{Duration, Instant};

/// The timeout for a quorum of a new volume's replicas. Creating a replica takes milliseconds.
const CREATE_MAX: Duration = Duration::from_secs(20);
/// How long a creation that has a quorum waits for all replicas before it reports the missing ones.
const ALL_READY_MAX: Duration = Duration::from_secs(3);

/// Waits for a quorum of a new volume's replicas, and briefly for the rest.
pub async fn wait_ready(cluster: &Cluster, id: VolumeId) -> ApiResult<Option<String>> {
    let (began, mut limit) = (Instant::now(), CREATE_MAX);
    let mut catalogues = cluster.meta.catalogue();
    // A pass that has just ended needs a moment to report its replicas.
    let mut was_applying = false;
    loop {
        let catalogue = catalogues.borrow_and_update().clone();
        let Some(volume) = catalogue.volume(id) else {
            return Err(errors::no_volume("that was just created; it was deleted meanwhile"));
        };
        match plan(&catalogue, volume, began.elapsed(), limit) {
            Step::Answer(answer) => return answer,
            // The loop checks again after either a change or a timeout.
            Step::Wait(left) => _ = tokio::time::timeout(left, catalogues.changed()).await,
            Step::WaitIfApplying { members, needed, otherwise } => {
                let is_applying = count_applying(cluster, members).await >= needed;
                if !std::mem::replace(&mut was_applying, is_applying) && !is_applying {
                    return Err(otherwise);
                }
                limit += CREATE_MAX;
            }
        }
    }
}

/// Counts the `members` that are not ready, and whose healthy disks are applying their logs.
async fn count_applying(cluster: &Cluster, mut members: Vec<ReplicaMember>) -> usize {
    let healthy = healthy_disks(cluster, members.iter().map(|it| it.node).collect()).await;
    members.retain(|it| !it.ready && healthy.contains(&it.disk));
    cluster.count_applying(members).await
}

enum Step {
    Answer(ApiResult<Option<String>>),
    Wait(Duration),
    /// The wait goes on if enough `members` for a quorum are still being stored.
    WaitIfApplying {
        members: Vec<ReplicaMember>,
        needed: usize,
        otherwise: ErrorBody,
    },
}

fn plan(catalogue: &Catalogue, volume: &Volume, waited: Duration, limit: Duration) -> Step {
    // The stripe that has the fewest replicas decides.
    let lacks = |it: &StripeRef<'_>| it.set.members.iter().filter(|copy| !copy.ready).count();
    let stripe = volume.stripes().max_by_key(lacks).unwrap_or(volume.lowest_stripe());
    let (members, all) = (stripe.set.members.clone(), stripe.set.members.len());
    let (ready, quorum) = (all - lacks(&stripe), all / 2 + 1);
    let late = members.iter().filter(|copy| !copy.ready).map(|copy| name_in(catalogue, copy.node));
    let summary = format!(
        "{ready} of {all} replicas are ready; missing: {}",
        Vec::from_iter(late).join(", ")
    );
    let limit = if ready >= quorum { ALL_READY_MAX } else { limit };
    if ready == all {
        return Step::Answer(Ok(None));
    } else if waited < limit {
        return Step::Wait(limit - waited);
    } else if ready >= quorum {
        let notice = format!("{summary}. They will be created when their nodes are available");
        return Step::Answer(Ok(Some(notice)));
    }
    let message = format!("volume {} is created, but only {summary}", volume.name);
    let remedy = "it can be served once a majority of its replicas is ready; start those nodes or \
                  repair their disks (see `holdfast explain`), or delete the volume";
    let otherwise = ErrorBody::new(ErrorCode::Timeout, message, remedy);
    // The replica of a clone is stored by the apply pass that follows its snapshot.
    match waited < APPLY_MAX && volume.origin.is_some() {
        true => Step::WaitIfApplying { members, needed: quorum - ready, otherwise },
        false => Step::Answer(Err(otherwise)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_creation_waits_long_for_a_quorum_and_briefly_for_the_rest() {
        let (catalogue, mut volume) = holdfast_fixtures::after(&[]);
        for (ready, waited_s, expected) in
            [(3, 0, "ready"), (2, 2, "waits"), (2, 3, "notice"), (1, 19, "waits"), (1, 20, "fails")]
        {
            for (index, copy) in volume.stripes[0].set.members.iter_mut().enumerate() {
                copy.ready = index < ready;
            }
            let step = match plan(&catalogue, &volume, Duration::from_secs(waited_s), CREATE_MAX) {
                Step::Answer(Ok(None)) => "ready",
                Step::Answer(Ok(Some(_))) => "notice",
                Step::Answer(Err(_)) => "fails",
                Step::Wait(_) | Step::WaitIfApplying { .. } => "waits",
            };
            assert_eq!(step, expected, "{ready} ready after {waited_s} s");
        }
    }
}
