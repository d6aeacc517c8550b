//! The faults of the network paths between nodes (ADR 0107).

use super::{
    Cluster,
    runner::{Controller, Next, Schedule},
};
use crate::peer::{PathFault, Router, Symptom, suspect_paths};
use futures_util::future::join_all;
use holdfast_types::NodeId;
use std::time::Duration;

/// The interval at which the engines hear of a failing path.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Tells the engines of the paths that lose large packets, which their leases do not reveal.
pub struct PathReports(pub Cluster);

impl Controller for PathReports {
    fn schedule(&self) -> Schedule {
        Schedule::every(REPORT_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        for PathFault { to, symptom, is_lasting, .. } in self.0.own_path_faults() {
            if is_lasting && symptom == Symptom::DropsLargePackets {
                // A shard that has stopped has no engines.
                let _ = self.0.shard.each(move |shard| async move { shard.path_fails(to) }).await;
            }
        }
        Next::Idle
    }
}

impl Cluster {
    pub fn router(&self) -> Router {
        Router::new(self.links.clone())
    }

    pub fn own_path_faults(&self) -> Vec<PathFault> {
        self.links.path_faults()
    }

    /// Remembers the failing paths of an idle compute node for a few seconds.
    pub fn record_announced_faults(&self, from: NodeId, faults: Vec<PathFault>) {
        if self.catalogue().is_compute(from) {
            self.links.paths.lock().record_announced(from, faults);
        }
    }

    /// The failing paths that idle compute nodes have recently announced.
    pub fn announced_faults(&self) -> Vec<(NodeId, Vec<PathFault>)> {
        self.links.paths.lock().announced()
    }

    /// Whether another node forwards this node's requests to `node`.
    pub fn has_detour(&self, node: NodeId) -> bool {
        self.own_path_faults().iter().any(|fault| fault.to == node && fault.detour.is_some())
    }

    /// Looks for detours to `nodes`, which have not answered. Returns whether it has found any.
    pub async fn find_detours(&self, nodes: Vec<NodeId>) -> bool {
        if !nodes.is_empty() {
            suspect_paths(&self.links, &self.meta);
        }
        join_all(nodes.into_iter().map(|node| self.links.find_detour(node))).await.contains(&true)
    }

    /// Whether the path to `node` has no detour, and a lasting fault that stops packets of this size.
    pub(super) fn has_no_path(&self, node: NodeId, is_small: bool) -> bool {
        let stops = |it: &PathFault| !(is_small && it.symptom == Symptom::DropsLargePackets);
        self.own_path_faults()
            .iter()
            .any(|it| it.to == node && it.is_lasting && it.detour.is_none() && stops(it))
    }
}
