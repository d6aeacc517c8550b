//! Obtains the right to start an engine.

use super::{
    AttachFailure, AttachmentTask, RETRY_FIRST,
    plan::{self, Grant},
};
use holdfast_cluster::Cluster;
use holdfast_engine::core::StopReason;
use holdfast_meta::{Catalogue, Command, ProgressChange, Volume};
use holdfast_types::{Epoch, VolumeId};
use std::sync::Arc;
use tokio::{sync::watch, time::timeout};

/// Returns once [`plan::is_revoked`] holds for the engine of `epoch`.
pub(super) async fn revoked(
    cluster: &Cluster,
    volume: VolumeId,
    epoch: Epoch,
    mut touched: watch::Receiver<()>,
) {
    while !plan::is_revoked(&cluster.catalogue(), volume, epoch, cluster.me.id) {
        if touched.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl AttachmentTask {
    /// Gives the catalogue what this node knows about the volume's logs, and fails if an operator
    /// has to choose between them.
    pub(super) async fn check_logs(&mut self) -> Result<(), AttachFailure> {
        self.cluster.check_rollback().await?;
        if self.has_findings {
            self.cluster.record_progress().await?;
            self.has_findings = false;
        }
        plan::check_histories(&self.cluster.catalogue(), self.volume)
    }

    /// Remembers why an engine has stopped by itself.
    pub(super) fn note_stop(&mut self, reason: &StopReason) {
        self.has_findings = true;
        if let StopReason::Fenced { promised } = reason {
            self.promised = self.promised.max(*promised);
        }
    }

    /// Returns the volume's epoch after the skip.
    async fn skip_epochs(&self, volume: &Volume) -> Result<Epoch, AttachFailure> {
        let (cluster, wanted) = (&self.cluster, self.cluster.epochs_to_skip(volume).await);
        let last = plan::last_skipped_epoch(&cluster.catalogue(), volume, self.promised, wanted);
        if let Some(last) = last {
            let skip = ProgressChange::SkipEpochs { volume: volume.id, node: cluster.me.id, last };
            cluster.propose(Command::Progress(skip)).await?;
        }
        Ok(last.unwrap_or(volume.epoch))
    }

    /// Acquires a new epoch. Returns `None` if the volume is not currently attached to this node.
    pub(super) async fn acquire_epoch(&mut self) -> Result<Option<Epoch>, AttachFailure> {
        let (id, mut catalogues) = (self.volume, self.cluster.meta.catalogue());
        tokio::select! {
            biased;
            _ = catalogues.wait_for(|it| plan::may_start(it, id)) => {}
            _ = self.desired.changed() => return Ok(None),
        }
        self.cluster.cancel_outdated_revert(id, self.promised).await?;
        let Some(volume) = self.cluster.volume(self.volume) else { return Ok(None) };
        let mut expected = self.skip_epochs(&volume).await?;
        loop {
            let grant = Command::GrantEpoch { volume: id, node: self.cluster.me.id, expected };
            match plan::grant(self.cluster.propose(grant).await)? {
                Grant::Granted(epoch) => return Ok(Some(epoch)),
                Grant::RetryFrom(epoch) => expected = epoch,
                Grant::NotWanted => {
                    // The local catalogue lags. This task is notified when it catches up.
                    let _ = timeout(RETRY_FIRST, self.desired.changed()).await;
                    return Ok(None);
                }
            }
            if self.desired.has_changed().unwrap_or(true) {
                return Ok(None);
            }
        }
    }

    /// Waits until the local catalogue includes the grant of `epoch`, and returns it.
    pub(super) async fn await_grant(&self, epoch: Epoch) -> Arc<Catalogue> {
        let mut catalogues = self.cluster.meta.catalogue();
        let granted =
            catalogues.wait_for(|it| it.volume(self.volume).is_none_or(|it| it.epoch >= epoch));
        // The sender lives as long as the group.
        granted.await.map(|it| it.clone()).unwrap_or_default()
    }
}
