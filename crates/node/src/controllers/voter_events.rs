//! Records an event when the voters of the metadata group change.

use crate::cluster::{Cluster, name_of};
use holdfast_types::NodeId;

/// Runs until it is dropped. Only the leader records the event, so that it appears once.
pub(crate) async fn run(cluster: Cluster) {
    let mut status = cluster.meta.watch_status();
    let mut known: Option<Vec<NodeId>> = None;
    loop {
        let now = status.borrow_and_update().clone();
        if !now.changing && known.as_ref() != Some(&now.voters) {
            let is_news = known.replace(now.voters.clone()).is_some_and(|known| !known.is_empty());
            if is_news && now.leader == Some(cluster.me.id) {
                let names: Vec<String> =
                    now.voters.iter().map(|id| name_of(&cluster, *id)).collect();
                cluster
                    .events
                    .record(format!("metadata group: the voters are now {}", names.join(", ")));
            }
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}
