//! Describes the stripes of a volume as one volume.

use super::ClusterView;
use holdfast_api::types::{VolumeState, VolumeStatus};
use holdfast_meta::{Catalogue, Volume};
use std::collections::BTreeMap;

impl ClusterView {
    pub(super) fn status(&self, volume: &Volume) -> VolumeStatus {
        let mut whole = self.status_of_stripe(volume);
        for stripe in self.catalogue.stripes(volume.id).skip(1).map(|it| self.status_of_stripe(it))
        {
            if whole.state == VolumeState::Serving {
                whole.state = stripe.state;
            }
            whole.replicas.extend(stripe.replicas);
            whole.min_replicas = whole.min_replicas.min(stripe.min_replicas);
            whole.generation += stripe.generation.saturating_sub(1);
            whole.commit_lsn += stripe.commit_lsn;
            whole.applied_lsn += stripe.applied_lsn;
            whole.sessions = whole.sessions.max(stripe.sessions);
            whole.in_flight += stripe.in_flight;
            let (sum, more) = (&mut whole.counters, stripe.counters);
            sum.reads += more.reads;
            sum.read_bytes += more.read_bytes;
            sum.writes += more.writes;
            sum.write_bytes += more.write_bytes;
            sum.discards += more.discards;
            sum.flushes += more.flushes;
            sum.errors += more.errors;
        }
        whole
    }
}

/// Adds the other stripes of each volume. The first stripe of a volume comes first.
pub(super) fn with_stripes<'a>(
    catalogue: &'a Catalogue,
    volumes: &[&'a Volume],
) -> Vec<&'a Volume> {
    // The given records come last and so win, because one may be the placeholder of a snapshot.
    let all = volumes.iter().flat_map(|it| catalogue.stripes(it.id)).chain(volumes.iter().copied());
    all.map(|it| (it.id, it)).collect::<BTreeMap<_, _>>().into_values().collect()
}
