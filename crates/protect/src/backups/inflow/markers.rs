//! Manages the markers of an inflow (a restore or standby). A marker is an internal snapshot that
//! exists on the replicas for exactly as long as the inflow may write to them (ADR 0065).

use super::{
    Task,
    plan::{self, Opening},
};
use crate::{
    backups::Engine,
    snapshots::local::{LocalEngine, StepError, markers},
};
use holdfast_backup::{Error, Result};
use holdfast_meta::{BackupChange, Inflow, InflowGuard, InflowStage};
use holdfast_replica::ClaimPurpose;
use holdfast_types::{SnapshotId, advice};

/// The state of an inflow according to the replicas' markers.
pub(super) enum Start {
    /// The inflow is still running. This is the newest marker that an earlier engine has left.
    Run(Option<(SnapshotId, Inflow)>),
    /// The inflow has ended, and clients may have written since.
    Ended,
    /// The replicas belong to a later inflow, which the catalogue now knows.
    Replaced,
}

impl From<StepError> for Error {
    fn from(error: StepError) -> Self {
        match error {
            StepError::NoSpace => Self::NoSpace,
            error => Self::Volume(format!("cannot update the volume's replicas: {error}")),
        }
    }
}

impl Task<'_> {
    pub(super) fn replicas(&self) -> LocalEngine<'_> {
        let Engine { ref backups, volume, epoch, .. } = *self.engine;
        LocalEngine { cluster: &backups.cluster, volume, epoch }
    }

    /// Decides whether the inflow may write, and creates its first marker.
    pub(super) async fn start(&self) -> Result<Start> {
        if !self.is_marked {
            return Ok(Start::Run(None));
        }
        let replicas = self.replicas();
        let (volume, snapshots) = (replicas.record()?, replicas.snapshots().await?);
        if replicas.reconcile_markers(&volume, &snapshots).await? {
            return Ok(Start::Replaced);
        }
        let (mut found, from) = (markers(snapshots.whole()), volume.inflow_guard());
        *self.markers.lock() =
            markers(&snapshots.partial).iter().chain(&found).map(|(id, _)| *id).collect();
        let is_partly_marked = snapshots.are_marked.contains(&true);
        match plan::opening(from, volume.is_standby(), !found.is_empty(), is_partly_marked) {
            Opening::Continue => {}
            Opening::ContinueMarkedStripes { is_news } => {
                if is_news {
                    replicas.note_resumed().await?;
                }
                let unmarked =
                    volume.id.stripes().zip(&snapshots.are_marked).filter(|(_, it)| !**it);
                *self.finished.lock() = unmarked.map(|(id, _)| id.place()).collect();
            }
            Opening::Mark => self.mark(self.first_stage()).await?,
            Opening::Ended => return Ok(Start::Ended),
            Opening::EndedIfOwner if self.owned_root().await.is_some() => return Ok(Start::Ended),
            Opening::EndedIfOwner | Opening::AskOperator => {
                return Err(Error::Volume(format!(
                    "after a recovery, the catalogue does not know whether this copy had ended; \
                     run `{}` if it had, and otherwise give --resume",
                    advice::resolve_as_ended(&volume.name, &volume.id)
                )));
            }
        }
        // The marker is committed first, because from now on its absence means that the inflow has ended.
        if matches!(from, InflowGuard::Unmarked | InflowGuard::Doubtful) {
            let (volume, to) = (volume.id, InflowGuard::Marked);
            self.engine.propose(BackupChange::SetGuard { volume, from, to }).await?;
        }
        Ok(Start::Run(found.pop()))
    }

    fn first_stage(&self) -> InflowStage {
        let mut stage = self.inflow.stage.clone();
        if let InflowStage::Standby { promote, .. } = &mut stage {
            *promote = false;
        }
        stage
    }

    /// Replaces the markers by one that holds the volume's present contents, and records `stage`.
    pub(super) async fn mark(&self, stage: InflowStage) -> Result<()> {
        let (id, replicas) =
            (SnapshotId::random().on(self.engine.volume.first_stripe().place()), self.replicas());
        replicas.check_space().await?;
        let volume = replicas.record()?;
        replicas.cluster.claim(&volume, ClaimPurpose::Snapshot).await.map_err(Error::Volume)?;
        // The marker is noted first, so that it is deleted even if this call is cancelled.
        self.markers.lock().push_back(id);
        replicas.create(id, Inflow { stage, ..self.inflow.clone() }.to_marker()).await?;
        self.unmark(Some(id)).await
    }

    /// Deletes the markers that are older than `kept`, or all. The oldest goes first, so that a crash
    /// leaves the newest.
    pub(super) async fn unmark(&self, kept: Option<SnapshotId>) -> Result<()> {
        let oldest = || self.markers.lock().front().copied().filter(|id| Some(*id) != kept);
        while let Some(id) = oldest() {
            self.replicas().delete(id).await?;
            self.markers.lock().pop_front();
        }
        Ok(())
    }
}
