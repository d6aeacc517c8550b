//! Uploads the backups whose export has its engine on this node.

use super::{Engine, RETRY_FIRST, RETRY_MAX, registry::Transfer, retention, settings};
use crate::peer::TransferRole;
use futures_util::future::BoxFuture;
use holdfast_backup::{
    Backup, Blocks, ChangedSlots, Contents, Error, NewBackup, Purpose, Result, Source, back_up,
};
use holdfast_meta::{BackupChange, BackupJob, BackupKind, CloneOrigin, Volume};
use holdfast_types::{Backoff, SlotNo, SnapshotId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotRequest};
use tokio::sync::watch;

/// Runs the export's jobs, oldest first, until it is dropped.
pub(super) async fn follow(engine: &Engine, mut touched: watch::Receiver<()>) {
    loop {
        let oldest = |export: &Volume| {
            let job = export.backup_jobs.iter().min_by_key(|job| (job.started_ms, job.id))?;
            Some((job.clone(), export.origin.clone()?))
        };
        let (job, origin) = engine.wait_for(&mut touched, oldest).await;
        let upload = Upload { engine, job: &job, origin };
        let is_over =
            |export: &Volume| (oldest(export).is_none_or(|(it, _)| it != job)).then_some(());
        tokio::select! {
            () = Box::pin(upload.run()) => {}
            () = engine.wait_for(&mut touched, is_over) => {}
        }
    }
}

struct Upload<'a> {
    engine: &'a Engine,
    job: &'a BackupJob,
    origin: CloneOrigin,
}

impl Upload<'_> {
    /// Tries until the job has ended.
    async fn run(&self) {
        let Self { engine, job, origin } = self;
        let (backups, role) = (&engine.backups, TransferRole::Job(job.id));
        let transfer = backups.registry.add(engine.volume, role, Transfer::default());
        // A backup that waits for the one before it can share that one's data.
        let is_next = |catalogue: &std::sync::Arc<holdfast_meta::Catalogue>| {
            catalogue
                .backup_jobs(origin.volume, &job.target)
                .first()
                .is_none_or(|(_, it)| it.id == job.id)
        };
        let _ = backups.cluster.meta.catalogue().wait_for(is_next).await;
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            let result = self.attempt(&transfer).await;
            let error = result.as_ref().err();
            let is_final = matches!(error, None | Some(Error::NotOwner(_) | Error::NameTaken(_)));
            if transfer.attempted(error) || is_final {
                self.report(&result, is_final).await;
            }
            let end = BackupChange::End {
                export: engine.volume,
                job: job.id,
                is_complete: error.is_none(),
            };
            if is_final {
                while engine.propose(end.clone()).await.is_err() {
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                return;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn report(&self, result: &Result<Backup>, is_final: bool) {
        let (BackupJob { target, name, kind, .. }, volume) = (self.job, &self.origin.volume_name);
        let what = match kind {
            BackupKind::Base => format!("volume {volume}: the base backup of its protection"),
            _ => format!("backup {volume}@{name}"),
        };
        let events = &self.engine.backups.cluster.events;
        match result {
            Ok(_) if *kind == BackupKind::Base => {}
            Ok(backup) => {
                let mib = backup.contents.uploaded_bytes.div_ceil(1 << 20);
                events.record(format!("{what}: complete in {target}, {mib} MiB uploaded"));
            }
            Err(error) => {
                tracing::warn!(volume = %self.origin.volume, backup = %name, %error, "a backup failed");
                let outlook = if is_final { "failed" } else { "failed, and is retried" };
                events.record(format!("{what}: {outlook}: {error}"));
                let (volume, target, error) =
                    (self.origin.volume, target.clone(), error.to_string());
                // The event has the same text if this fails.
                let _ =
                    self.engine.propose(BackupChange::NoteError { volume, target, error }).await;
            }
        }
    }

    async fn attempt(&self, transfer: &Transfer) -> Result<Backup> {
        let (backups, job) = (&self.engine.backups, self.job);
        let _permit = backups.uploads.acquire().await;
        let (volume, snapshot) = {
            let catalogue = backups.cluster.catalogue();
            (
                catalogue.volume(self.origin.volume).cloned(),
                catalogue.snapshot(self.origin.snapshot).cloned(),
            )
        };
        let (Some(volume), Some(snapshot)) = (volume, snapshot) else {
            return Err(Error::Volume("the snapshot was lost; delete this backup".to_owned()));
        };
        let (purpose, taken_ms) = match &job.kind {
            BackupKind::Manual => (Purpose::Manual, snapshot.label.created_ms),
            BackupKind::Scheduled(_) => {
                (retention::purpose(&volume, job), snapshot.label.created_ms)
            }
            BackupKind::Base => (Purpose::Base, job.started_ms),
        };
        let backup = Backup {
            id: job.id,
            name: job.name.to_string(),
            purpose,
            group: job.group.iter().map(ToString::to_string).collect(),
            snapshot: snapshot.id,
            history: volume.history,
            lsn: snapshot.lsn().map_or(0, |lsn| lsn.get()),
            taken_ms,
            completed_ms: 0,
            deleted_ms: None,
            size_bytes: snapshot.size_bytes,
            contents: Contents::default(),
        };
        let new = NewBackup {
            backup,
            owner: backups.owner(volume.id),
            epoch: self.engine.epoch.get(),
            settings: settings::for_backup(backups, &volume, &job.target).await?,
            full: job.full,
        };
        let repository =
            backups.targets.open(&job.target).await?.repository(volume.repository(&job.target));
        let throttle = backups.targets.throttle(&job.target).await?;
        let backup = back_up(&repository, &new, self, &throttle, &transfer.progress).await?;
        retention::expire(backups, &repository, volume.id, job).await.map(|()| backup)
    }
}

impl Source for Upload<'_> {
    fn blocks(&self) -> &dyn Blocks {
        self.engine
    }

    fn has_snapshot(&self, snapshot: SnapshotId) -> bool {
        let catalogue = self.engine.backups.cluster.catalogue();
        catalogue
            .snapshot(snapshot)
            .is_some_and(|it| it.volume == self.origin.volume && it.lsn().is_some())
    }

    fn changes(&self, since: Option<SnapshotId>, from: u64) -> BoxFuture<'_, Result<ChangedSlots>> {
        Box::pin(async move {
            let (cluster, target) = (&self.engine.backups.cluster, self.origin.snapshot);
            let request = SnapshotRequest::Changes { base: since, target, from: SlotNo::new(from) };
            let volume = cluster.volume(self.origin.volume).ok_or(Error::Superseded)?;
            let cause = match cluster.snapshot_request_any(&volume, &request).await {
                Ok(SnapshotReply::Changes { runs, next }) => {
                    let runs = runs
                        .into_iter()
                        .map(|(first, count)| first.get()..first.get().saturating_add(count));
                    return Ok((runs.collect(), next.map(SlotNo::get)));
                }
                Ok(_) => "it sent an unexpected response".to_owned(),
                Err(error) => error.to_string(),
            };
            Err(Error::Volume(format!("no replica can list the snapshot's changes: {cause}")))
        })
    }
}
