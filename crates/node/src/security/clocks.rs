//! The date for new tokens and client certificates. Adding a grant deletes expired ones, so that date
//! must not come from one node's wall clock (ADR 0042).

use crate::{
    member::{Member, REPORT_MAX},
    peer::{Answer, Ask},
    scrub::now,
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
pub(crate) async fn read(member: &Member) -> Clocks {
    let answers = member.ask_all(Ask::Clock, REPORT_MAX).await.into_iter();
    let others = answers.filter_map(|(node, answer)| match answer {
        Ok(Answer::Clock(now_s)) if node != member.me.id => Some(now_s),
        _ => None,
    });
    Clocks::new(now().as_secs(), member.security.steady.now_s(), others.collect())
}
