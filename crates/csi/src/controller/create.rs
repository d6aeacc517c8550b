//! Creates volumes.

use super::{ControllerService, describe, source};
use crate::{
    capability::VolumeUsageMode,
    ids::volume_name,
    parameters::{ENCRYPTION, Encryption, Parameters},
    proto,
    status::{of_api, require},
    topology,
};
use holdfast_api::{
    client::ClientError,
    types::{Changed, CreateVolume, VolumePatch, VolumeStatus},
};
use holdfast_device::LUKS_HEADER_BYTES;
use tonic::{Code, Status};

/// Volume sizes are multiples of this many bytes.
const UNIT: u64 = 4096;
/// The size of a volume whose request specifies none.
const DEFAULT_BYTES: u64 = 10 << 30;
/// The key in a volume's context for a `minReplicas` that the cluster was too small for.
/// `holdfast-kubernetes` sets that minimum once the volume can meet it.
const PENDING_MINIMUM: &str = "pendingMinReplicas";
/// The errors that the retry of a successful creation can get.
const REPEATED: [Code; 3] = [Code::AlreadyExists, Code::NotFound, Code::OutOfRange];

/// The capacity range of a request, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SizeRange {
    pub(super) least: u64,
    most: Option<u64>,
}

impl SizeRange {
    pub(super) fn of(range: Option<&proto::CapacityRange>) -> Result<Self, Status> {
        let bytes = |bytes: i64| {
            u64::try_from(bytes).map_err(|_| {
                Status::invalid_argument(format!(
                    "invalid size of {bytes} bytes: a size must not be negative"
                ))
            })
        };
        let (least, most) = match range {
            Some(range) => (bytes(range.required_bytes)?, bytes(range.limit_bytes)?),
            None => (0, 0),
        };
        let most = (most > 0).then_some(most);
        let least = match least {
            0 => most.unwrap_or(DEFAULT_BYTES).min(DEFAULT_BYTES) / UNIT * UNIT,
            least => least.next_multiple_of(UNIT),
        };
        let size = Self { least, most };
        if least == 0 {
            return Err(Status::out_of_range(format!("the minimum volume size is {UNIT} bytes")));
        }
        size.check(least).map(|()| size)
    }

    /// Fails if `bytes` exceeds the upper limit.
    pub(super) fn check(self, bytes: u64) -> Result<(), Status> {
        match self.most {
            Some(most) if bytes > most => Err(Status::out_of_range(format!(
                "the size of {bytes} bytes exceeds the limit of {most}"
            ))),
            _ => Ok(()),
        }
    }
}

/// A validated `CreateVolume` request.
pub(super) struct VolumeRequest {
    pub(super) create: CreateVolume,
    size: SizeRange,
    usages: Vec<VolumeUsageMode>,
    parameters: Parameters,
    source: Option<proto::VolumeContentSource>,
}

impl VolumeRequest {
    pub(super) fn of(request: proto::CreateVolumeRequest) -> Result<Self, Status> {
        require(&request.name, "name")?;
        let usages = VolumeUsageMode::of_all(&request.volume_capabilities)?;
        let source = request.volume_content_source;
        let mut size = SizeRange::of(request.capacity_range.as_ref())?;
        if source.is_some() && request.capacity_range.is_none_or(|it| it.required_bytes == 0) {
            // The source's size replaces the default.
            size.least = UNIT;
        }
        let parameters = Parameters::of_new(&request.parameters, &request.mutable_parameters)?;
        let header = if parameters.encryption == Encryption::Luks { LUKS_HEADER_BYTES } else { 0 };
        let files = usages.iter().filter_map(|usage| usage.files.as_ref());
        let smallest = files.map(|files| files.fs.bytes_min()).max().unwrap_or(UNIT);
        size.least = size.least.max(header + smallest);
        size.check(size.least)?;
        let create = CreateVolume {
            name: volume_name(&request.name),
            size_bytes: size.least,
            logical_block_bytes: parameters.block_bytes,
            stripes: parameters.stripes,
            near: request.accessibility_requirements.as_ref().and_then(topology::preferred),
            encrypted: parameters.encryption == Encryption::Holdfast,
            allow_degraded: true,
            source: None,
            // A node of an earlier release refuses the fields that its creation lacks.
            settings: VolumePatch {
                tags: parameters.settings.tags.clone().filter(|it| !it.is_empty()),
                reserve: parameters.settings.reserve.filter(|it| *it),
                local: None,
                ..parameters.settings.clone()
            },
        };
        Ok(Self { create, size, usages, parameters, source })
    }

    /// Checks that an existing volume of the requested name satisfies the request.
    fn check_existing(&self, volume: &VolumeStatus) -> Result<(), Status> {
        let size = volume.size_bytes;
        let differs = if !source::matches(self.source.as_ref(), volume) {
            Some("content source")
        } else if size < self.size.least || self.size.check(size).is_err() {
            Some("size")
        } else {
            self.parameters.differs(volume)
        };
        differs.map_or(Ok(()), |what| {
            Err(Status::already_exists(format!(
                "volume {} already exists with a different {what}",
                volume.name
            )))
        })
    }
}

