//! The content source of a new volume: a snapshot or a backup to restore, or a volume to clone.

use super::ControllerService;
use crate::{
    ids::{BackupHandle, VolumeHandle},
    proto::{
        VolumeContentSource,
        volume_content_source::{self, SnapshotSource, Type},
    },
    status::missing,
};
use holdfast_api::types::{CloneOrigin, VolumeSource, VolumeStatus};
use tonic::Status;

impl ControllerService {
    /// Returns the source as the node's API names it, and its size in bytes.
    pub(super) async fn find_source(
        &self,
        source: &VolumeContentSource,
    ) -> Result<(VolumeSource, u64), Status> {
        match &source.r#type {
            None => Err(missing("snapshot or volume in its content source")),
            Some(Type::Snapshot(source)) => {
                let snapshot = self.find_snapshot(&source.snapshot_id).await?;
                Ok((VolumeSource::Snapshot(snapshot.id), snapshot.size_bytes))
            }
            Some(Type::Volume(source)) => {
                let volume = self.find(&source.volume_id).await?;
                Ok((VolumeSource::Volume(volume.name), volume.size_bytes))
            }
        }
    }
}

/// The backup that a source names, if it names one.
pub(super) fn backup(source: &VolumeContentSource) -> Option<BackupHandle<'_>> {
    match &source.r#type {
        Some(Type::Snapshot(source)) => BackupHandle::parse(&source.snapshot_id),
        _ => None,
    }
}

/// Whether the volume was created from this source. An empty volume has none.
pub(super) fn matches(source: Option<&VolumeContentSource>, volume: &VolumeStatus) -> bool {
    let restored_from = volume.backups.restored_from.as_ref();
    match (source.and_then(|source| source.r#type.as_ref()), &volume.origin) {
        (None, None) => restored_from.is_none(),
        (Some(Type::Snapshot(source)), None) => restored_from == Some(&source.snapshot_id),
        (Some(Type::Snapshot(SnapshotSource { snapshot_id })), Some(origin)) => {
            let full_name = origin.snapshot.as_ref().map(|it| format!("{}@{it}", origin.volume));
            [&origin.snapshot_id, &full_name].into_iter().flatten().any(|id| id == snapshot_id)
        }
        (Some(Type::Volume(source)), Some(origin)) => {
            origin.snapshot_id.is_none()
                && VolumeHandle::names(&source.volume_id, &origin.volume, &origin.volume_id)
        }
        _ => false,
    }
}

pub(super) fn describe(origin: &CloneOrigin) -> VolumeContentSource {
    let source = match origin.snapshot_id.clone() {
        Some(snapshot_id) => Type::Snapshot(SnapshotSource { snapshot_id }),
        None => Type::Volume(volume_content_source::VolumeSource {
            volume_id: VolumeHandle::format(&origin.volume, &origin.volume_id),
        }),
    };
    VolumeContentSource { r#type: Some(source) }
}
