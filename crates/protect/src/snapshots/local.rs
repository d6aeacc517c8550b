//! Lists and changes the snapshots on a volume's replicas, through its engine on this node.

use super::plan::{self, FoundInflow, MarkersStep};
use holdfast_cluster::{Cluster, SnapshotCallError, runner::Retry};
use holdfast_engine::{
    revert::{self, RevertStep},
    runtime::{ShardGone, SnapshotAction, SnapshotError},
};
use holdfast_meta::{
    BackupChange, Command, FeatureLevel, Inflow, InflowGuard, ProposeError, ReplicaMember,
    StripeRef, Volume,
};
use holdfast_types::{Epoch, Lsn, SnapshotId, StripeId, VolumeId};
use holdfast_wire::snapshot::SnapshotReport;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The wait for a replica to learn the engine's commit LSN, and the first and longest pause in it.
const COMMIT_KNOWN_MAX: Duration = Duration::from_secs(5);
const POLL_FIRST: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(100);

/// Why a step has to be repeated.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error(transparent)]
    Engine(#[from] SnapshotError),
    #[error(transparent)]
    Call(#[from] SnapshotCallError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Shard(#[from] ShardGone),
    #[error("no replica knows all committed records yet")]
    NoCurrentReplica,
    #[error("too few of the volume's disks have free space")]
    NoSpace,
}

/// The engine of one epoch.
pub struct LocalEngine<'a> {
    pub cluster: &'a Cluster,
    pub volume: VolumeId,
    pub epoch: Epoch,
}

/// The snapshots on a volume's replicas.
pub struct HeldSnapshots {
    /// The snapshots that every stripe has, as each stripe lists them, oldest first.
    pub(crate) stripes: Vec<Vec<SnapshotReport>>,
    /// The snapshots that a crash or a recovery has left on only some stripes. They are unusable.
    pub(crate) partial: Vec<SnapshotReport>,
    /// For each stripe, whether it holds the marker of an inflow.
    pub(crate) are_marked: Vec<bool>,
}

impl HeldSnapshots {
    pub(super) fn of(mut stripes: Vec<Vec<SnapshotReport>>) -> Self {
        let held: BTreeSet<_> = stripes.iter().flatten().map(|it| it.id).collect();
        let are_marked = stripes.iter().map(|it| !markers(it).is_empty()).collect();
        let mut partial = BTreeMap::new();
        for list in &mut stripes {
            for part in list.extract_if(.., |it| !it.id.stripes().all(|id| held.contains(&id))) {
                partial.insert(part.id.whole(), SnapshotReport { id: part.id.whole(), ..part });
            }
        }
        Self { stripes, are_marked, partial: partial.into_values().collect() }
    }

    pub(crate) fn whole(&self) -> &[SnapshotReport] {
        &self.stripes[0]
    }
}

/// The inflow markers among `snapshots`, in the same order (ADR 0065).
pub(crate) fn markers(snapshots: &[SnapshotReport]) -> Vec<(SnapshotId, Inflow)> {
    snapshots.iter().filter_map(|it| Some((it.id, Inflow::from_marker(&it.label)?))).collect()
}

