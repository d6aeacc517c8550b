//! Knows which nodes have had the time to show that the catalogue is older than their disks.
//!
//! The purge of a volume with snapshots reverts its head. If the catalogue has lost an undelete, that
//! record would reach a returning replica before its label is read (ADR 0122).

use holdfast_cluster::{
    Cluster, Scope,
    runner::{Controller, Next, Schedule},
};
use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// A node that has answered for this long has compared its replicas' labels with the catalogue.
const HEARD_MIN: Duration = Duration::from_secs(5);
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Since when each node has answered without interruption.
#[derive(Default)]
pub(super) struct Hearing(BTreeMap<NodeId, Instant>);

impl Hearing {
    /// Asks `nodes`, and returns those that have answered for long enough.
    pub(super) async fn ask(&mut self, cluster: &Cluster, nodes: Vec<NodeId>) -> BTreeSet<NodeId> {
        let answers = cluster.reports(&Scope::disks(nodes)).await;
        let since = |node| (node, self.0.get(&node).copied().unwrap_or_else(Instant::now));
        self.0 = answers.into_keys().map(since).collect();
        self.0.iter().filter(|it| it.1.elapsed() >= HEARD_MIN).map(|it| *it.0).collect()
    }
}

/// The nodes that were away when this one started, and have not been heard since.
pub(super) type Unheard = Mutex<BTreeSet<NodeId>>;

/// Asks the `unheard` nodes until all have been heard or removed.
pub(super) struct RollCall<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) unheard: &'a Unheard,
    pub(super) hearing: Hearing,
}

impl Controller for RollCall<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::every(ASK_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let unheard = self.unheard.lock().iter().copied().collect();
        let heard = self.hearing.ask(self.cluster, unheard).await;
        let (catalogue, mut nodes) = (self.cluster.catalogue(), self.unheard.lock());
        nodes.retain(|it| !heard.contains(it) && catalogue.node(*it).is_some());
        if nodes.is_empty() { Next::Stop } else { Next::Idle }
    }
}
