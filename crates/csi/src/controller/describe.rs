//! Volumes and snapshots as CSI messages.

use super::source;
use crate::{
    ids::{BackupHandle, VolumeHandle},
    proto, topology,
};
use holdfast_api::types::{
    BackupStatus, Cause, HealthState, SnapshotGroupStatus, SnapshotState, SnapshotStatus,
    VolumePhase, VolumeState, VolumeStatus,
};
use holdfast_kubernetes::ShareRecord;
use proto::{VolumeHealthErrorType, list_volumes_response, volume_health::VolumeHealthEntry};
use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};
use tonic::Status;

/// The prefix of a pagination token. The position in the list follows it.
const TOKEN: &str = "after/";

/// Describes a volume, which is accessible from every node.
pub(super) fn volume(volume: &VolumeStatus) -> proto::Volume {
    proto::Volume {
        capacity_bytes: volume.size_bytes.cast_signed(),
        volume_id: VolumeHandle::of(volume),
        volume_context: [].into(),
        content_source: volume.origin.as_ref().map(source::describe),
        accessible_topology: vec![topology::everywhere()],
    }
}

/// A snapshot. It has no topology, which means that it can be restored on every node.
pub(super) fn snapshot(snapshot: &SnapshotStatus) -> proto::Snapshot {
    proto::Snapshot {
        size_bytes: snapshot.size_bytes.cast_signed(),
        snapshot_id: snapshot.id.clone(),
        source_volume_id: VolumeHandle::format(&snapshot.volume, &snapshot.volume_id),
        creation_time: Some(timestamp(snapshot.created_ms)),
        ready_to_use: snapshot.state == SnapshotState::Ready,
        group_snapshot_id: snapshot.group_id.clone().unwrap_or_default(),
        accessible_topology: Vec::new(),
    }
}

/// A backup, which is ready when its upload is complete.
pub(super) fn backup(backup: &BackupStatus) -> proto::Snapshot {
    proto::Snapshot {
        size_bytes: backup.size_bytes.cast_signed(),
        snapshot_id: BackupHandle::of(backup),
        source_volume_id: VolumeHandle::format(&backup.volume, &backup.volume_id),
        creation_time: Some(timestamp(backup.taken_ms)),
        ready_to_use: backup.complete,
        ..proto::Snapshot::default()
    }
}

pub(super) fn group(group: &SnapshotGroupStatus) -> proto::VolumeGroupSnapshot {
    proto::VolumeGroupSnapshot {
        group_snapshot_id: group.id.clone(),
        snapshots: group.snapshots.iter().map(snapshot).collect(),
        creation_time: Some(timestamp(group.created_ms)),
        ready_to_use: group.state == SnapshotState::Ready,
    }
}

fn timestamp(unix_ms: u64) -> prost_types::Timestamp {
    (UNIX_EPOCH + Duration::from_millis(unix_ms)).into()
}

/// Returns the nodes to which a volume is published.
pub(super) fn published(volume: &VolumeStatus, share: Option<&ShareRecord>) -> Vec<String> {
    match share {
        Some(share) => share.nodes.iter().cloned().collect(),
        None => volume.attached.iter().flat_map(|at| at.users.keys().cloned()).collect(),
    }
}

