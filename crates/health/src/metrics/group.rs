//! This node's peers, and its view of the metadata group.

use super::{MetricSources, MetricsPage};
use holdfast_cluster::{QUORUM_SILENT_MS_MAX, name_in};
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
        let mut peers =
            page.table(&self.shard.peers, |it| [("peer", name_in(&self.catalogue, it.node))]);
        let help = "Remaining time of the lease that another node has granted to the engines on this node.";
        peers.gauge("holdfast_lease_remaining_seconds", help, |it| it.lease_ms as f64 / 1e3);
        let help = "1 if another node is reachable, else 0.";
        peers.gauge("holdfast_peer_up", help, |it| u8::from(it.alive));
    }

    pub(super) fn group(&self, page: &mut MetricsPage) {
        let meta = &self.meta;
        let help = "1 if this node leads the metadata group, else 0.";
        page.gauge("holdfast_group_leader", help).add(&[], u8::from(meta.leader == Some(self.me)));
        let help = "1 if this node knows a leader of the metadata group, else 0.";
        page.gauge("holdfast_group_has_leader", help).add(&[], u8::from(meta.leader.is_some()));
        let help = "1 if this node leads the metadata group and a majority responds to it, else 0.";
        page.gauge("holdfast_group_available", help).add(&[], u8::from(has_quorum(meta, self.me)));
        page.gauge("holdfast_group_term", "Raft term of the metadata group.").add(&[], meta.term);
        let help = "Index of the last metadata log entry that this node has applied.";
        page.gauge("holdfast_group_applied_index", help).add(&[], meta.last_applied);
        let help = "1 if this node has stopped participating in the metadata group because its \
                    store has failed, else 0.";
        page.gauge("holdfast_group_failed", help).add(&[], u8::from(meta.failed.is_some()));
        let mut members = page.gauge("holdfast_group_members", "Nodes in the metadata group.");
        members.add(&[("role", "voter")], meta.voters.len());
        members.add(&[("role", "learner")], meta.learners.len());
    }
}
