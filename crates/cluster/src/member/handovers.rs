//! Remembers the engines that have just changed nodes, whose short pause is no fault.

use super::{
    Cluster,
    runner::{Controller, Next, Schedule},
};
use holdfast_meta::Catalogue;
use holdfast_types::VolumeId;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The time that an engine has to start after a handover, before its volume is reported.
const GRACE: Duration = Duration::from_secs(3);

/// When the grace period of each volume ends.
#[derive(Default)]
pub struct Handovers(BTreeMap<VolumeId, Instant>);

impl Handovers {
    pub fn record(&mut self, before: &Catalogue, after: &Catalogue, now: Instant) {
        self.0.retain(|_, end| now < *end);
        for id in after.changed_volumes(before) {
            let node = |it: &Catalogue| it.volume(id)?.attached.map(|attached| attached.node);
            let Some((from, to)) = node(before).zip(node(after)) else { continue };
            // This node may learn of the request and of the handover at once.
            let left_relay = after.relays(id).any(|it| it == from);
            // The engine of a restricted node leaves no relay behind.
            let kept_users = from != to
                && before.attachment_no(id) == after.attachment_no(id)
                && after.volume(id).is_some_and(|it| !it.restricted_users.is_empty());
            if before.moves_to(id) == Some(to) || left_relay || kept_users {
                self.0.insert(id, now + GRACE);
            }
        }
    }

    pub fn is_recent(&self, volume: VolumeId, now: Instant) -> bool {
        self.0.get(&volume).is_some_and(|end| now < *end)
    }
}

/// Finds the handovers in the catalogue's changes.
pub struct HandoverTracker {
    cluster: Cluster,
    seen: Arc<Catalogue>,
}

impl HandoverTracker {
    pub fn new(cluster: Cluster) -> Self {
        Self { seen: cluster.catalogue(), cluster }
    }
}

impl Controller for HandoverTracker {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.cluster.meta.catalogue())
    }

    async fn pass(&mut self) -> Next {
        let before = std::mem::replace(&mut self.seen, self.cluster.catalogue());
        self.cluster.handovers.lock().record(&before, &self.seen, Instant::now());
        Next::Idle
    }
}

impl Cluster {
    pub fn was_just_handed_over(&self, volume: VolumeId) -> bool {
        self.handovers.lock().is_recent(volume, Instant::now())
    }
}