/// Converts a volume's conditions to CSI health entries. Conditions about the volume's health share
/// one entry, whose reason is the health state. Each other cause has one entry, because the
/// specification allows each reason only once.
pub(super) fn health(volume: &VolumeStatus) -> proto::VolumeHealth {
    let entry = |is_inaccessible, reason: String, message: &String| VolumeHealthEntry {
        status: match is_inaccessible {
            true => VolumeHealthErrorType::Inaccessible as i32,
            false => VolumeHealthErrorType::Degraded as i32,
        },
        reason,
        message: message.clone(),
    };
    let (health, mut health_statuses) = (&volume.health, Vec::new());
    if !matches!(health.state, HealthState::Healthy | HealthState::Unknown) {
        let blocking = [Cause::NotServing, Cause::KeyUnavailable, Cause::ReplicaQuorum];
        let is_blocked = volume.conditions.iter().any(|it| blocking.contains(&it.cause))
            // A node before release 0.6 reports only the state.
            || volume.attached.is_some() && volume.state != VolumeState::Serving;
        health_statuses.push(entry(is_blocked, health.state.as_str().to_owned(), &health.reason));
    }
    for other in volume.conditions.iter().filter(|it| it.is_problem() && it.health().is_none()) {
        let reason = other.cause.to_string();
        if health_statuses.iter().all(|it| it.reason != reason) {
            health_statuses.push(entry(other.cause == Cause::Share, reason, &other.summary));
        }
    }
    proto::VolumeHealth { volume_id: VolumeHandle::of(volume), health_statuses }
}

/// A requested page of a list.
pub(super) struct Page {
    /// The name of the preceding volume, or the node's token for a list of snapshots.
    pub(super) after: Option<String>,
    pub(super) most: usize,
}

impl Page {
    pub(super) fn of(max_entries: i32, token: &str) -> Result<Self, Status> {
        let after = match (token, token.strip_prefix(TOKEN)) {
            ("", _) => None,
            (_, Some(name)) => Some(name.to_owned()),
            _ => return Err(Self::invalid_token(token)),
        };
        let most = match usize::try_from(max_entries) {
            Ok(0) => usize::MAX,
            Ok(most) => most,
            Err(_) => {
                return Err(Status::invalid_argument("max_entries must not be negative"));
            }
        };
        Ok(Self { after, most })
    }

    pub(super) fn invalid_token(token: &str) -> Status {
        Status::aborted(format!("invalid starting token {token:?}; restart the listing"))
    }

    /// The token that continues a list after this position. It is empty at the end of the list.
    pub(super) fn token(after: Option<&str>) -> String {
        after.map(|after| format!("{TOKEN}{after}")).unwrap_or_default()
    }

    /// Returns the volumes on this page, and the token of the next page.
    fn select(&self, volumes: Vec<VolumeStatus>) -> (Vec<VolumeStatus>, String) {
        let later = |volume: &VolumeStatus| {
            // Skip snapshot exports, whose names (`VOLUME@NAME`) no CSI call accepts.
            volume.phase == VolumePhase::Active
                && VolumeHandle::parse(&volume.name).is_some()
                && self.after.as_ref().is_none_or(|after| volume.name > *after)
        };
        let mut volumes: Vec<VolumeStatus> = volumes.into_iter().filter(later).collect();
        volumes.sort_by(|one, other| one.name.cmp(&other.name));
        let has_more = volumes.len() > self.most;
        volumes.truncate(self.most);
        let last = volumes.last().filter(|_| has_more);
        let next = Self::token(last.map(|volume| volume.name.as_str()));
        (volumes, next)
    }

    pub(super) fn of_volumes(
        &self,
        volumes: Vec<VolumeStatus>,
        shares: &BTreeMap<String, ShareRecord>,
    ) -> proto::ListVolumesResponse {
        let (volumes, next_token) = self.select(volumes);
        let entry = |it: &VolumeStatus| list_volumes_response::Entry {
            volume: Some(volume(it)),
            status: Some(list_volumes_response::VolumeStatus {
                published_node_ids: published(it, shares.get(&it.id)),
            }),
        };
        proto::ListVolumesResponse { entries: volumes.iter().map(entry).collect(), next_token }
    }

    pub(super) fn of_health(
        &self,
        volumes: Vec<VolumeStatus>,
    ) -> proto::ControllerListVolumeHealthResponse {
        let (volumes, next_token) = self.select(volumes);
        let entries = volumes.iter().map(health).collect();
        proto::ControllerListVolumeHealthResponse { entries, next_token }
    }
}
