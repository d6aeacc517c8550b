//! Obtains the right to start an engine.

use super::{AttachFailure, AttachmentTask, RETRY_FIRST};
use holdfast_meta::{Catalogue, Command, CommandOutcome, Doubt, ProposeError, Rejected, Volume};
use holdfast_types::Epoch;
use std::sync::Arc;

impl AttachmentTask {
    /// Gives the catalogue what this node knows about the volume's logs, and fails if an operator
    /// has to choose between them.
    pub(super) async fn check_logs(&mut self) -> Result<(), AttachFailure> {
        self.cluster.check_rollback().await?;
        if self.has_findings {
            self.cluster.record_progress().await?;
            self.has_findings = false;
        }
        match self.cluster.catalogue().stripes(self.volume).find(|it| it.has_doubt(Doubt::Diverged))
        {
            Some(stripe) => Err(AttachFailure::Diverged(stripe.name.clone())),
            None => Ok(()),
        }
    }

    /// Acquires a new epoch. Returns `None` if the volume is not currently attached to this node.
    pub(super) async fn acquire_epoch(&mut self) -> Result<Option<Volume>, AttachFailure> {
        // Wait for a clone's first replicas before acquiring an epoch, because the repair
        // controller can restart a failed clone only before its first epoch.
        let (id, mut catalogues) = (self.volume, self.cluster.meta.catalogue());
        let may_start = |it: &Arc<Catalogue>| !it.stripes(id).any(Volume::awaits_first_members);
        tokio::select! {
            biased;
            _ = catalogues.wait_for(may_start) => {}
            _ = self.desired.changed() => return Ok(None),
        }
        let Some(volume) = self.cluster.volume(self.volume) else { return Ok(None) };
        let mut expected: Epoch = volume.epoch;
        loop {
            let node = self.cluster.me.id;
            let grant = Command::GrantEpoch { volume: self.volume, node, expected };
            match self.cluster.propose(grant).await {
                Ok(CommandOutcome::Volume(granted)) => return Ok(Some(granted.into())),
                Ok(other) => {
                    return Err(AttachFailure::UnexpectedGrant(Box::new(other)));
                }
                // An earlier proposal from this node or another one may have been committed.
                Err(ProposeError::Rejected(Rejected::EpochMoved { held, .. })) => expected = held,
                Err(ProposeError::Rejected(Rejected::NotAttached(_))) => {
                    // The local catalogue lags. This task is notified when it catches up.
                    tokio::time::sleep(RETRY_FIRST).await;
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
