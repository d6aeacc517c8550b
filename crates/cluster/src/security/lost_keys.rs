//! Finds the wrapping keys that no node can use, without which a volume cannot be attached.

use super::{Security, volume_keys};
use crate::member::Cluster;
use futures_util::future::join_all;
use holdfast_keys::wrapped_by;
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// The interval between two checks, which bounds the load on a key server.
const INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a key is lost, so that its return shows soon.
const INTERVAL_WHILE_LOST: Duration = Duration::from_secs(3);
/// A report waits this long for a check, and otherwise uses the previous one.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The refusal of each node, by the name of the wrapping key.
#[derive(Clone, Debug, Default)]
pub struct LostKeys(Arc<BTreeMap<String, Vec<(NodeId, String)>>>);

impl LostKeys {
    /// The refusals, if the volume is detached and needs a lost key. An engine keeps its key.
    pub fn refusals(&self, catalogue: &Catalogue, volume: &Volume) -> Option<&[(NodeId, String)]> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&needed_key(catalogue, volume)?).map(Vec::as_slice)
    }
}

/// The latest check, and the time at which the next is due.
#[derive(Default)]
pub(super) struct LastCheck {
    found: LostKeys,
    due: Option<Instant>,
}

impl Security {
    /// Starts a check if one is due.
    pub async fn lost_keys(self: &Arc<Self>) -> LostKeys {
        let now = Instant::now();
        let is_due = {
            let mut last = self.last_key_check.lock();
            let is_due = last.due.is_none_or(|due| due <= now);
            if is_due {
                last.due = Some(now + INTERVAL);
            }
            is_due
        };
        if is_due {
            let security = self.clone();
            let _ =
                timeout(WAIT_MAX, tokio::spawn(async move { security.check_keys().await })).await;
        }
        self.last_key_check.lock().found.clone()
    }

    async fn check_keys(&self) {
        let catalogue = self.cluster.catalogue();
        let samples =
            catalogue.volumes().filter_map(|it| Some((needed_key(&catalogue, it)?, it.id)));
        let samples: BTreeMap<_, _> = samples.collect();
        let checks = samples.into_iter().map(|(name, volume)| async move {
            Some((name, refusals(&self.cluster, volume).await?))
        });
        let found: BTreeMap<_, _> = join_all(checks).await.into_iter().flatten().collect();
        let interval = if found.is_empty() { INTERVAL } else { INTERVAL_WHILE_LOST };
        *self.last_key_check.lock() =
            LastCheck { found: LostKeys(Arc::new(found)), due: Some(Instant::now() + interval) };
    }
}

fn needed_key(catalogue: &Catalogue, volume: &Volume) -> Option<String> {
    let is_idle = volume.attached.is_none() && !volume.is_in_trash();
    catalogue.wrapped_key(volume.id).filter(|_| is_idle).map(wrapped_by)
}

/// Returns why each node cannot use the key, unless one can. A silent node cannot attach a volume either.
async fn refusals(cluster: &Cluster, volume: VolumeId) -> Option<Vec<(NodeId, String)>> {
    let refusal = |node| async move {
        Some((node, volume_keys::can_serve(cluster, node, volume).await.err()?.cause.to_string()))
    };
    // This node has the key in most clusters, so that no other is asked.
    let own = refusal(cluster.me.id).await?;
    let catalogue = cluster.catalogue();
    let others = catalogue.all_nodes().filter(|it| !it.is_restricted() && it.id != cluster.me.id);
    let others: Vec<_> = others.map(|it| it.id).collect();
    join_all(others.into_iter().map(refusal)).await.into_iter().chain([Some(own)]).collect()
}
