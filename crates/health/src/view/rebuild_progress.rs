//! Fetches rebuild progress from the nodes of the replicas that are being rebuilt.

use holdfast_api::types::{FillStatus, ReplicaState, ReplicaStatus};
use holdfast_cluster::{Cluster, peer::RebuildReport};
use holdfast_meta::StripeRef;
use holdfast_types::NodeId;

/// Adds rebuild progress to the status of a volume's replicas.
pub(crate) async fn add(cluster: &Cluster, stripe: StripeRef<'_>, replicas: &mut [ReplicaStatus]) {
    for replica in replicas {
        let Some(node) = node_to_ask(stripe, replica) else { continue };
        replica.fill = cluster.rebuild_progress(node, stripe.id).await.and_then(to_api);
        if let Some(fill) = replica.fill.as_mut().filter(|_| replica.state == ReplicaState::Slow) {
            // A slow replica is not gaining on new writes, so its remaining time is unknown.
            fill.left_s = None;
        }
    }
}

/// The node of a replica of `stripe` that may be rebuilding. That includes idle replicas, because
/// without a serving engine only their node knows of a rebuild.
fn node_to_ask(stripe: StripeRef<'_>, replica: &ReplicaStatus) -> Option<NodeId> {
    let may_be_rebuilding =
        matches!(replica.state, ReplicaState::CatchingUp | ReplicaState::Slow | ReplicaState::Idle);
    let node = stripe.set.all().find(|copy| copy.replica.to_string() == replica.id)?.node;
    // A node reports one progress value per stripe. If the node has both a voter and a learner, the
    // value belongs to the learner.
    let has_learner = stripe.set.learners.iter().any(|other| other.node == node);
    (may_be_rebuilding && !(replica.holds_all() && has_learner)).then_some(node)
}

/// The progress of a volume's stripes, which are rebuilt on one node at the same time.
pub(crate) fn sum(stripes: impl Iterator<Item = RebuildReport>) -> Option<FillStatus> {
    to_api(stripes.reduce(|sum, more| RebuildReport {
        work_done: sum.work_done + more.work_done,
        work_total: sum.work_total + more.work_total,
        bytes: sum.bytes + more.bytes,
        elapsed_ms: sum.elapsed_ms.max(more.elapsed_ms),
    })?)
}

/// Returns `None` if the replica needs only log records, which takes just a moment.
pub(crate) fn to_api(fill: RebuildReport) -> Option<FillStatus> {
    let RebuildReport { work_done: passed, work_total: of, bytes, elapsed_ms: for_ms } = fill;
    let percent = passed.saturating_mul(100).checked_div(of)?.min(99);
    // Releases before 0.6 report all work as done after their first pass.
    let left = (0 < passed && passed < of).then(|| (of - passed) as f64 / passed as f64);
    Some(FillStatus {
        percent: percent as u8,
        copied_bytes: bytes,
        bytes_per_s: bytes.saturating_mul(1000) / for_ms.max(1),
        left_s: left.map(|part| (for_ms as f64 * part / 1000.0).ceil() as u64),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_is_extrapolated_from_the_rate_so_far() {
        let fill =
            RebuildReport { work_done: 250, work_total: 1000, bytes: 64 << 20, elapsed_ms: 2000 };
        let (copied_bytes, bytes_per_s) = (64 << 20, 32 << 20);
        let expected = FillStatus { percent: 25, copied_bytes, bytes_per_s, left_s: Some(6) };
        assert_eq!(to_api(fill), Some(expected));
        let both = FillStatus { copied_bytes: 128 << 20, bytes_per_s: 64 << 20, ..expected };
        assert_eq!(sum([fill, fill].into_iter()), Some(both));
        let begun = RebuildReport { work_done: 0, work_total: 1000, bytes: 0, elapsed_ms: 0 };
        assert_eq!(to_api(begun), Some(FillStatus::default()));
        assert_eq!(to_api(RebuildReport { work_total: 0, ..begun }), None);
        let done = to_api(RebuildReport { work_done: 1000, ..fill }).unwrap();
        assert_eq!((done.percent, done.left_s), (99, None));
    }
}
