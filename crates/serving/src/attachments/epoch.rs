//! Obtains the right to start an engine.

use super::{AttachFailure, AttachmentTask, RETRY_FIRST, plan::last_skipped_epoch};
use holdfast_cluster::Cluster;
use holdfast_engine::core::StopReason;
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, Doubt, ProgressChange, ProposeError, Rejected, Volume,
};
use holdfast_types::{Epoch, VolumeId};
use std::{
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};
use tokio::{sync::watch, time::timeout};

/// Returns once `volume recover` has ended `epoch` to choose between two histories, or once a volume in
/// the trash has ended the epoch of its maintenance engine to give up a replica.
pub(super) async fn revoked(
    cluster: &Cluster,
    volume: VolumeId,
    epoch: Epoch,
    mut touched: watch::Receiver<()>,
) {
    let is_revoked = |catalogue: &Catalogue| {
        catalogue.volume(volume).is_some_and(|it| {
            it.epoch > epoch && (has_diverged(it) || it.maintenance_node == Some(cluster.me.id))
        })
    };
    while !is_revoked(&cluster.catalogue()) {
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
        match self.cluster.catalogue().volume(self.volume).filter(|it| has_diverged(it)) {
            Some(volume) => Err(AttachFailure::Diverged(volume.shown_name())),
            None => Ok(()),
        }
    }

    /// Remembers why an engine has stopped by itself.
    pub(super) fn note_stop(&mut self, reason: &StopReason) {
        self.has_findings = true;
        if let StopReason::Fenced { promised } = reason {
            self.promised = self.promised.max(*promised);
        }
    }

    async fn skip_epochs(&self, volume: &Volume) -> Result<(), AttachFailure> {
        let cluster = &self.cluster;
        let catalogue = cluster.catalogue();
        let holders = volume.copies().map(|it| it.node);
        let mut unheard: Vec<_> =
            holders.filter(|it| cluster.meta.silent_at_start().contains(it)).collect();
        if !unheard.is_empty() {
            let peers = cluster.shard.status_of(Vec::new()).await?.peers;
            unheard.retain(|node| !peers.iter().any(|peer| peer.node == *node && peer.alive));
        }
        let (has_unheard, random) = (!unheard.is_empty(), RandomState::new().hash_one(volume.id));
        if let Some(last) =
            last_skipped_epoch(&catalogue, volume, self.promised, has_unheard, random)
        {
            let skip = ProgressChange::SkipEpochs { volume: volume.id, node: cluster.me.id, last };
            cluster.propose(Command::Progress(skip)).await?;
        }
        Ok(())
    }

    /// Acquires a new epoch. Returns `None` if the volume is not currently attached to this node.
    pub(super) async fn acquire_epoch(&mut self) -> Result<Option<Epoch>, AttachFailure> {
        // Wait for a clone's first replicas before acquiring an epoch, because the repair
        // controller can restart a failed clone only before its first epoch.
        let (id, mut catalogues) = (self.volume, self.cluster.meta.catalogue());
        let may_start = |it: &Arc<Catalogue>| {
            !it.volume(id).is_some_and(|it| it.stripes().any(|it| it.awaits_first_members()))
        };
        tokio::select! {
            biased;
            _ = catalogues.wait_for(may_start) => {}
            _ = self.desired.changed() => return Ok(None),
        }
        self.cluster.cancel_outdated_revert(id, self.promised).await?;
        let Some(volume) = self.cluster.volume(self.volume) else { return Ok(None) };
        self.skip_epochs(&volume).await?;
        let mut expected: Epoch = volume.epoch;
        loop {
            let node = self.cluster.me.id;
            let grant = Command::GrantEpoch { volume: self.volume, node, expected };
            match self.cluster.propose(grant).await {
                Ok(CommandOutcome::Volume(granted)) => return Ok(Some(granted.epoch)),
                Ok(other) => {
                    return Err(AttachFailure::UnexpectedGrant(Box::new(other)));
                }
                // An earlier proposal from this node or another one may have been committed.
                Err(ProposeError::Rejected(Rejected::EpochMoved { held, .. })) => expected = held,
                Err(ProposeError::Rejected(
                    Rejected::NotAttached(_) | Rejected::Deleting(_) | Rejected::NoVolume(_),
                )) => {
                    // The local catalogue lags. This task is notified when it catches up.
                    let _ = timeout(RETRY_FIRST, self.desired.changed()).await;
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            }
            if self.desired.has_changed().unwrap_or(true) {
                return Ok(None);
            }
        }
    }
}

fn has_diverged(volume: &Volume) -> bool {
    volume.stripes().any(|it| it.has_doubt(Doubt::Diverged))
}
