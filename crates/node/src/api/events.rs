//! What has happened in the cluster: every node that answers is asked for its own.

use crate::{
    cluster::context::NodeContext,
    peer::{PeerQuery, PeerResponse},
    startup::lifecycle::name_of,
};
use chrono::{DateTime, SecondsFormat};
use holdfast_api::types::Event;
use std::time::Duration;

/// Longest wait for a node.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Events at this time or later, the latest last.
pub(super) async fn since(member: &NodeContext, since_ms: u64) -> Vec<Event> {
    let mut all = Vec::new();
    for (node, said) in member.query_all(PeerQuery::Events { since_ms }, QUERY_TIMEOUT).await {
        // One of an earlier release has none to tell.
        let Ok(PeerResponse::Events(events)) = said else { continue };
        all.extend(events.into_iter().map(|event| Event {
            at: format_time(event.at_ms),
            at_ms: event.at_ms,
            node: name_of(member, node),
            number: event.number,
            what: event.what,
        }));
    }
    all.sort_by(|a, b| (a.at_ms, &a.node, a.number).cmp(&(b.at_ms, &b.node, b.number)));
    all
}

/// RFC 3339; empty for a time that no calendar has.
pub(crate) fn format_time(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(DateTime::from_timestamp_millis);
    at.map_or_else(String::new, |at| at.to_rfc3339_opts(SecondsFormat::Millis, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_text_that_sorts() {
        assert_eq!(format_time(1_797_976_243_007), "2026-12-22T21:50:43.007Z");
        assert_eq!(format_time(u64::MAX), "");
    }
}
