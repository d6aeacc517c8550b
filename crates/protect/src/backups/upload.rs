//! Uploads the backups of the snapshot views whose engines run on this node.

use super::{Engine, RETRY_FIRST, RETRY_MAX, registry::Transfer, retention, rollback, settings};
use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use holdfast_backup::{
    Backup, Blocks, ChangedSlots, Collection, Contents, Error, NewBackup, Result, Source, back_up,
    collect,
};
use holdfast_cluster::{
    SnapshotCallError,
    peer::TransferRole,
    runner::{self, Controller, Next, Retry, Schedule},
};
use holdfast_local::clock;
use holdfast_meta::{
    BackupChange, BackupJob, BackupKind, Catalogue, CloneOrigin, FeatureLevel, Snapshot, Volume,
};
use holdfast_types::{BlockMask, SlotNo, SnapshotId, size};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::watch;

/// Runs the view's jobs until it is dropped. They run concurrently, so that a failing target does
/// not hold up another.
pub(super) async fn follow(engine: &Engine, mut touched: watch::Receiver<()>) {
    let (mut started, mut running) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let new_job = |view: &Volume| {
            let job = view.jobs.backups.iter().find(|job| !started.contains(&job.id))?;
            Some((job.clone(), view.origin.clone()?))
        };
        tokio::select! {
            (job, origin) = engine.wait_for(&mut touched, new_job) => {
                started.insert(job.id);
                running.push(run_job(engine, job, origin, touched.clone()));
            }
            Some(id) = running.next() => drop(started.remove(&id)),
        }
    }
}

/// Returns the job's id when it has ended or was cancelled.
async fn run_job(
    engine: &Engine,
    job: BackupJob,
    origin: CloneOrigin,
    mut touched: watch::Receiver<()>,
) -> u64 {
    let role = TransferRole::Job(job.id);
    let transfer = engine.backups.registry.add(engine.volume, role, Transfer::default());
    let upload = Upload { engine, job: &job, origin, transfer };
    let is_over = |view: &Volume| (!view.jobs.backups.contains(&job)).then_some(());
    tokio::select! {
        biased;
        () = engine.wait_for(&mut touched, is_over) => {}
        _ = runner::run(upload) => {}
    }
    job.id
}

struct Upload<'a> {
    engine: &'a Engine,
    job: &'a BackupJob,
    origin: CloneOrigin,
    transfer: Arc<Transfer>,
}

/// Each pass is one attempt, until the job has ended.
impl Controller for Upload<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::at_once().with_backoff(RETRY_FIRST, RETRY_MAX)
    }

    async fn pass(&mut self) -> Next {
        let Self { engine, job, origin, transfer } = &*self;
        let mut catalogue = engine.backups.cluster.meta.catalogue();
        let _ = catalogue.wait_for(|it| it.may_run(origin.volume, job)).await;
        let result = self.attempt().await;
        let error = result.as_ref().err();
        if self.needs_report(error, transfer.attempted(error)) {
            self.report(&result).await;
        }
        if !is_final(error) {
            return Next::Failed;
        }
        let end =
            BackupChange::End { view: engine.volume, job: job.id, is_complete: error.is_none() };
        let retry = Retry::backoff(RETRY_FIRST, RETRY_MAX);
        retry.until(|| async { engine.propose(end.clone()).await.ok() }).await;
        Next::Stop
    }
}

impl Upload<'_> {
    /// Whether an attempt's result is reported. `is_change` says that it starts or ends a failure.
    fn needs_report(&self, error: Option<&Error>, is_change: bool) -> bool {
        // Report the error again if another job's success has cleared it from the catalogue.
        let catalogue = self.engine.catalogue();
        let is_unreported = catalogue.backup_error(self.origin.volume, &self.job.target).is_none();
        is_change || is_final(error) || is_unreported
    }

    async fn report(&self, result: &Result<Backup>) {
        let (BackupJob { target, name, kind, .. }, volume) = (self.job, &self.origin.volume_name);
        let what = match kind {
            BackupKind::Base => format!("volume {volume}: the base backup of its protection"),
            _ => format!("backup {volume}@{name}"),
        };
        let events = &self.engine.backups.cluster.events;
        match result {
            Ok(_) if *kind == BackupKind::Base => {}
            Ok(backup) => {
                let size = size::show(backup.contents.uploaded_bytes);
                let backup = format!("backup {volume}@{}", backup.name);
                events.record(format!("{backup}: complete in {target}, {size} uploaded"));
            }
            Err(error) => {
                tracing::warn!(volume = %self.origin.volume, backup = %name, %error, "a backup failed");
                let outlook =
                    if is_final(Some(error)) { "failed" } else { "failed, and is retried" };
                events.record(format!("{what}: {outlook}: {error}"));
                let (volume, target) = (self.origin.volume, target.clone());
                let note = BackupChange::NoteError { volume, target, error: error.to_string() };
                // If this proposal fails, the event still records the error.
                let _ = self.engine.propose(note).await;
            }
        }
    }

    async fn attempt(&self) -> Result<Backup> {
        let (backups, job) = (&self.engine.backups, self.job);
        let _turn = backups.uploads.wait(job.target.as_str()).await;
        backups.compare_lines(self.origin.volume, &job.target).await?;
        let (volume, backup) = plan_backup(&backups.cluster.catalogue(), &self.origin, job)?;
        let (owner, epoch) = (backups.owner(volume.id), self.engine.epoch.get());
        let mut new = NewBackup { backup, owner, epoch, full: job.full };
        let target = backups.targets.open(&job.target).await?;
        let repository = target.repository(volume.repository(&job.target));
        let throttle = backups.targets.throttle(&job.target).await?;
        rollback::check_backup(self.engine, &job.target, &repository, &mut new).await?;
        // A branch suspends the retention, which would otherwise delete the lost backups.
        if let Some(volume) = backups.cluster.volume(volume.id) {
            new.backup.purpose = retention::purpose(&volume, job);
        }
        let result = loop {
            let result = back_up(&repository, &new, self, &throttle, &self.transfer.progress).await;
            match other_name(&job.kind, &new.backup.name, result.as_ref().err()) {
                Some(name) => new.backup.name = name,
                None => break result,
            }
        };
        if matches!(result, Err(Error::Superseded)) {
            // A garbage collection has closed this writer, and packs uploaded since then still use
            // space. Only another collection can prove that they are unreferenced.
            let sweep = Collection { grace_ms: u64::MAX, protected: true, force: true };
            collect(&target.with_half_reserve().repository(repository.id()), sweep).await?;
        }
        let backup = result?;
        let expired = retention::expire(backups, &repository, volume.id, job).await;
        backups.record_listing(&job.target, repository.id()).await;
        expired.map(|()| backup)
    }
}

