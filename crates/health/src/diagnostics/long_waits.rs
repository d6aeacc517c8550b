//! Finds the client requests that have waited for too long, whatever the cause (ADR 0107).

use super::diagnosis::Evidence;
use holdfast_cluster::{Cluster, NodeStates, name_in};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::Catalogue;
use holdfast_protect::backups::restore_gate;
use holdfast_serving::relay;
use holdfast_types::{NodeId, StripeId, VolumeId};
use std::{collections::BTreeMap, time::Duration};

/// A wait of 15 s must show in every report of health, and a summary is cached for up to 4 s.
pub(super) const LONG_WAIT: Duration = Duration::from_secs(11);
/// A relay that reaches its engine leaves the verdict to it for this long, because only the engine
/// knows whether it throttles a request. It throttles none for longer.
const LONG_WAIT_UNDER_LIMITS: Duration = Duration::from_secs(30);

/// For each stripe, the nodes at which its clients wait, with the longest wait in milliseconds.
pub(crate) type LongWaits = BTreeMap<StripeId, Vec<(NodeId, u64)>>;

/// For each volume and node that claims its engine, the restricted nodes that do not reach that node,
/// with their names and their silence in milliseconds.
pub(crate) type CutOffUsers = BTreeMap<(VolumeId, NodeId), Vec<(NodeId, String, u64)>>;

/// The long waits at this node's engines, restore gates and relays, in milliseconds.
pub(super) async fn local(cluster: &Cluster) -> Result<Vec<(StripeId, u64)>, ShardGone> {
    let mut at_engines = cluster.shard.gather(|shard| shard.long_waits(LONG_WAIT)).await?;
    let at_gates = cluster.shard.gather(|_| restore_gate::long_waits(LONG_WAIT)).await?;
    at_engines.extend(at_gates.into_iter().map(|(id, waited)| (id.first_stripe(), waited)));
    let mut at_relays = cluster.shard.gather(|_| relay::long_waits(LONG_WAIT)).await?;
    let catalogue = cluster.catalogue();
    at_relays.retain(|(id, waited, cut_off)| {
        let qos = catalogue.volume(id.volume()).map(|volume| volume.settings.qos);
        let has_limits = qos.is_some_and(|qos| qos.max_iops > 0 || qos.max_bytes_per_s > 0);
        !has_limits || *cut_off >= LONG_WAIT || *waited >= LONG_WAIT_UNDER_LIMITS
    });
    let all =
        at_engines.into_iter().chain(at_relays.into_iter().map(|(id, waited, _)| (id, waited)));
    Ok(all.map(|(id, waited)| (id, waited.as_millis() as u64)).collect())
}

/// Sorts the long waits at `nodes` by stripe, and notes the nodes that have not told theirs. Releases
/// before 0.8 never do.
pub(crate) fn add(
    evidence: &mut Evidence,
    catalogue: &Catalogue,
    states: &NodeStates,
    nodes: impl IntoIterator<Item = NodeId>,
) {
    for node in nodes {
        let Some(waits) = states.known.get(&node).and_then(|it| it.waits.as_ref()) else {
            evidence.unknown_waits.push(node);
            continue;
        };
        for &(volume, user, silent_ms) in &waits.cut_off_users {
            let users = evidence.cut_off_users.entry((volume, node)).or_default();
            users.push((user, name_in(catalogue, user), silent_ms));
        }
        for &(stripe, waited_ms) in &waits.longest_ms {
            evidence.long_waits.entry(stripe).or_default().push((node, waited_ms));
        }
    }
}
