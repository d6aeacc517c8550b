//! Keeps a standby volume in sync with its backups. A promotion takes ownership of those backups,
//! unless the operator forces it from local data.

use super::{Task, markers::Start, plan};
use crate::backups::{Engine, RETRY_FIRST, inheritance, rollback, stored_settings, witness};
use futures_util::future::BoxFuture;
use holdfast_backup::{
    Blocks, Error, Follower, Held, Position, Repository, Result, Root, Seen, Standby,
};
use holdfast_cluster::runner::Retry;
use holdfast_meta::{BackupChange, Command, InflowGuard, InflowStage, TargetName, Volume};
use holdfast_types::{Epoch, HistoryId, VolumeId};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// How long a standby waits for its engine to grow.
const GROW_MAX: Duration = Duration::from_secs(30);
/// The timeout for reading the root when a promotion can proceed without it.
const ROOT_MAX: Duration = Duration::from_secs(3);

impl Task<'_> {
    /// Returns whether the standby is promoted. Otherwise its engine has to be replaced.
    pub(super) async fn stand_by(&self, position: &str) -> bool {
        let resumption = match self.retry(|| self.start()).await {
            Start::Replaced => return false,
            Start::Ended => return self.finish(None, self.owned_root().await).await,
            Start::Run(marker) => marker.and_then(plan::resumption),
        };
        if let Some((held, revert_to)) = resumption {
            if let Some(id) = revert_to {
                self.retry(|| async { Ok(self.replicas().revert(id).await?) }).await;
            }
            self.retry(|| self.advance(stage(held))).await;
        }
        let held = resumption.map_or_else(|| Held::parse(position).position.into(), |it| it.0);
        self.report(held);
        let mut touched = self.touched.clone();
        let is_released = |it: &Volume| plan::is_released(it).then_some(());
        let repository = tokio::select! {
            biased;
            () = self.engine.wait_for(&mut touched, is_released) => return self.release(held).await,
            repository = self.retry(|| self.repository()) => repository,
        };
        let mut follower = Follower::new(&repository, self, &self.transfer.progress, held);
        let root = tokio::select! {
            biased;
            () = self.engine.wait_for(&mut touched, is_released) => None,
            root = self.follow(&repository, &mut follower) => Some(root),
        };
        match (root, follower.state()) {
            (Some(root), held) => self.finish(held, Some(root)).await,
            (None, Some(held)) => self.release(held).await,
            // The standby is partway through a change, so restart the engine. The next one reverts
            // to the last marker.
            (None, None) => false,
        }
    }

    /// Makes the standby the owner of the backups, and brings it to their newest state.
    pub(super) async fn take_over(
        &self,
        repository: &Repository,
        follower: &mut Follower<'_>,
    ) -> Result<Held> {
        let (engine, me) = (self.engine, self.engine.backups.owner(self.engine.volume));
        let state = || engine.find(|it| Some(it.backups.clone())).unwrap_or_default();
        let epoch = || state().stored_epoch(engine.epoch);
        let result = follower.promote(me, epoch()).await;
        if result == Err(Error::Superseded) && rollback::check_promotion(engine, repository).await?
        {
            return follower.promote(me, epoch()).await;
        }
        result
    }

    pub(super) fn report(&self, held: Held) {
        *self.transfer.time_ms.lock() = Some(held.time_ms).filter(|ms| *ms > 0);
    }

    /// The root of the stored volume, if it can be read and this volume has taken it over.
    pub(super) async fn owned_root(&self) -> Option<Arc<Root>> {
        let root = timeout(ROOT_MAX, async { self.repository().await?.root().await }).await;
        let me = self.engine.backups.owner(self.engine.volume);
        root.ok()?.ok().filter(|root| root.owner == Some(me))
    }

    /// Promotes the standby with its current data. If the standby has no complete copy yet, this
    /// cancels the forced promotion instead.
    async fn release(&self, held: Held) -> bool {
        if held.position != Position::Unknown {
            return self.finish(Some(held), self.owned_root().await).await;
        }
        let (volume, from, to) = (self.engine.volume, InflowGuard::Released, InflowGuard::Marked);
        self.retry(|| self.engine.propose(BackupChange::SetGuard { volume, from, to })).await;
        false
    }

    /// Completes the promotion at the recovery point `held`. `root` is `Some` if the standby now
    /// owns the backups.
    async fn finish(&self, held: Option<Held>, root: Option<Arc<Root>>) -> bool {
        let (Engine { volume, epoch, .. }, target) = (self.engine.clone(), &self.inflow.target);
        if let Some(held) = held.filter(|_| self.is_marked) {
            self.retry(|| self.advance(stage(held))).await;
        }
        // Record the promotion in the catalogue before the first client write, because the backup
        // target may lose its own record of it.
        if let Some(root) = root.as_ref().filter(|_| self.is_marked) {
            let seen = Seen { promotion: root.promotion, ..Seen::default() };
            let check = Box::new(witness::report(self.inflow.repository, seen));
            let note = BackupChange::NoteCheck { volume, target: target.clone(), check };
            self.retry(|| self.engine.propose(note.clone())).await;
            let backups = &self.engine.backups;
            self.retry(|| inheritance::update_schedules(backups, volume, target, root)).await;
        }
        let (end, how) = promotion_end((volume, epoch), target, root.as_deref());
        self.end(end, format!("is promoted, and {how}")).await;
        true
    }
}

/// The change that ends a promotion, and the end of its event. `root` is that of the backups, if the
/// standby owns them.
fn promotion_end(
    (volume, epoch): (VolumeId, Epoch),
    target: &TargetName,
    root: Option<&Root>,
) -> (BackupChange, String) {
    match root.map(|root| stored_settings(root).protection_keep_s) {
        Some(keep_s) => (
            BackupChange::EndInflow { volume, epoch, keep_s },
            format!("has taken over its backups in {target}"),
        ),
        None => (
            BackupChange::PromoteLocally { volume, epoch, repository: VolumeId::random() },
            format!("has not taken over its backups or its protection in {target}"),
        ),
    }
}

pub(super) fn stage(position: impl serde::Serialize) -> InflowStage {
    InflowStage::Standby { position: serde_json::json!(position).to_string(), promote: false }
}

impl Standby for Task<'_> {
    fn blocks(&self) -> &dyn Blocks {
        self.engine
    }

    fn last_snapshot(&self) -> Option<(HistoryId, u64)> {
        let (id, catalogue) = (self.engine.volume, self.engine.catalogue());
        let lsn = catalogue.snapshots_of(id).filter_map(|it| it.position()).max()?;
        Some((catalogue.volume(id)?.backup_history(), lsn))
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
                let mut poll = Retry::every(RETRY_FIRST / 10);
                while engine.size_bytes().await? < size_bytes {
                    poll.again().await;
                }
                Ok(())
            };
            timeout(GROW_MAX, grown).await.map_err(|late| failed(late.to_string()))?
        })
    }

    fn store(&self, held: Held) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            match plan::record(held.position, self.is_marked) {
                plan::Record::InCatalogue => return self.advance(stage(held.position)).await,
                plan::Record::InMarker => self.mark(stage(held)).await?,
                plan::Record::Nowhere => return Ok(()),
            }
            let since = self.advanced.lock().map(|at| at.elapsed());
            if plan::is_advance_due(held.position, since) {
                self.advance(stage(held)).await?;
                *self.advanced.lock() = Some(Instant::now());
            }
            Ok(())
        })
    }
}
