//! The CSI snapshot metadata service, which streams the allocated or changed ranges of a snapshot
//! to backup applications.
//!
//! It refuses LUKS volumes. Their pods read the decrypted device, whose offsets differ by the size
//! of the LUKS header, and in which an unallocated range does not read as zeroes.

use super::ControllerService;
use crate::{
    parameters::ENCRYPTION,
    proto::{self, BlockMetadata, BlockMetadataType, snapshot_metadata_server::SnapshotMetadata},
    status::of_api,
};
use holdfast_api::types::{ByteRange, DiffQuery, SnapshotStatus, VolumeStatus};
use holdfast_kubernetes::recorded_attribute;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The most ranges in one message, which then stays far below gRPC's usual limit of 4 MiB.
const RANGES_MAX: u32 = 4096;
/// Ranges vary in length, because adjacent ones are merged.
const STYLE: i32 = BlockMetadataType::VariableLength as i32;
/// Marks a LUKS volume, because the calls of this service carry no volume context.
const LUKS_LABEL: &str = "csi.holdfast.internal/luks";

type Messages<T> = ReceiverStream<Result<T, Status>>;

impl ControllerService {
    /// Labels a new LUKS volume.
    pub(super) async fn mark_luks(&self, volume: &VolumeStatus) -> Result<(), Status> {
        self.label(volume, [(LUKS_LABEL.into(), "true".into())].into()).await
    }

    /// Finds a snapshot, and refuses it if its volume uses LUKS.
    async fn find_trackable(&self, id: &str) -> Result<SnapshotStatus, Status> {
        let snapshot = self.find_snapshot(id).await?;
        // A deleted volume keeps its labels, and is known by its id while it has snapshots.
        let name = if snapshot.volume_deleted { &snapshot.volume_id } else { &snapshot.volume };
        let labels = self.client.volume(name).await.map_err(of_api)?.labels;
        // Static volumes and volumes of earlier releases lack the LUKS label, so their recorded
        // PersistentVolume attributes are checked too.
        if labels.contains_key(LUKS_LABEL)
            || recorded_attribute(&labels, ENCRYPTION).is_some_and(|it| it == "luks")
        {
            return Err(Status::failed_precondition(format!(
                "changed block tracking is not available for the LUKS volume {}; make a full backup",
                snapshot.volume
            )));
        }
        Ok(snapshot)
    }

    /// Streams the ranges of `target` that differ from `base`, or that are allocated if there is no
    /// base. `message` builds a message from the capacity and some ranges.
    fn stream_ranges<T: Send + 'static>(
        &self,
        base: Option<SnapshotStatus>,
        target: SnapshotStatus,
        starting_offset: i64,
        max_results: i32,
        message: fn(i64, Vec<BlockMetadata>) -> T,
    ) -> Result<Response<Messages<T>>, Status> {
        let size = target.size_bytes;
        let offset = u64::try_from(starting_offset).ok().filter(|offset| *offset <= size);
        let offset = offset.ok_or_else(|| {
            Status::out_of_range(format!(
                "the starting offset {starting_offset} is outside the snapshot's {size} bytes"
            ))
        })?;
        let limit = match u32::try_from(max_results) {
            Ok(0) => RANGES_MAX,
            Ok(limit) => limit.min(RANGES_MAX),
            Err(_) => return Err(Status::invalid_argument("max_results must not be negative")),
        };
        let mut query = DiffQuery { base: base.map(|it| it.id), offset, limit: Some(limit) };
        let client = self.client.clone();
        // The task stays one message ahead of the caller, and ends when the caller leaves.
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            while let Ok(slot) = sender.reserve().await {
                let page = match client.diff_snapshot(&target.id, query.clone()).await {
                    Ok(page) => page,
                    Err(error) => return slot.send(Err(of_api(error))),
                };
                // The last page is sent even if it is empty, so the caller always learns the size.
                if !page.ranges.is_empty() || page.next_offset.is_none() {
                    let ranges = page.ranges.iter().map(block_metadata).collect();
                    slot.send(Ok(message(size.cast_signed(), ranges)));
                }
                let Some(next) = page.next_offset else { return };
                query.offset = next;
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

fn block_metadata(range: &ByteRange) -> BlockMetadata {
    BlockMetadata {
        byte_offset: range.offset.cast_signed(),
        size_bytes: range.length.cast_signed(),
    }
}

#[tonic::async_trait]
impl SnapshotMetadata for ControllerService {
    type GetMetadataAllocatedStream = Messages<proto::GetMetadataAllocatedResponse>;
    type GetMetadataDeltaStream = Messages<proto::GetMetadataDeltaResponse>;

    async fn get_metadata_allocated(
        &self,
        request: Request<proto::GetMetadataAllocatedRequest>,
    ) -> Result<Response<Self::GetMetadataAllocatedStream>, Status> {
        let request = request.into_inner();
        let target = self.find_trackable(&request.snapshot_id).await?;
        let message = |volume_capacity_bytes, block_metadata| proto::GetMetadataAllocatedResponse {
            block_metadata_type: STYLE,
            volume_capacity_bytes,
            block_metadata,
        };
        self.stream_ranges(None, target, request.starting_offset, request.max_results, message)
    }

    async fn get_metadata_delta(
        &self,
        request: Request<proto::GetMetadataDeltaRequest>,
    ) -> Result<Response<Self::GetMetadataDeltaStream>, Status> {
        let request = request.into_inner();
        let base = self.find_snapshot(&request.base_snapshot_id).await?;
        let target = self.find_trackable(&request.target_snapshot_id).await?;
        // LSNs can repeat after data loss and clocks can disagree, so the base counts as newer than
        // the target only if both its LSN and its time are later.
        let is_reversed = base.lsn > target.lsn && base.created_ms > target.created_ms;
        if base.volume_id != target.volume_id || is_reversed {
            return Err(Status::invalid_argument(format!(
                "the base {} is not an earlier snapshot of the same volume as the target {}",
                base.full_name(),
                target.full_name()
            )));
        }
        let message = |volume_capacity_bytes, block_metadata| proto::GetMetadataDeltaResponse {
            block_metadata_type: STYLE,
            volume_capacity_bytes,
            block_metadata,
        };
        let (offset, limit) = (request.starting_offset, request.max_results);
        self.stream_ranges(Some(base), target, offset, limit, message)
    }
}
