//! Shows the effect of a volume's limits and weight.

use crate::diagnostics::api::ask;
use holdfast_api::types::{ThrottledTime, VolumeQos};
use holdfast_cluster::{
    Cluster, REPORT_MAX,
    peer::{DiagnosticsQuery, DiagnosticsResponse},
    volume_settings::describe_qos,
};
use holdfast_meta::Volume;
use holdfast_types::{NodeId, VolumeId};

pub(crate) fn to_api(volume: &Volume) -> VolumeQos {
    describe_qos(&volume.settings)
}

/// Asks the node of a volume's engine for how long the volume has been throttled.
pub(crate) async fn throttled(
    cluster: &Cluster,
    node: NodeId,
    volume: VolumeId,
) -> Option<ThrottledTime> {
    match ask(cluster, node, DiagnosticsQuery::Throttled(volume), REPORT_MAX).await {
        Ok(DiagnosticsResponse::Throttled(Some(time))) => {
            Some(ThrottledTime { limit_ms: time.limit_us / 1000, share_ms: time.share_us / 1000 })
        }
        _ => None,
    }
}
