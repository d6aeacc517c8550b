//! Sets and shows the limits and the weight of a volume.

pub(super) use crate::controllers::backups::settings::qos_to_api as to_api;

use super::{diagnostics::ask, errors, preconditions};
use crate::{
    cluster::{Cluster, REPORT_MAX},
    peer::{DiagnosticsQuery, DiagnosticsResponse},
};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, SetQos, ThrottledTime, VolumeQos};
use holdfast_meta::{Command, FeatureLevel, InitialSetting};
use holdfast_types::{NodeId, Qos, VolumeId};

fn changed(held: Qos, set: SetQos) -> Qos {
    Qos {
        max_iops: set.max_iops.unwrap_or(held.max_iops),
        max_bytes_per_s: set.max_bytes_per_s.unwrap_or(held.max_bytes_per_s),
        burst_seconds: set.burst_seconds.unwrap_or(held.burst_seconds),
        weight: set.weight.unwrap_or(held.weight),
    }
}

/// Validates the settings of a new volume before it is created.
pub(super) async fn check(cluster: &Cluster, set: SetQos) -> Result<(), ErrorBody> {
    let qos = changed(Qos::default(), set);
    qos.check().map_err(|error| ErrorBody::new(ErrorCode::Invalid, error.to_string(), ""))?;
    if set.cross_zone_reads == Some(true) {
        errors::require_level(cluster, FeatureLevel::V8).await?;
    } else if qos != Qos::default() {
        errors::require_level(cluster, FeatureLevel::V5).await?;
    }
    Ok(())
}

pub(super) async fn set(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    set: SetQos,
) -> Result<(), ErrorBody> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let qos = changed(volume.settings.qos, set);
    let cross_zone_reads =
        set.cross_zone_reads.filter(|it| *it != volume.settings.cross_zone_reads);
    if cross_zone_reads.is_some() {
        errors::require_level(cluster, FeatureLevel::V8).await?;
    }
    if qos != volume.settings.qos {
        let command = Command::SetQos { volume: volume.id, qos };
        preconditions::propose(cluster, &volume, expect, command).await?;
    }
    if let Some(allowed) = cross_zone_reads {
        let command = Command::SetCrossZoneReads { volume: volume.id, allowed };
        preconditions::propose(cluster, &volume, expect, command).await?;
    }
    Ok(())
}

pub(super) fn from_api(qos: VolumeQos) -> Qos {
    let VolumeQos { max_iops, max_bytes_per_s, burst_seconds, weight, .. } = qos;
    changed(
        Qos::default(),
        SetQos {
            max_iops,
            max_bytes_per_s,
            burst_seconds: Some(burst_seconds),
            weight,
            cross_zone_reads: None,
        },
    )
}

/// Asks the node of a volume's engine for how long the volume has been throttled.
pub(super) async fn throttled(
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

/// The settings that give a new volume what `set` has beyond the defaults.
pub(super) fn initial(set: SetQos) -> impl Iterator<Item = InitialSetting> {
    let qos = Some(changed(Qos::default(), set)).filter(|it| *it != Qos::default());
    let zones = (set.cross_zone_reads == Some(true)).then_some(InitialSetting::CrossZoneReads);
    qos.map(InitialSetting::Qos).into_iter().chain(zones)
}
