//! Knows which nodes have had the time to show that the catalogue is older than their disks.
//!
//! The purge of a volume with snapshots reverts its head. If the catalogue has lost an undelete, that
//! record would reach a returning replica before its label is read (ADR 0122).

use crate::cluster::{Cluster, Scope};
use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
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
pub(super) struct Unheard(Mutex<BTreeSet<NodeId>>);

impl Unheard {
    pub(super) fn at_start(cluster: &Cluster) -> Self {
        Self(Mutex::new(cluster.meta.silent_at_start().clone()))
    }

    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.lock().clone()
    }

    /// Asks the remaining nodes until all have been heard or removed.
    pub(super) async fn follow(&self, cluster: &Cluster) -> Infallible {
        let mut hearing = Hearing::default();
        while !self.0.lock().is_empty() {
            tokio::time::sleep(ASK_INTERVAL).await;
            let heard = hearing.ask(cluster, self.nodes().into_iter().collect()).await;
            let catalogue = cluster.catalogue();
            self.0.lock().retain(|it| !heard.contains(it) && catalogue.node(*it).is_some());
        }
        std::future::pending().await
    }
}