/// Whether an attempt with this result ends the job.
fn is_final(error: Option<&Error>) -> bool {
    matches!(error, None | Some(Error::NotOwner(_) | Error::NameTaken(_)))
}

/// The name under which a failed upload is repeated at once. The name of a scheduled backup may have
/// been taken by a run under another clock, or by the stored volume's previous owner.
fn other_name(kind: &BackupKind, name: &str, error: Option<&Error>) -> Option<String> {
    let is_taken = matches!((kind, error), (BackupKind::Scheduled(_), Some(Error::NameTaken(_))));
    clock::next_name(name).filter(|_| is_taken)
}

/// The volume whose snapshot `job` uploads, and the backup's record before it has contents.
fn plan_backup(
    catalogue: &Catalogue,
    origin: &CloneOrigin,
    job: &BackupJob,
) -> Result<(Volume, Backup)> {
    let source = catalogue.volume(origin.volume).zip(catalogue.snapshot(origin.snapshot));
    let lost = || Error::Volume("the snapshot was lost; delete this backup".to_owned());
    let (volume, snapshot) = source.ok_or_else(lost)?;
    let is_base = job.kind == BackupKind::Base;
    let backup = Backup {
        id: job.id,
        name: job.name.to_string(),
        purpose: retention::purpose(volume, job),
        group: job.group.iter().map(ToString::to_string).collect(),
        snapshot: snapshot.id,
        history: volume.backup_history(),
        lsn: snapshot.position().unwrap_or(0),
        taken_ms: if is_base { job.started_ms } else { snapshot.label.created_ms },
        completed_ms: 0,
        deleted_ms: None,
        size_bytes: snapshot.size_bytes,
        contents: Contents::default(),
    };
    Ok((volume.clone(), backup))
}

fn not_compared(cause: SnapshotCallError) -> Error {
    Error::Volume(format!("no replica can list the snapshot's changes: {cause}"))
}

impl Source for Upload<'_> {
    fn blocks(&self) -> &dyn Blocks {
        self.engine
    }

    fn update_settings(&self, stored: &mut serde_json::Value) {
        let as_of = super::Stamp::now(&self.engine.backups);
        if let Some(volume) = self.engine.backups.cluster.volume(self.origin.volume) {
            settings::update(stored, &volume, &self.job.target, &as_of);
        }
    }

    fn has_snapshot(&self, snapshot: SnapshotId) -> bool {
        let is_usable = |it: &Snapshot| it.volume == self.origin.volume && it.lsn().is_some();
        self.engine.catalogue().snapshot(snapshot).is_some_and(is_usable)
    }

    fn changes(&self, since: Option<SnapshotId>, from: u64) -> BoxFuture<'_, Result<ChangedSlots>> {
        let cluster = &self.engine.backups.cluster;
        let (target, from) = (self.origin.snapshot, SlotNo::new(from));
        Box::pin(async move {
            let changes = cluster.changed_slots(self.origin.volume, since, target, from);
            let (runs, next) = changes.await.map_err(not_compared)?;
            let runs = runs.into_iter().map(|(at, count)| at.get()..at.get().saturating_add(count));
            Ok((runs.collect(), next.map(SlotNo::get)))
        })
    }

    fn changed_blocks(
        &self,
        base: SnapshotId,
        slots: Vec<u64>,
    ) -> BoxFuture<'_, Result<Vec<BlockMask>>> {
        let (target, count) = (self.origin.snapshot, slots.len());
        // A node of an earlier release can neither answer the request nor read a delta.
        if self.engine.catalogue().feature_level() < FeatureLevel::V7 {
            return Box::pin(std::future::ready(Ok(vec![BlockMask::MAX; count])));
        }
        let slots = slots.into_iter().map(SlotNo::new).collect();
        let masks =
            self.engine.backups.cluster.changed_blocks(self.origin.volume, base, target, slots);
        Box::pin(async { masks.await.map_err(not_compared) })
    }
}
