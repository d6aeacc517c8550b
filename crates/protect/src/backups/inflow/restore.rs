//! Copies one stored state to a volume, and serves the clients that wait for parts of it.

use super::{Task, markers::Start};
use crate::backups::restore_gate::{Demand, GateLink};
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use holdfast_backup::{Error, Hydrator, Image, RestoreCursor, Result};
use holdfast_block::BlockError;
use holdfast_meta::{BackupChange, InflowStage, RestorePoint, Volume};
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering::SeqCst},
};
use tokio::sync::{mpsc, watch};

/// The maximum number of concurrent on-demand downloads.
const DEMANDS_MAX: usize = 32;

/// The requests for missing data that clients wait for while a volume is being restored.
pub(crate) struct Demands {
    pub(crate) link: GateLink,
    queue: mpsc::UnboundedReceiver<Demand>,
}

impl Demands {
    pub(crate) fn of(volume: &Volume) -> Option<Self> {
        let InflowStage::Restore { cursor, .. } = volume.inflow()?.stage else { return None };
        let (demands, queue) = mpsc::unbounded_channel();
        Some(Self { link: GateLink { cursor: Arc::new(AtomicU64::new(cursor)), demands }, queue })
    }
}

impl Task<'_> {
    async fn hydrator(
        &self,
        point: &RestorePoint,
        cursor: Arc<AtomicU64>,
        done_bytes: u64,
    ) -> Result<Hydrator> {
        let blocks = Arc::new(self.engine.clone());
        let point = match point {
            RestorePoint::Stored(point) => point,
            &RestorePoint::Snapshot(snapshot) => {
                let image =
                    self.engine.backups.snapshot_image(self.inflow.repository, snapshot).await?;
                return Ok(Hydrator::new(image, blocks, cursor, done_bytes));
            }
        };
        let unreadable =
            |_| Error::Volume("the catalogue's record of the restore is unreadable".into());
        let point = serde_json::from_str(point).map_err(unreadable)?;
        let image = Image::open(&self.repository().await?, point).await?;
        Ok(Hydrator::new(image, blocks, cursor, done_bytes))
    }

    /// Returns whether the restore has ended. Otherwise the replicas belong to another inflow.
    pub(super) async fn restore(
        &self,
        point: &RestorePoint,
        done_bytes: u64,
        mut demands: Demands,
    ) -> bool {
        let cursor = &demands.link.cursor;
        // Clients wait for the first attempt at opening. After a failure they are told to try again.
        let (hydrator, (failure, failed)) = (OnceLock::new(), watch::channel(None));
        let refuse = |error: &Error| _ = failure.send_replace(Some(refusal(error)));
        let open =
            || async { self.hydrator(point, cursor.clone(), done_bytes).await.inspect_err(refuse) };
        let copy_all = async {
            let opened = self.retry(open).await;
            let hydrator =
                hydrator.get_or_init(|| opened.without_stripes(self.finished.lock().clone()));
            failure.send_replace(Some(BlockError::TimedOut));
            let copy = || async {
                let _turn = self.engine.backups.downloads.wait(self.inflow.target.as_str()).await;
                hydrator.run(self, &self.transfer.progress).await
            };
            self.retry(copy).await;
        };
        let start = || async { self.start().await.inspect_err(refuse) };
        let background = async {
            match self.retry(start).await {
                Start::Replaced => return false,
                Start::Run(_) => copy_all.await,
                Start::Ended => {}
            }
            let (volume, epoch) = (self.engine.volume, self.engine.epoch);
            let event = format!("its restore from {} is complete", self.inflow.target);
            self.end(BackupChange::EndInflow { volume, epoch, keep_s: None }, event).await;
            cursor.store(u64::MAX, SeqCst);
            true
        };
        let serve = |Demand { slots, done }: Demand| {
            let (mut failed, hydrator) = (failed.clone(), &hydrator);
            async move {
                let refused = failed.wait_for(Option::is_some).await.ok().and_then(|it| *it);
                let are_present = || Hydrator::are_allocated(self.engine, slots.clone());
                let result = match hydrator.get() {
                    Some(hydrator) => hydrator.ensure(slots).await.map_err(|error| refusal(&error)),
                    None if are_present().await == Ok(true) => Ok(vec![slots]),
                    None => Err(refused.unwrap_or(BlockError::TimedOut)),
                };
                // The client may have disconnected.
                let _ = done.send(result);
            }
        };
        let queue = stream::poll_fn(|cx| demands.queue.poll_recv(cx));
        tokio::select! {
            biased;
            () = queue.for_each_concurrent(DEMANDS_MAX, serve) => false,
            ended = background => ended,
        }
    }
}

/// The error that a client gets for a failed fetch. A timeout makes the gate try again.
fn refusal(error: &Error) -> BlockError {
    match error {
        Error::NoSpace => BlockError::NoSpace,
        error if error.is_data_loss() => BlockError::Io,
        _ => BlockError::TimedOut,
    }
}

impl RestoreCursor for Task<'_> {
    fn store(&self, cursor: u64, done_bytes: u64) -> BoxFuture<'_, Result<()>> {
        let point = RestorePoint::Stored(String::new());
        Box::pin(self.advance(InflowStage::Restore { point, cursor, done_bytes }))
    }
}
