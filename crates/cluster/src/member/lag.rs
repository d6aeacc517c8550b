//! Finds the nodes that answer, but would not learn of work that the catalogue gives them.

use super::{Cluster, REPORT_MAX};
use crate::peer::{
    CurrentSet, DiagnosticsQuery, DiagnosticsResponse, Fault, PeerQuery, PeerResponse,
};
use holdfast_types::{NodeId, StripeId};
use std::{collections::BTreeSet, time::Duration};

/// The time that a node gets to catch up. Its answer must still arrive within [`REPORT_MAX`].
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

impl Cluster {
    /// Whether this node's metadata store hangs.
    pub fn is_store_hung(&self) -> bool {
        Fault::of_waits(&holdfast_io::waits::overdue()).is_some()
    }

    /// Reads a stripe's set linearizably. Returns `None` if this node lags or the volume is gone.
    pub async fn own_current_set(&self, stripe: StripeId) -> Option<CurrentSet> {
        self.meta.read_barrier(CATCH_UP_MAX).await.ok()?;
        self.catalogue().stripe(stripe).map(|it| CurrentSet::of(&it.summary()))
    }

    /// Like [`Self::own_current_set`], but asks the other nodes if this one lags.
    pub async fn current_set(&self, stripe: StripeId) -> Option<CurrentSet> {
        if let Some(set) = self.own_current_set(stripe).await {
            return Some(set);
        }
        let question = PeerQuery::Diagnostics(DiagnosticsQuery::CurrentSet(stripe));
        let answers = self.query_each(self.node_ids(), question, REPORT_MAX).await;
        answers.into_values().find_map(|answer| match answer {
            Ok(PeerResponse::Diagnostics(DiagnosticsResponse::CurrentSet(set))) => set,
            _ => None,
        })
    }

    /// Whether this node fails to apply the committed changes promptly.
    pub async fn catalogue_lags(&self) -> bool {
        self.is_store_hung() || self.meta.read_barrier(CATCH_UP_MAX).await.is_err()
    }

    /// Those of `nodes` that say that their catalogue lags. Releases before 0.8 never do. The set is
    /// empty if this node lags too, because the group may then lack a leader.
    pub async fn lagging_among(&self, nodes: Vec<NodeId>) -> BTreeSet<NodeId> {
        let question = PeerQuery::Diagnostics(DiagnosticsQuery::CatalogueLags);
        let lags = Ok(PeerResponse::Diagnostics(DiagnosticsResponse::CatalogueLags(true)));
        let mut answers = self.query_each(nodes, question, REPORT_MAX).await;
        answers.retain(|_, answer| *answer == lags);
        let lagging = BTreeSet::from_iter(answers.into_keys());
        if lagging.contains(&self.me.id) { BTreeSet::new() } else { lagging }
    }
}