impl LocalEngine<'_> {
    pub(crate) fn record(&self) -> Result<Volume, StepError> {
        Ok(self.cluster.volume(self.volume).ok_or(SnapshotError::NoEngine)?)
    }

    async fn run(&self, action: SnapshotAction) -> Result<(), StepError> {
        self.cluster.shard.snapshot_action(self.volume, self.epoch, action).await?;
        Ok(())
    }

    /// Fails unless a quorum can store a snapshot record. A rejected record would block the log.
    pub(crate) async fn check_space(&self) -> Result<(), StepError> {
        let checked = self.cluster.await_space_for_snapshots(&[self.record()?]).await;
        checked.map_err(|(_, cause)| cause.map_or(StepError::NoSpace, StepError::from))
    }

    /// The caller has passed [`Self::check_space`].
    pub(crate) async fn create(&self, id: SnapshotId, label: Vec<u8>) -> Result<(), StepError> {
        self.run(SnapshotAction::Create { id, label, paused: false }).await
    }

    pub(crate) async fn delete(&self, id: SnapshotId) -> Result<(), StepError> {
        self.run(SnapshotAction::Delete { id }).await
    }

    pub(crate) async fn revert(&self, id: SnapshotId) -> Result<(), StepError> {
        self.check_space().await?;
        self.revert_unchecked(id).await
    }

    async fn revert_unchecked(&self, id: SnapshotId) -> Result<(), StepError> {
        /// The engine requires increasing serial numbers across all tasks that request reverts.
        static SERIAL: AtomicU64 = AtomicU64::new(1);
        self.run(SnapshotAction::Revert { id, serial: SERIAL.fetch_add(1, Relaxed) }).await
    }

    pub async fn take_steps(&self, steps: Vec<RevertStep>) -> Result<(), StepError> {
        let keeps_space = plan::revert_keeps_space(&self.cluster.catalogue(), self.volume);
        for step in steps {
            match step {
                RevertStep::Mark(id, label) => {
                    self.check_space().await?;
                    self.create(id, label).await?;
                    tracing::info!(volume = %self.volume, "all stripes have the marker of their revert");
                }
                RevertStep::Revert(id) if keeps_space => self.revert_unchecked(id).await?,
                RevertStep::Revert(id) => self.revert(id).await?,
                RevertStep::Unmark(id) => self.delete(id).await?,
            }
        }
        Ok(())
    }

    /// The steps that an interrupted revert has left, which only a striped volume can have.
    pub async fn unfinished_revert(&self) -> Result<Vec<RevertStep>, StepError> {
        if !self.volume.is_striped() {
            return Ok(Vec::new());
        }
        Ok(revert::remaining_steps(&self.snapshots_by_stripe().await?.concat()))
    }

    /// Lists the snapshots on the volume's replicas.
    pub async fn snapshots(&self) -> Result<HeldSnapshots, StepError> {
        self.snapshots_by_stripe().await.map(HeldSnapshots::of)
    }

    async fn snapshots_by_stripe(&self) -> Result<Vec<Vec<SnapshotReport>>, StepError> {
        let mut stripes = Vec::new();
        for id in self.volume.stripes() {
            stripes.push(self.snapshots_of_stripe(id).await?);
        }
        Ok(stripes)
    }

    /// Lists the snapshots of a voter that knows every record that the engine has committed so far,
    /// oldest first.
    async fn snapshots_of_stripe(&self, id: StripeId) -> Result<Vec<SnapshotReport>, StepError> {
        let status = self.cluster.shard.status_of(vec![id]).await?;
        let engine = status.volumes.iter().find(|it| (it.volume, it.epoch) == (id, self.epoch));
        let commit = engine.ok_or(SnapshotError::NoEngine)?.commit_lsn;
        let mut poll = Retry::backoff(POLL_FIRST, POLL_MAX).within(COMMIT_KNOWN_MAX);
        while poll.next().await {
            let volume = self.record()?;
            let stripe = volume.stripe(id).ok_or(SnapshotError::NoEngine)?;
            let mut members = stripe.set.members.clone();
            members.sort_by_key(|member| member.node != self.cluster.me.id);
            for member in &members {
                // The replica is checked twice: if it were reset or rebuilt meanwhile, the
                // snapshots missing from its list would count as lost.
                if self.holds(stripe, member, commit).await
                    && let Ok(held) = self.cluster.replica_snapshots(id, member).await
                    && self.holds(stripe, member, commit).await
                {
                    return Ok(held);
                }
            }
        }
        Err(StepError::NoCurrentReplica)
    }

    async fn holds(&self, stripe: StripeRef<'_>, member: &ReplicaMember, commit: Lsn) -> bool {
        let state = self.cluster.surviving_state(member.node, stripe.id, member.replica).await;
        state.is_ok_and(|it| it.holds(stripe.history, commit))
    }

    /// Reports an inflow that has a marker in `snapshots` but is unknown to the catalogue, and
    /// returns whether there was one. For a deleted volume, this deletes the markers instead. The
    /// caller must read `volume` before `snapshots`.
    pub async fn reconcile_markers(
        &self,
        volume: &Volume,
        snapshots: &HeldSnapshots,
    ) -> Result<bool, StepError> {
        let step = plan::markers_step(volume, snapshots);
        let (name, volume, epoch) = (&volume.name, self.volume, self.epoch);
        let (inflow, extent) = match step {
            MarkersStep::Delete(ids) => {
                for id in ids {
                    self.delete(id).await?;
                }
                return Ok(false);
            }
            MarkersStep::Report(inflow, extent) => (inflow, extent),
        };
        let event = format!(
            "volume {name}: its replicas were still copying from backup target {}, so the copy continues",
            inflow.target
        );
        let found = BackupChange::FindInflow { volume, epoch, inflow };
        self.cluster.propose(Command::Backup(found)).await?;
        match extent {
            FoundInflow::Doubtful => {
                self.set_guard(InflowGuard::Doubtful).await?;
                return Ok(true);
            }
            FoundInflow::OnSomeStripes => self.note_resumed().await?,
            FoundInflow::OnAllStripes => {}
        }
        self.cluster.events.record(event);
        Ok(true)
    }

    /// Records that the restore continues only on the stripes that have a marker.
    pub(crate) async fn note_resumed(&self) -> Result<(), StepError> {
        if self.cluster.meta.feature_level() >= FeatureLevel::V8 {
            self.set_guard(InflowGuard::Resumed).await?;
        }
        Ok(())
    }

    async fn set_guard(&self, to: InflowGuard) -> Result<(), ProposeError> {
        let change = BackupChange::SetGuard { volume: self.volume, from: InflowGuard::Marked, to };
        self.cluster.propose(Command::Backup(change)).await.map(drop)
    }
}
