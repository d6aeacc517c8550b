//! Gathers this node's state (ADR 0127).

use super::reports;
use crate::context::NodeContext;
use holdfast_cluster::peer::{Fault, FaultKind, NodeState, PortalAddresses, StateRequest, Topic};
use holdfast_engine::runtime::ShardGone;
use holdfast_local::space;
use std::time::Duration;
use tokio::{sync::watch, time::sleep};

/// A topic that takes longer is left out, so that the others still arrive in time.
const TOPIC_MAX: Duration = Duration::from_secs(1);
/// The same for a request of urgent topics, whose sender waits less long.
const URGENT_TOPIC_MAX: Duration = Duration::from_millis(500);
/// A shard that has delayed the report has delayed the other topics too, which get this much longer.
const AFTER_REPORT_MAX: Duration = Duration::from_millis(200);

/// Gathers the requested topics concurrently. None of them waits for a disk's I/O, the metadata
/// store or a key server.
pub(super) async fn gather(
    context: &NodeContext,
    request: &StateRequest,
) -> Result<NodeState, ShardGone> {
    let (cluster, diagnostics) = (&context.cluster, &context.health.diagnostics);
    let asks = |topic| request.topics.contains(&topic);
    let (shard, stripes) = (&cluster.shard, || request.stripes.clone());
    // A node without a report counts as down, so the report has no timeout of its own.
    let (reported, is_reported) = watch::channel(false);
    let report = async {
        let report = match asks(Topic::Report) {
            true => Some(Box::pin(reports::report(context, stripes())).await?),
            false => None,
        };
        reported.send_replace(true);
        Ok(report)
    };
    let asked = (request, &is_reported);
    let (report, spaces, snapshot_bytes, layers, exceptions, vitals, waits) = tokio::try_join!(
        report,
        in_time(asked, Topic::Spaces, || space::of_disks(shard, stripes())),
        in_time(asked, Topic::SnapshotBytes, || shard.read_disks(|it| it.snapshot_bytes())),
        in_time(asked, Topic::Layers, || shard.read_disks(|it| it.layers())),
        in_time(asked, Topic::Exceptions, || diagnostics.exceptions(cluster)),
        in_time(asked, Topic::Vitals, || diagnostics.vitals(cluster)),
        in_time(asked, Topic::Waits, || diagnostics.client_waits(cluster)),
    )?;
    let portals = || PortalAddresses {
        iscsi: context.serving.portals.own.address.clone(),
        nvme: context.serving.portals.own_nvme.address.clone(),
    };
    let exposure = || context.security.exposure.warnings(context.security.gate.is_secure());
    let transfers = || context.serving.backups.registry.reports(None);
    Ok(NodeState {
        report,
        spaces: spaces.unwrap_or_default(),
        snapshot_bytes: snapshot_bytes.unwrap_or_default(),
        layers: layers.unwrap_or_default(),
        exceptions,
        vitals,
        faults: if asks(Topic::Faults) { faults(context) } else { Vec::new() },
        path_faults: if asks(Topic::PathFaults) { cluster.own_path_faults() } else { Vec::new() },
        waits,
        portals: asks(Topic::Portals).then(portals),
        nbd_plain: asks(Topic::Portals).then(|| cluster.tls_policy().nbd_plain),
        exposure: asks(Topic::Exposure).then(exposure).unwrap_or_default(),
        transfers: asks(Topic::Transfers).then(transfers).unwrap_or_default(),
    })
}

pub(super) fn faults(context: &NodeContext) -> Vec<Fault> {
    let directory = context.data_dir_fault.lock().clone();
    let faults = [
        directory.map(|text| Fault::new(FaultKind::DataDirectory, text)),
        context.cluster.meta.status().failed.map(|text| Fault::new(FaultKind::StoreFailed, text)),
        Fault::of_waits(&holdfast_io::waits::overdue()),
    ];
    faults.into_iter().flatten().collect()
}

/// Gathers a topic if it was requested. A request's only topic delays no other, and may be slow.
async fn in_time<T, F: Future<Output = Result<T, ShardGone>>>(
    (request, is_reported): (&StateRequest, &watch::Receiver<bool>),
    topic: Topic,
    gather: impl FnOnce() -> F,
) -> Result<Option<T>, ShardGone> {
    if !request.topics.contains(&topic) {
        return Ok(None);
    }
    let gathered = Box::pin(gather());
    let is_urgent = request.topics.iter().all(|it| it.is_urgent());
    let limit = if is_urgent { URGENT_TOPIC_MAX } else { TOPIC_MAX };
    let after_report = async {
        // The sender outlives this future.
        let _ = is_reported.clone().wait_for(|it| *it).await;
        sleep(AFTER_REPORT_MAX).await;
    };
    let deadline = async { tokio::join!(sleep(limit), after_report) };
    tokio::select! {
        biased;
        found = gathered => found.map(Some),
        _ = deadline, if request.topics.len() > 1 => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_topic_that_hangs_is_left_out_and_one_that_is_not_requested_is_not_gathered() {
        let request = StateRequest::of([Topic::Spaces, Topic::Vitals]);
        let (_reported, is_reported) = watch::channel(true);
        let asked = (&request, &is_reported);
        let found = tokio::try_join!(
            in_time(asked, Topic::Spaces, std::future::pending::<Result<u8, _>>),
            in_time(asked, Topic::Vitals, || async { Ok(1) }),
            in_time(asked, Topic::Waits, || async { Ok(2) }),
        );
        assert_eq!(found.unwrap(), (None, Some(1), None));
    }
}
