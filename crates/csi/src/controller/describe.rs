//! Volumes in the words of the interface.

use crate::{ids::VolumeHandle, proto, topology};
use holdfast_api::types::{HealthState, VolumePhase, VolumeStatus};
use proto::{VolumeHealthErrorType, list_volumes_response, volume_health::VolumeHealthEntry};
use tonic::Status;

/// How a token begins that continues a list; the name of the volume before follows.
const TOKEN: &str = "after/";

/// A volume. It can be used from every node.
pub(super) fn volume(volume: &VolumeStatus) -> proto::Volume {
    proto::Volume {
        capacity_bytes: volume.size_bytes.cast_signed(),
        volume_id: VolumeHandle::of(volume),
        volume_context: [].into(),
        content_source: None,
        accessible_topology: vec![topology::everywhere()],
    }
}

/// The nodes that a volume was given to.
pub(super) fn published(volume: &VolumeStatus) -> Vec<String> {
    volume.attached.iter().flat_map(|at| at.users.keys().cloned()).collect()
}

/// What is wrong with a volume.
pub(super) fn health(volume: &VolumeStatus) -> proto::VolumeHealth {
    let status = match volume.health.state {
        HealthState::Healthy | HealthState::Unknown => None,
        HealthState::Rebuilding | HealthState::Degraded => Some(VolumeHealthErrorType::Degraded),
        HealthState::InDanger if volume.state == "serving" || volume.state == "detached" => {
            Some(VolumeHealthErrorType::Degraded)
        }
        HealthState::InDanger => Some(VolumeHealthErrorType::Inaccessible),
    };
    let entry = |status: VolumeHealthErrorType| VolumeHealthEntry {
        status: status as i32,
        reason: volume.health.state.as_str().to_owned(),
        message: volume.health.reason.clone(),
    };
    let health_statuses = status.into_iter().map(entry).collect();
    proto::VolumeHealth { volume_id: VolumeHandle::of(volume), health_statuses }
}

/// A part of all volumes, by name.
pub(super) struct Page {
    after: Option<String>,
    most: usize,
}

impl Page {
    pub(super) fn of(max_entries: i32, token: &str) -> Result<Self, Status> {
        let after = match (token, token.strip_prefix(TOKEN)) {
            ("", _) => None,
            (_, Some(name)) => Some(name.to_owned()),
            _ => {
                return Err(Status::aborted(format!(
                    "invalid starting token {token:?}; restart the listing"
                )));
            }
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

    /// The volumes on it, and the next one's token.
    fn cut(&self, volumes: Vec<VolumeStatus>) -> (Vec<VolumeStatus>, String) {
        let later = |volume: &VolumeStatus| {
            volume.phase == VolumePhase::Active
                && self.after.as_ref().is_none_or(|after| volume.name > *after)
        };
        let mut volumes: Vec<VolumeStatus> = volumes.into_iter().filter(later).collect();
        volumes.sort_by(|one, other| one.name.cmp(&other.name));
        let has_more = volumes.len() > self.most;
        volumes.truncate(self.most);
        let last = volumes.last().filter(|_| has_more);
        let next = last.map(|volume| format!("{TOKEN}{}", volume.name)).unwrap_or_default();
        (volumes, next)
    }

    pub(super) fn of_volumes(&self, volumes: Vec<VolumeStatus>) -> proto::ListVolumesResponse {
        let (volumes, next_token) = self.cut(volumes);
        let entry = |it: &VolumeStatus| list_volumes_response::Entry {
            volume: Some(volume(it)),
            status: Some(list_volumes_response::VolumeStatus { published_node_ids: published(it) }),
        };
        proto::ListVolumesResponse { entries: volumes.iter().map(entry).collect(), next_token }
    }

    pub(super) fn of_health(
        &self,
        volumes: Vec<VolumeStatus>,
    ) -> proto::ControllerListVolumeHealthResponse {
        let (volumes, next_token) = self.cut(volumes);
        let entries = volumes.iter().map(health).collect();
        proto::ControllerListVolumeHealthResponse { entries, next_token }
    }
}
