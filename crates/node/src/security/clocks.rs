//! The date for new tokens and client certificates. Adding a grant deletes expired ones, so that date
//! must not come from one node's wall clock (ADR 0042).

use super::Security;
use crate::{
    clock::now,
    cluster::REPORT_MAX,
    peer::{PeerQuery, PeerResponse},
};
use holdfast_trust::Clocks;
use std::time::{Duration, Instant};

/// The wall clock at the start of the process, advanced by the monotonic clock. It ignores later jumps.
pub(crate) struct SteadyClock(Duration, Instant);

impl SteadyClock {
    pub(super) fn start() -> Self {
        Self(now(), Instant::now())
    }

    fn now_s(&self) -> u64 {
        (self.0 + self.1.elapsed()).as_secs()
    }
}

/// Reads the clock of every node that answers. Nodes of earlier releases do not.
pub(crate) async fn read(security: &Security) -> Clocks {
    let answers = security.cluster.query_active(PeerQuery::Clock, REPORT_MAX).await.into_iter();
    let others = answers.filter_map(|(node, answer)| match answer {
        Ok(PeerResponse::Clock(now_s)) if node != security.cluster.me.id => Some(now_s),
        _ => None,
    });
    Clocks::new(now().as_secs(), security.steady.now_s(), others.collect())
}
