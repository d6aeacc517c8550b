//! This node's peers, and its view of the metadata group.

use super::{
    MetricSources,
    text::{MetricKind, MetricsPage},
};
use holdfast_cluster::QUORUM_SILENT_MS_MAX;
use holdfast_meta::MetaStatus;
use holdfast_types::NodeId;

/// Whether this node leads with a live quorum. A leader keeps its role after losing its majority.
fn has_quorum(meta: &MetaStatus, me: NodeId) -> bool {
    meta.leader == Some(me)
        && meta.failed.is_none()
        && meta.quorum_silent_ms.is_none_or(|ms| ms <= QUORUM_SILENT_MS_MAX)
}

impl MetricSources {
    pub(super) fn leases(&self, page: &mut MetricsPage) {
        let help = "Remaining time of the lease that another node has granted to the engines on this node.";
        let mut family = page.family("holdfast_lease_remaining_seconds", MetricKind::Gauge, help);
        for peer in &self.shard.peers {
            let left = peer.lease_ms as f64 / 1e3;
            family.add(&[("peer", &self.node(peer.node))], left);
        }
        let help = "1 if another node is reachable, else 0.";
        let mut family = page.family("holdfast_peer_up", MetricKind::Gauge, help);
        for peer in &self.shard.peers {
            family.add(&[("peer", &self.node(peer.node))], u8::from(peer.alive));
        }
    }

    pub(super) fn group(&self, page: &mut MetricsPage) {
        let meta = &self.meta;
        let leads = meta.leader == Some(self.me);
        let each: [(&str, &str, u64); 6] = [
            (
                "holdfast_group_leader",
                "1 if this node leads the metadata group, else 0.",
                u64::from(leads),
            ),
            (
                "holdfast_group_has_leader",
                "1 if this node knows a leader of the metadata group, else 0.",
                u64::from(meta.leader.is_some()),
            ),
            (
                "holdfast_group_available",
                "1 if this node leads the metadata group and a majority responds to it, else 0.",
                u64::from(has_quorum(meta, self.me)),
            ),
            ("holdfast_group_term", "Raft term of the metadata group.", meta.term),
            (
                "holdfast_group_applied_index",
                "Index of the last metadata log entry that this node has applied.",
                meta.last_applied,
            ),
            (
                "holdfast_group_failed",
                "1 if this node has stopped participating in the metadata group because its \
                 store has failed, else 0.",
                u64::from(meta.failed.is_some()),
            ),
        ];
        for (metric, help, value) in each {
            page.family(metric, MetricKind::Gauge, help).add(&[], value);
        }
        let help = "Nodes in the metadata group.";
        let mut members = page.family("holdfast_group_members", MetricKind::Gauge, help);
        members.add(&[("role", "voter")], meta.voters.len());
        members.add(&[("role", "learner")], meta.learners.len());
    }
}
