//! Restores a volume, or keeps a standby current, through its engine on this node.

use super::{Engine, RETRY_FIRST, RETRY_MAX, lock, registry::Transfer, stored_settings};
use crate::{
    frontends::restore_gate::{Demand, GateLink},
    peer::TransferRole,
};
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use holdfast_backup::{
    Blocks, Error, Follower, Hydrator, Image, Position, Repository, RestoreCursor, Result, Standby,
};
use holdfast_block::BlockError;
use holdfast_meta::{BackupChange, Command, Inflow, InflowStage, Volume};
use holdfast_types::Backoff;
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

/// The downloads for clients that run at the same time.
const DEMANDS_MAX: usize = 32;
/// How often a standby looks for the next log object.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a standby waits for its engine to grow.
const GROW_MAX: Duration = Duration::from_secs(30);

/// What the clients of a volume that is being restored wait for.
pub(super) struct Demands {
    link: GateLink,
    queue: mpsc::UnboundedReceiver<Demand>,
}

impl Demands {
    pub(super) fn of(volume: &Volume) -> Option<Self> {
        let InflowStage::Restore { cursor, .. } = volume.inflow.as_ref()?.stage else {
            return None;
        };
        let (demands, queue) = mpsc::unbounded_channel();
        Some(Self { link: GateLink { cursor: Arc::new(AtomicU64::new(cursor)), demands }, queue })
    }

    pub(super) fn link(&self) -> GateLink {
        self.link.clone()
    }
}

/// Runs the volume's inflow, and returns only if the engine has to be replaced.
pub(super) async fn follow(
    engine: &Engine,
    demands: Option<Demands>,
    mut touched: watch::Receiver<()>,
) {
    let inflow = engine.backups.cluster.volume(engine.volume).and_then(|it| it.inflow);
    if let Some(inflow) = inflow {
        let transfer =
            engine.backups.registry.add(engine.volume, TransferRole::Inflow, Transfer::default());
        let task = Task { engine, inflow: &inflow, transfer: &transfer };
        match (&inflow.stage, demands) {
            (InflowStage::Restore { point, done_bytes, .. }, Some(demands)) => {
                Box::pin(task.restore(point, *done_bytes, demands)).await;
            }
            (InflowStage::Standby { position, .. }, _) => {
                Box::pin(task.stand_by(position, touched.clone())).await;
            }
            (InflowStage::Restore { .. }, None) => return,
        }
    } else if let Some(demands) = demands {
        demands.link.cursor.store(u64::MAX, SeqCst);
    }
    // An engine that started without an inflow may be read-only.
    engine.wait_for(&mut touched, |it| it.inflow.as_ref().map(drop)).await;
}

struct Task<'a> {
    engine: &'a Engine,
    inflow: &'a Inflow,
    transfer: &'a Transfer,
}

