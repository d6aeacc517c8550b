//! Ends a wait for a replica whose disk or node hangs, so that the caller uses the others.
//!
//! A short timeout cannot do that, because a healthy disk delays a scrub in favour of its clients.

use super::{Cluster, SILENT_MS, Scope, runner::Retry};
use crate::peer::{DiskPace, QueryError, Topic};
use holdfast_types::{DiskId, DriveId, NodeId};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The first check is early enough that a known hang does not shrink the scrub's parts.
const CHECK_FIRST: Duration = Duration::from_millis(150);
const CHECK_MAX: Duration = Duration::from_secs(2);
/// The longest wait for a busy disk that completes writes, but no read.
const WITHOUT_READ_MAX: Duration = Duration::from_secs(30);

/// Awaits a query to a replica, and fails as soon as its node or its disk is known to hang.
pub async fn unless_hung<T, E: From<QueryError>>(
    cluster: &Cluster,
    node: NodeId,
    disk: DiskId,
    query: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    unless_stalled(cluster, (node, disk), WITHOUT_READ_MAX, query).await
}

/// Like [`unless_hung`], but a disk may complete only writes for `without_read_max`.
pub(crate) async fn unless_stalled<T, E: From<QueryError>>(
    cluster: &Cluster,
    (node, disk): (NodeId, DiskId),
    without_read_max: Duration,
    query: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let hung = Box::pin(until_hung(cluster, node, disk.drive(), without_read_max));
    tokio::select! {
        biased;
        answer = query => answer,
        error = hung => Err(error.into()),
    }
}

/// The drives that `nodes` report as hung.
pub async fn hung_drives(cluster: &Cluster, nodes: Vec<NodeId>) -> BTreeSet<DriveId> {
    cluster.states(&Scope::disks(nodes), &[Topic::Vitals]).await.hung_drives()
}

async fn until_hung(
    cluster: &Cluster,
    node: NodeId,
    drive: DriveId,
    without_read_max: Duration,
) -> QueryError {
    let mut checks = Retry::backoff(CHECK_FIRST, CHECK_MAX).pausing_first();
    let began = Instant::now();
    loop {
        checks.next().await;
        let silent_ms = cluster.silent_ms(node).await.unwrap_or(0);
        if silent_ms >= SILENT_MS && !cluster.has_detour(node) {
            return QueryError::Silent { silent_ms };
        }
        let states = cluster.states(&Scope::disks([node]), &[Topic::Vitals]).await;
        let mut paces = states.vitals(node).into_iter().flat_map(|it| &it.disk_paces);
        if paces.any(|it| it.0 == drive && has_stalled(&it.1, began.elapsed(), without_read_max)) {
            return QueryError::Failed("its disk has stalled".to_owned());
        }
    }
}

fn has_stalled(pace: &DiskPace, waited: Duration, without_read_max: Duration) -> bool {
    // The disk may have had nothing to read before the query.
    pace.is_hung || waited.min(Duration::from_micros(pace.without_read_us)) >= without_read_max
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_completes_only_writes_is_given_up() {
        let writing = DiskPace { without_read_us: 3_600_000_000, ..DiskPace::default() };
        assert!(!has_stalled(&writing, CHECK_MAX, WITHOUT_READ_MAX));
        assert!(has_stalled(&writing, WITHOUT_READ_MAX, WITHOUT_READ_MAX));
        assert!(!has_stalled(&DiskPace::default(), WITHOUT_READ_MAX, WITHOUT_READ_MAX));
    }
}
