//! Reads a snapshot for a clone that copies it, through the engine of its view on any node.

use super::{Backups, Engine, host::NodeHost};
use crate::snapshots::members::snapshot_view_of;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_backup::{Blocks, Error, Result, VolumeImage};
use holdfast_cluster::{
    REPORT_MAX,
    peer::{PeerQuery, PeerResponse, QueryError, StateRequest, Topic, ViewRead},
    runner::Retry,
};
use holdfast_meta::{BackupChange, Snapshot, Volume};
use holdfast_types::{NodeId, SnapshotId, VolumeId};
use std::{fmt::Display, future::ready, ops::Range, sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// The timeout of one read.
const READ_MAX: Duration = Duration::from_secs(20);
/// A read is repeated for this long before its error is reported, because the view may be starting.
const START_MAX: Duration = Duration::from_secs(3);
const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(200);

fn unreadable(cause: impl Display) -> Error {
    Error::Volume(format!("cannot read the source of the clone: {cause}"))
}

impl Backups {
    pub(super) async fn snapshot_image(
        &self,
        source: VolumeId,
        id: SnapshotId,
    ) -> Result<VolumeImage> {
        let reader = ViewReader { backups: self.clone(), snapshot: id, opening: Mutex::default() };
        let host = Arc::new(NodeHost::new(self.cluster.clone()));
        let size_bytes = reader.size_bytes().await?;
        let data_bytes = self.data_bytes(source).await.min(size_bytes);
        Ok(VolumeImage { blocks: Arc::new(reader), size_bytes, data_bytes, host })
    }

    /// Estimates a volume's data from a replica of its first stripe.
    async fn data_bytes(&self, volume: VolumeId) -> u64 {
        let sample = volume.first_stripe();
        let members = self.cluster.catalogue().stripe(sample).map(|it| it.set.members.clone());
        let request = StateRequest { topics: [Topic::Spaces].into(), stripes: Some(vec![sample]) };
        for member in members.unwrap_or_default() {
            let state = self.cluster.state(member.node, &request, REPORT_MAX).await;
            let mut replicas = state.iter().flat_map(|it| &it.spaces).flat_map(|it| &it.replicas);
            if let Some((_, bytes)) = replicas.find(|it| it.0 == member.replica) {
                return bytes.saturating_mul(volume.stripe_count().into());
            }
        }
        0
    }

    /// Answers [`PeerQuery::ReadView`]. Only a view that a clone is copying can be read.
    pub async fn read_view(&self, volume: VolumeId, read: ViewRead) -> Result<PeerResponse> {
        let view = self.cluster.volume(volume).filter(|it| it.jobs.is_copied);
        let engine = view.map(|it| Engine::new(self, &it));
        let engine = engine.ok_or_else(|| Error::Volume("its view is not open yet".to_owned()))?;
        match read {
            ViewRead::Allocated(bytes) => engine.allocated(bytes).await.map(PeerResponse::Ranges),
            ViewRead::Data { offset, len } => {
                let data = engine.read(offset..offset.saturating_add(len.into())).await?;
                Ok(PeerResponse::Data(data))
            }
        }
    }
}

struct ViewReader {
    backups: Backups,
    snapshot: SnapshotId,
    /// Keeps concurrent reads from each proposing a view.
    opening: Mutex<()>,
}

impl ViewReader {
    fn source(&self) -> Result<(Snapshot, Volume)> {
        let catalogue = self.backups.cluster.catalogue();
        let snapshot = catalogue.snapshot(self.snapshot);
        let found =
            snapshot.and_then(|it| Some((it.clone(), catalogue.volume(it.volume)?.clone())));
        found.ok_or_else(|| unreadable("a recovery has lost its snapshot; recover or adopt the source volume, or delete the clone"))
    }

    /// Returns the view and the node of its engine. It creates the view first, and again after a
    /// cluster recovery has removed it.
    async fn open(&self) -> Result<(VolumeId, NodeId)> {
        let (cluster, _opening) = (&self.backups.cluster, self.opening.lock().await);
        let find = || {
            let catalogue = cluster.catalogue();
            let view = catalogue.copied_view(self.snapshot)?;
            Some((view.id, catalogue.engine_node(view)))
        };
        if find().is_none() {
            let (snapshot, source) = self.source()?;
            let view = snapshot_view_of(cluster, &snapshot, &source, cluster.me.id).await;
            let open = BackupChange::OpenForCopies(Box::new(view.map_err(unreadable)?));
            self.backups.propose(open).await.map_err(unreadable)?;
        }
        let served = find().and_then(|(view, node)| Some((view, node?)));
        served.ok_or_else(|| unreadable("no node serves it"))
    }

    async fn ask(&self, read: ViewRead) -> Result<PeerResponse> {
        let mut retry = Retry::backoff(RETRY_FIRST, RETRY_MAX).within(START_MAX);
        loop {
            let (view, node) = self.open().await?;
            let query = PeerQuery::ReadView { view, read: read.clone() };
            match self.backups.cluster.query(node, query, READ_MAX).await {
                Err(_) if retry.again().await => {}
                answer => return answer.map_err(unreadable),
            }
        }
    }
}

impl Blocks for ViewReader {
    fn size_bytes(&self) -> BoxFuture<'_, Result<u64>> {
        let of_view =
            self.backups.cluster.catalogue().copied_view(self.snapshot).map(|it| it.size_bytes);
        Box::pin(ready(of_view.map_or_else(|| Ok(self.source()?.0.size_bytes), Ok)))
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<u8>>> {
        let (offset, len) = (range.start, (range.end - range.start) as u32);
        Box::pin(async move {
            match self.ask(ViewRead::Data { offset, len }).await? {
                PeerResponse::Data(data) if data.len() == len as usize => Ok(data),
                _ => Err(unreadable(QueryError::Unexpected)),
            }
        })
    }

    fn allocated(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<Range<u64>>>> {
        Box::pin(async move {
            match self.ask(ViewRead::Allocated(range)).await? {
                PeerResponse::Ranges(ranges) => Ok(ranges),
                _ => Err(unreadable(QueryError::Unexpected)),
            }
        })
    }

    fn write(&self, _: u64, _: Bytes) -> BoxFuture<'_, Result<()>> {
        unreachable!("an image is only read")
    }

    fn discard(&self, _: Range<u64>) -> BoxFuture<'_, Result<()>> {
        unreachable!("an image is only read")
    }
}