impl ControllerService {
    /// Creates the volume, or returns an existing one of that name that satisfies the request.
    pub(super) async fn create(&self, asked: &VolumeRequest) -> Result<proto::Volume, Status> {
        let name = &asked.create.name;
        self.check_usable(&asked.usages, &asked.parameters.context)?;
        let policy = asked.parameters.backups.as_ref();
        if let Some(policy) = policy {
            self.check_policy(policy).await?;
        }
        let volume = match self.provision(asked).await {
            Ok(volume) => volume,
            // A retry must also succeed if the source has been deleted or expanded since.
            Err(error) if REPEATED.contains(&error.code()) => {
                self.existing(asked).await?.ok_or(error)?
            }
            Err(error) => return Err(error),
        };
        self.complete_settings(&volume, &asked.parameters.settings).await?;
        if asked.parameters.encryption == Encryption::Luks {
            self.mark_luks(&volume).await?;
        }
        self.mark_bypass(&volume, &asked.parameters).await?;
        for schedule in &asked.parameters.snapshot_schedules {
            // Return a retryable code. After a final error, the provisioner would assume that no
            // volume was created.
            self.client.set_schedule(name, schedule).await.map_err(|error| {
                Status::unavailable(format!("cannot schedule snapshots of volume {name}: {error}"))
            })?;
        }
        if let Some(policy) = policy {
            self.apply_policy(name, policy).await?;
        }
        let mut volume_context = asked.parameters.context.clone();
        if volume.wrapped_by.is_some() && asked.parameters.encryption != Encryption::Luks {
            // The copy of an encrypted volume is encrypted, even if its class says `none`.
            volume_context.remove(ENCRYPTION);
        }
        let pending =
            asked.create.settings.min_replicas.filter(|least| *least > volume.min_replicas);
        volume_context.extend(pending.map(|least| (PENDING_MINIMUM.to_owned(), least.to_string())));
        let content_source = asked.source.clone();
        Ok(proto::Volume { volume_context, content_source, ..describe::volume(&volume) })
    }

    /// Gives a volume the settings of its class that a restore or an existing volume has not taken.
    async fn complete_settings(
        &self,
        volume: &VolumeStatus,
        class: &VolumePatch,
    ) -> Result<(), Status> {
        // A restored volume inherits `local` from its source, so clear it unless the class sets it.
        let has_inherited = volume.backups.restored_from.is_some() && volume.placement.local;
        let local = class.local.filter(|it| *it).or(has_inherited.then_some(false));
        let rest = VolumePatch { local, qos: class.qos, ..VolumePatch::default() };
        self.set(volume, rest).await.map_err(of_api)?;
        // The code of a refused reservation is retryable, because the volume exists by now.
        let reserve = class.reserve.filter(|it| *it && !volume.placement.reserve);
        let reserved = self.set(volume, VolumePatch { reserve, ..VolumePatch::default() }).await;
        reserved.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Returns the volume of the requested name if there is one, which must satisfy the request.
    async fn existing(&self, asked: &VolumeRequest) -> Result<Option<VolumeStatus>, Status> {
        match self.find(&asked.create.name).await {
            Ok(volume) => asked.check_existing(&volume).map(|()| Some(volume)),
            Err(absent) if absent.code() == Code::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates, clones or restores the volume. A copy is at least as large as its source.
    async fn provision(&self, asked: &VolumeRequest) -> Result<VolumeStatus, Status> {
        let mut create = asked.create.clone();
        let backup = asked.source.as_ref().and_then(source::backup);
        if let Some(handle) = backup {
            // Check for an existing volume here, because a restore would return it without
            // comparing its size and settings.
            if let Some(existing) = self.existing(asked).await? {
                return Ok(existing);
            }
            create.size_bytes = create.size_bytes.max(self.restorable_size(handle, &create).await?);
        } else if let Some(source) = &asked.source {
            let (source, size_bytes) = self.find_source(source).await?;
            create.source = Some(source);
            create.size_bytes = create.size_bytes.max(size_bytes);
        }
        asked.size.check(create.size_bytes)?;
        let created = match backup {
            Some(handle) => self.restore(handle, create).await,
            None => self.create_on_any_release(&create).await,
        };
        let Changed { volume, notice, .. } = created.map_err(of_api)?;
        if let Some(notice) = notice {
            tracing::warn!(volume = volume.name, "{notice}");
        }
        Ok(volume)
    }

    /// Creates the volume, and retries without `allow_degraded` if the node is too old to know that
    /// field, as it can be during an upgrade.
    async fn create_on_any_release(&self, create: &CreateVolume) -> Result<Changed, ClientError> {
        match self.client.create_volume(create).await {
            Err(ClientError::Refused(refused)) if refused.message.contains("allow_degraded") => {
                let strict = CreateVolume { allow_degraded: false, ..create.clone() };
                self.client.create_volume(&strict).await
            }
            created => created,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_whole_blocks_within_the_limits() {
        let size = |required_bytes, limit_bytes| {
            SizeRange::of(Some(&proto::CapacityRange { required_bytes, limit_bytes }))
                .map(|size| size.least)
        };
        assert_eq!(size(1, 0).unwrap(), 4096);
        assert_eq!(size(0, 0).unwrap(), DEFAULT_BYTES);
        assert_eq!(size(0, 10_000).unwrap(), 8192);
        for (least, most) in [(1, 4000), (0, 4000), (8193, 12_000)] {
            assert_eq!(size(least, most).unwrap_err().code(), tonic::Code::OutOfRange);
        }
        assert!(size(-1, 0).is_err());
    }
}