impl Task<'_> {
    /// Repeats `attempt` until it succeeds.
    async fn retry<T, F: Future<Output = Result<T>>>(&self, mut attempt: impl FnMut() -> F) -> T {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            if let Some(done) = self.check(attempt().await) {
                return done;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    fn check<T>(&self, result: Result<T>) -> Option<T> {
        if self.transfer.attempted(result.as_ref().err())
            && let Err(error) = &result
        {
            tracing::warn!(volume = %self.engine.volume, %error, "cannot copy from the backup target");
            self.engine.note(format!(
                "copying from {} failed, and is retried: {error}",
                self.inflow.target
            ));
        }
        result.ok()
    }

    async fn repository(&self) -> Result<Repository> {
        let target = self.engine.backups.targets.open(&self.inflow.target).await?;
        // Without this, every object of a directory that is not mounted would count as lost.
        target.check().await.map(|()| target.repository(self.inflow.repository))
    }

    async fn end(&self, keep_s: Option<u64>) {
        let Engine { volume, epoch, .. } = *self.engine;
        self.retry(|| self.engine.propose(BackupChange::EndInflow { volume, epoch, keep_s })).await;
    }

    async fn restore(&self, point: &str, done_bytes: u64, mut demands: Demands) {
        let cursor = &demands.link.cursor;
        // Clients wait for the first attempt at opening. After a failure they are told to try again.
        let (hydrator, (failure, failed)) = (OnceLock::new(), watch::channel(None));
        let open = || async {
            let unreadable =
                |_| Error::Volume("the catalogue's record of the restore is unreadable".into());
            let opened = async {
                Image::open(
                    &self.repository().await?,
                    serde_json::from_str(point).map_err(unreadable)?,
                )
                .await
            };
            opened.await.inspect_err(|error| _ = failure.send_replace(Some(refusal(error))))
        };
        let background = async {
            let blocks = Arc::new(self.engine.clone());
            let opened = Hydrator::new(self.retry(open).await, blocks, cursor.clone(), done_bytes);
            let hydrator = hydrator.get_or_init(|| opened);
            failure.send_replace(Some(BlockError::TimedOut));
            let copy = || async {
                let _permit = self.engine.backups.downloads.acquire().await;
                hydrator.run(self, &self.transfer.progress).await
            };
            self.retry(copy).await;
            self.end(None).await;
            cursor.store(u64::MAX, SeqCst);
            self.engine.note(format!("its restore from {} is complete", self.inflow.target));
        };
        let serve = |Demand { slots, done }: Demand| {
            let (mut failed, hydrator) = (failed.clone(), &hydrator);
            async move {
                let refused = failed.wait_for(Option::is_some).await.ok().and_then(|it| *it);
                let result = match hydrator.get() {
                    Some(hydrator) => hydrator.ensure(slots).await.map_err(|error| refusal(&error)),
                    None => Err(refused.unwrap_or(BlockError::TimedOut)),
                };
                // The client may have disconnected.
                let _ = done.send(result);
            }
        };
        let queue = stream::poll_fn(|cx| demands.queue.poll_recv(cx));
        tokio::select! {
            biased;
            () = queue.for_each_concurrent(DEMANDS_MAX, serve) => {}
            () = background => {}
        }
    }

    async fn stand_by(&self, position: &str, mut touched: watch::Receiver<()>) {
        let (engine, repository) = (self.engine, self.retry(|| self.repository()).await);
        let position = serde_json::from_str(position).unwrap_or_default();
        let mut follower = Follower::new(&repository, self, &self.transfer.progress, position);
        let (me, mut backoff) =
            (engine.backups.owner(engine.volume), Backoff::new(RETRY_FIRST, RETRY_MAX));
        let promote = |it: &Volume| {
            matches!(it.inflow.as_ref()?.stage, InflowStage::Standby { promote: true, .. })
                .then_some(())
        };
        loop {
            let is_promoted =
                engine.backups.cluster.volume(engine.volume).and_then(|it| promote(&it));
            let goes_on = match is_promoted {
                Some(()) => follower.promote(me, engine.epoch.get()).await.map(|_| false),
                None => {
                    let is_bulk = follower.time_ms().is_none();
                    let _permit =
                        if is_bulk { engine.backups.downloads.acquire().await.ok() } else { None };
                    follower.poll(me).await
                }
            };
            *lock(&self.transfer.time_ms) = follower.time_ms();
            match self.check(goes_on) {
                Some(false) => break,
                Some(true) => {
                    backoff.reset();
                    let _ =
                        tokio::time::timeout(POLL_INTERVAL, engine.wait_for(&mut touched, promote))
                            .await;
                }
                None => sleep(backoff.next_delay()).await,
            }
        }
        let root = self.retry(|| repository.root()).await;
        self.end(stored_settings(&root).protection_keep_s).await;
        engine
            .note(format!("is promoted, and has taken over its backups in {}", self.inflow.target));
    }

    async fn advance(&self, stage: InflowStage) -> Result<()> {
        let Engine { volume, epoch, .. } = *self.engine;
        self.engine.propose(BackupChange::Advance { volume, epoch, stage }).await
    }
}

/// What a client gets instead of its data. A timeout makes the gate try again.
fn refusal(error: &Error) -> BlockError {
    match error {
        Error::NoSpace => BlockError::NoSpace,
        error if error.is_data_loss() => BlockError::Io,
        _ => BlockError::TimedOut,
    }
}

impl RestoreCursor for Task<'_> {
    fn store(&self, cursor: u64, done_bytes: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.advance(InflowStage::Restore { point: String::new(), cursor, done_bytes }))
    }
}

impl Standby for Task<'_> {
    fn blocks(&self) -> &dyn Blocks {
        self.engine
    }

    fn grow(&self, size_bytes: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (engine, cluster) = (self.engine, &self.engine.backups.cluster);
            let failed = |cause: String| Error::Volume(format!("cannot grow the standby: {cause}"));
            if cluster.volume(engine.volume).is_some_and(|it| it.size_bytes < size_bytes) {
                let resize = Command::Resize { volume: engine.volume, size_bytes };
                cluster.propose(resize).await.map_err(|error| failed(error.to_string()))?;
            }
            let grown = async {
                while engine.size_bytes().await? < size_bytes {
                    sleep(RETRY_FIRST / 10).await;
                }
                Ok(())
            };
            tokio::time::timeout(GROW_MAX, grown).await.map_err(|late| failed(late.to_string()))?
        })
    }

    fn store(&self, position: Position) -> BoxFuture<'_, Result<()>> {
        let position = serde_json::json!(position).to_string();
        Box::pin(self.advance(InflowStage::Standby { position, promote: false }))
    }
}
