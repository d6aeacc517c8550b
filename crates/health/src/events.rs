//! Merges the event logs of all reachable nodes.

use holdfast_api::types::Event;
use holdfast_cluster::{
    Cluster, name_of,
    peer::{PeerQuery, PeerResponse},
};
use holdfast_local::clock::{format_time, merge_logs};
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the events at or after `since_ms`, oldest first.
pub async fn since(cluster: &Cluster, since_ms: u64) -> Vec<Event> {
    let answers = cluster.query_active(PeerQuery::Events { since_ms }, QUERY_TIMEOUT).await;
    let logs = answers.into_iter().filter_map(|(node, response)| {
        // A node may be unreachable, or run an earlier release without an event log.
        let Ok(PeerResponse::Events(events)) = response else { return None };
        let events = events.into_iter().map(|event| Event {
            at: format_time(event.at_ms),
            at_ms: event.at_ms,
            node: name_of(cluster, node),
            number: event.number,
            what: event.what,
        });
        Some(events.collect::<Vec<_>>())
    });
    merge_logs(logs, cluster.clock.read().now_s, |event| event.at_ms)
}
