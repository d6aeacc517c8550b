//! Finds the restricted nodes whose probes do not reach their engines on this node (ADR 0115).
//! Their clients wait where no engine or relay can see it.

use super::long_waits::LONG_WAIT;
use holdfast_cluster::{Cluster, peer::CutOffUser};
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::{NodeId, VolumeId};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Instant};

/// A volume and its user, with the attachment number and the epoch. A change of either restarts the
/// timeout.
type Usage = (VolumeId, NodeId, u64, u64);

/// The time of each usage's last probe, or else of the first search that has seen it.
#[derive(Default)]
pub struct RestrictedUsers(Mutex<BTreeMap<Usage, Instant>>);

impl RestrictedUsers {
    pub fn record_probe(&self, cluster: &Cluster, user: NodeId) {
        let (catalogue, now) = (cluster.catalogue(), Instant::now());
        let mut heard = self.0.lock();
        for volume in catalogue.volumes_on(user) {
            if let Some(usage) = usage_at(&catalogue, cluster.me.id, volume, user) {
                heard.insert(usage, now);
            }
        }
    }

    pub(super) fn cut_off(&self, cluster: &Cluster) -> Vec<CutOffUser> {
        let (catalogue, now) = (cluster.catalogue(), Instant::now());
        let mut heard = self.0.lock();
        let (before, mut found) = (std::mem::take(&mut *heard), Vec::new());
        for volume in catalogue.volumes_on(cluster.me.id) {
            for &user in &volume.restricted_users {
                let Some(usage) = usage_at(&catalogue, cluster.me.id, volume, user) else {
                    continue;
                };
                let last = before.get(&usage).copied().unwrap_or(now);
                heard.insert(usage, last);
                let silence = now.saturating_duration_since(last);
                if silence >= LONG_WAIT {
                    found.push((volume.id, user, silence.as_millis() as u64));
                }
            }
        }
        found
    }
}

fn usage_at(catalogue: &Catalogue, engine: NodeId, volume: &Volume, user: NodeId) -> Option<Usage> {
    if volume.attached?.node != engine {
        return None;
    }
    Some((volume.id, user, catalogue.attachment_of(volume, user)?.get(), volume.epoch.get()))
}
