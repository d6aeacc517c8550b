//! Finds, lists and deletes what a target holds.

use super::{Opened, conflict, failed, invalid, lines, open, propose};
use crate::backups::{Backups, stored_settings};
use futures_util::{StreamExt as _, stream};
use holdfast_api::types::{BackupStatus, ErrorBody, ErrorCode, Reason, StoredVolume, TimeSpan};
use holdfast_backup::{Backup, Check, Error, Timeline};
use holdfast_cluster::api::errors;
use holdfast_meta::{BackupChange, BackupJob, BackupKind, Catalogue, TargetName, Volume};
use holdfast_types::VolumeId;
use std::time::Duration;

/// The number of repositories that are read concurrently.
const READS_MAX: usize = 32;
/// How long the deletion of a damaged backup waits for the damage status to be refreshed. After a
/// timeout, the status is refreshed later.
const RECHECK_MAX: Duration = Duration::from_secs(3);
const GIVE_AN_ID: &str = "give one of these ids instead of the name; see `holdfast backup list`";

/// Repositories by id, each with its contents or the failure to read them.
type Listed = Vec<(VolumeId, Result<Stored, Error>)>;

/// A repository and its current contents.
pub(super) struct Stored {
    pub(super) target: TargetName,
    pub(super) timeline: Timeline,
    /// A repository that the search for a name could not read.
    pub(super) unread: Option<VolumeId>,
}

impl Stored {
    pub(super) fn name(&self) -> String {
        stored_settings(&self.timeline.root).name
    }

    fn summary(&self) -> StoredVolume {
        stored_volume("", self.timeline.id(), Ok(&self.timeline))
    }

    pub(super) fn describe(&self, backup: &Backup) -> BackupStatus {
        backup_status(self.target.as_str(), self.timeline.id(), &self.timeline, backup)
    }

    /// Selects the section of the line that satisfies `has`, if one does.
    fn having(self, has: impl Fn(&Timeline) -> bool) -> Self {
        Self { timeline: self.timeline.section(has).clone(), ..self }
    }
}

impl Opened<'_> {
    pub(super) async fn read(&self, id: VolumeId) -> Result<Stored, Error> {
        let timeline = self.target.repository(id).line().await?;
        Ok(Stored { target: self.name.clone(), timeline, unread: None })
    }

    /// Reads the repositories that have the name or id `volume`, or all. An unreadable repository
    /// may have any name, so it is always included.
    async fn read_all(&self, volume: Option<&str>) -> Result<Listed, ErrorBody> {
        let mut all = self.read_with_empty(volume).await?;
        all.retain(|(_, stored)| !stored.as_ref().is_ok_and(|it| it.timeline.root.is_empty()));
        Ok(all)
    }

    /// Like [`Self::read_all`], with the repositories that have nothing left to restore.
    async fn read_with_empty(&self, volume: Option<&str>) -> Result<Listed, ErrorBody> {
        self.target.check().await.map_err(failed)?;
        let (ids, name) = match volume.map(str::parse) {
            Some(Ok(id)) => (vec![id], None),
            _ => (self.backups.repositories(&self.name).await.map_err(failed)?, volume),
        };
        let read = stream::iter(ids).map(|id| async move {
            let read = self.read(id).await;
            (id, read.and_then(|it| Ok(Stored { timeline: it.timeline.unless_all_lost()?, ..it })))
        });
        let mut all: Vec<_> = read.buffered(READS_MAX).boxed().collect().await;
        let matches = |it: &Stored| name.is_none_or(|name| it.name() == name);
        all.retain(|(_, stored)| stored.as_ref().map_or(true, matches));
        Ok(all)
    }

    /// The repository that this cluster's `volume` writes to or, as a standby, follows.
    pub(super) fn local_repository(&self, volume: &str) -> Option<VolumeId> {
        self.cluster.catalogue().find_volume(volume).map(|it| match it.stored_inflow() {
            Some(inflow) if it.is_standby() => inflow.repository,
            _ => it.repository(&self.name),
        })
    }

    /// Finds the stored volume that has the name or id `volume` and satisfies `has`. It prefers the
    /// repository of this cluster's volume of that name. If no match satisfies `has`, it returns
    /// one that does not.
    pub(super) async fn find(
        &self,
        volume: &str,
        has: impl Fn(&Timeline) -> bool,
    ) -> Result<Stored, ErrorBody> {
        let local = self.local_repository(volume);
        if let Some(id) = local {
            let stored = self.read(id).await.map_err(failed)?.having(&has);
            if ends_search(&stored.timeline, &has)? {
                return Ok(stored);
            }
        }
        let (mut found, mut unreadable) = (Vec::new(), None);
        for (id, stored) in self.read_all(Some(volume)).await? {
            match stored {
                Ok(stored) => found.push(stored.having(&has)),
                Err(error) if error.is_data_loss() => unreadable = Some((id, error)),
                Err(error) => return Err(failed(error)),
            }
        }
        let (mut matching, others): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|it| has(&it.timeline));
        for line in further_lines(volume, &matching, &others) {
            let stored = self.read(line).await.map_err(failed)?.having(&has);
            matching.extend(has(&stored.timeline).then_some(stored));
        }
        self.choose(volume, local, (matching, others), unreadable)
    }

    /// Chooses among the stored volumes that were read for `volume`, of which `local` is this cluster's.
    fn choose(
        &self,
        volume: &str,
        local: Option<VolumeId>,
        (mut matching, others): (Vec<Stored>, Vec<Stored>),
        unreadable: Option<(VolumeId, Error)>,
    ) -> Result<Stored, ErrorBody> {
        if matching.len() > 1 {
            let ids = Vec::from_iter(matching.iter().map(|it| it.summary().candidate())).join(", ");
            let message = format!("target {} has several volumes named {volume}: {ids}", self.name);
            return Err(conflict(message, GIVE_AN_ID));
        }
        let (unread, unreadable) = unreadable.unzip();
        let unreadable = others.iter().find_map(|it| it.timeline.uncertainty()).or(unreadable);
        if let (true, Some(error)) = (matching.is_empty(), unreadable) {
            return Err(failed(error));
        }
        let closest = || others.into_iter().max_by_key(|it| Some(it.timeline.id()) == local);
        let chosen = matching.pop().or_else(closest).map(|it| Stored { unread, ..it });
        chosen.ok_or_else(|| not_found(&self.name, &format!("volume {volume}")))
    }

    /// Refuses `stored` if, because of a rename, the name `volume` can also mean another volume.
    pub(super) async fn check_rename(
        &self,
        volume: &str,
        stored: &Stored,
        backup: Option<&str>,
        at_ms: Option<u64>,
    ) -> Result<(), ErrorBody> {
        let chosen = stored.summary();
        let is_own = self.local_repository(volume) == Some(stored.timeline.id());
        if !is_in_doubt(&chosen, volume, is_own, backup.is_some() || at_ms.is_some()) {
            return Ok(());
        }
        let doubt = chosen.other_holders(volume, &list(self, None).await?, backup, at_ms);
        doubt.map_or(Ok(()), |message| Err(conflict(message, GIVE_AN_ID)))
    }

    /// Like [`Self::find_backup`], but refuses a name that a rename has made ambiguous.
    pub(super) async fn find_only_backup(&self, text: &str) -> Result<(Stored, Backup), ErrorBody> {
        let (stored, backup) = self.find_backup(text).await?;
        self.check_rename(split(text)?.0, &stored, Some(&backup.name), None).await?;
        Ok((stored, backup))
    }

    /// Finds the complete backup `VOLUME@NAME`.
    pub(super) async fn find_backup(&self, text: &str) -> Result<(Stored, Backup), ErrorBody> {
        let (volume, name) = split(text)?;
        let stored = self.find(volume, |timeline| timeline.root.backup(name).is_some()).await?;
        let backup = stored.timeline.root.backup(name).cloned();
        Ok((stored, backup.ok_or_else(|| not_found(&self.name, &format!("backup {text}")))?))
    }
}

/// Whether the `own` timeline of this cluster's volume is the match. A lost object may have held the
/// match, so another volume of the same name must not be substituted then.
fn ends_search(own: &Timeline, has: impl Fn(&Timeline) -> bool) -> Result<bool, ErrorBody> {
    if !own.root.is_empty() && has(own) {
        return Ok(true);
    }
    own.uncertainty().map_or(Ok(false), |error| Err(failed(error)))
}

/// The lines to search if the id `volume` has no match. A backup keeps the id that it was made under,
/// even if its line has got another one since.
fn further_lines(volume: &str, matching: &[Stored], others: &[Stored]) -> Vec<VolumeId> {
    match (matching, others, volume.parse::<VolumeId>()) {
        ([], [named], Ok(_)) => named.timeline.root.other_lines().collect(),
        _ => Vec::new(),
    }
}

/// Whether `volume` may mean another volume than `chosen`. This cluster's own volume is in doubt only
/// for a past state, and only if it was renamed itself.
fn is_in_doubt(chosen: &StoredVolume, volume: &str, is_own: bool, is_past: bool) -> bool {
    // The target learns of a rename a few seconds late.
    let is_renamed = chosen.is_renamed() || chosen.settings.name != volume;
    chosen.id != volume && (!is_own || is_renamed && is_past)
}

pub(super) fn not_found(target: &TargetName, what: &str) -> ErrorBody {
    let message = format!("target {target} has no {what}");
    ErrorBody::new(ErrorCode::NotFound, message, "see `holdfast backup list`")
        .because(Reason::NoBackup)
}

fn split(text: &str) -> Result<(&str, &str), ErrorBody> {
    text.split_once('@').ok_or_else(|| invalid("a backup is named as VOLUME@NAME"))
}

/// A backup that this cluster is uploading.
pub(super) struct Running {
    view: VolumeId,
    job: u64,
    repository: VolumeId,
    pub(super) status: BackupStatus,
}

/// The running backup `name` of the volume that has this name, or writes to this repository.
pub(super) fn running(
    catalogue: &Catalogue,
    target: &TargetName,
    volume: &str,
    name: &str,
) -> Option<Running> {
    let describe = |view: &Volume, job: &BackupJob| {
        // A job whose snapshot was lost must be found too, so that it can be cancelled.
        let origin = view.origin.as_ref()?;
        let snapshot = catalogue.snapshot(origin.snapshot);
        let repository =
            catalogue.volume(origin.volume).map_or(origin.volume, |it| it.repository(target));
        let status = BackupStatus {
            target: target.to_string(),
            volume: snapshot.map_or(&origin.volume_name, |it| &it.volume_name).to_string(),
            volume_id: repository.to_string(),
            name: job.name.to_string(),
            taken_ms: snapshot.map_or(job.started_ms, |it| it.label.created_ms),
            size_bytes: view.size_bytes,
            group: job.group.iter().map(ToString::to_string).collect(),
            schedule: match &job.kind {
                BackupKind::Scheduled(schedule) => Some(schedule.to_string()),
                BackupKind::Manual | BackupKind::Base => None,
            },
            ..BackupStatus::default()
        };
        Some(Running { view: view.id, job: job.id, repository, status })
    };
    let views = catalogue.volumes_with_backups();
    let jobs = views.flat_map(|it| it.jobs.backups.iter().map(move |job| (it, job)));
    jobs.filter(|(_, job)| job.target == *target && job.name.as_str() == name)
        .filter_map(|(view, job)| describe(view, job))
        .find(|it| it.status.volume == volume || it.status.volume_id == volume)
}

fn backup_status(target: &str, id: VolumeId, timeline: &Timeline, backup: &Backup) -> BackupStatus {
    BackupStatus {
        target: target.to_owned(),
        volume: timeline.root.settings["name"].as_str().unwrap_or_default().to_owned(),
        volume_id: id.to_string(),
        name: backup.name.clone(),
        complete: true,
        damaged: timeline.root.is_damaged(backup),
        taken_ms: backup.taken_ms,
        completed_ms: Some(backup.completed_ms),
        size_bytes: backup.size_bytes,
        data_bytes: backup.contents.data_bytes().min(backup.size_bytes),
        uploaded_bytes: backup.contents.uploaded_bytes,
        group: backup.group.clone(),
        schedule: backup.schedule().map(str::to_owned),
    }
}

pub(super) fn spans(timeline: &Timeline) -> Vec<TimeSpan> {
    let spans = timeline.sections().flat_map(Timeline::spans);
    spans.map(|it| TimeSpan { from_ms: *it.start(), until_ms: *it.end() }).collect()
}

/// Describes the repository `id` of a target, or the failure to read it, without regard to a cluster.
#[must_use]
pub fn stored_volume(
    target: &str,
    id: VolumeId,
    timeline: Result<&Timeline, &Error>,
) -> StoredVolume {
    let empty = StoredVolume { id: id.to_string(), ..StoredVolume::default() };
    let timeline = match timeline {
        Ok(timeline) => timeline,
        Err(error) => return StoredVolume { error: Some(error.to_string()), ..empty },
    };
    let (root, mut backups) = (&timeline.root, Vec::new());
    for section in timeline.sections() {
        backups
            .extend(section.root.listed().iter().map(|it| backup_status(target, id, section, it)));
    }
    StoredVolume {
        first_line: root.first_line().map(|id| id.to_string()),
        owner: root.owner.map(|owner| owner.cluster.to_string()).unwrap_or_default(),
        settings: stored_settings(root),
        backups,
        restorable: spans(timeline),
        damage: timeline.problems().iter().map(ToString::to_string).collect(),
        ..empty
    }
}

pub async fn list(
    opened: &Opened<'_>,
    volume: Option<String>,
) -> Result<Vec<StoredVolume>, ErrorBody> {
    let (mut all, catalogue) = (Vec::new(), opened.cluster.catalogue());
    for (id, stored) in opened.read_all(volume.as_deref()).await? {
        let timeline = stored.as_ref().map(|it| &it.timeline);
        let local =
            timeline.ok().and_then(|it| catalogue.volume(opened.backups.own_volume(&it.root)?));
        let local = local.filter(|it| it.repository(&opened.name) == id);
        let is_live =
            |it: &&Volume| catalogue.by_name(&it.name).is_some_and(|named| named.id == it.id);
        all.push(StoredVolume {
            local_volume: local.filter(is_live).map(|it| it.name.to_string()),
            ..stored_volume(opened.name.as_str(), id, timeline)
        });
    }
    all.sort_by(|a, b| a.settings.name.cmp(&b.settings.name));
    Ok(all)
}

pub async fn show(opened: &Opened<'_>, text: &str) -> Result<BackupStatus, ErrorBody> {
    let (volume, name) = split(text)?;
    // A job ends only after its backup is in the target, so checking jobs first cannot miss it.
    if let Some(running) = running(&opened.cluster.catalogue(), &opened.name, volume, name) {
        return Ok(running.status);
    }
    let (stored, backup) = opened.find_backup(text).await?;
    Ok(stored.describe(&backup))
}

/// Cancels a running backup, or deletes a complete one.
pub async fn delete(backups: &Backups, target: &str, text: &str) -> Result<(), ErrorBody> {
    let (target, (volume, name)): (TargetName, _) = (errors::parse(target)?, split(text)?);
    errors::catch_up(&backups.cluster).await?;
    let done = match running(&backups.cluster.catalogue(), &target, volume, name) {
        Some(running) => {
            let (found, since_ms) = (running.repository, running.status.taken_ms);
            if means_another(backups, &target, volume, found) {
                let opened = open(backups, target.as_str()).await?;
                check_unrepeated(&opened, text, found, since_ms).await?;
            }
            backups.cancellations.note(&target, text);
            cancel(backups, &target, running).await.map(|()| "cancelled")
        }
        None => {
            delete_complete(&open(backups, target.as_str()).await?, text).await.map(|()| "deleted")
        }
    }?;
    backups.cluster.events.record(format!("backup {text}: {done} in {target}"));
    Ok(())
}

/// Whether `volume` names a volume of this cluster that uses another repository of `target` than
/// `found`.
fn means_another(backups: &Backups, target: &TargetName, volume: &str, found: VolumeId) -> bool {
    let is_elsewhere = |it: &Volume| match it.stored_inflow() {
        Some(inflow) if it.is_standby() => inflow.repository != found,
        _ => it.backups.targets.contains_key(target) && it.repository(target) != found,
    };
    let catalogue = backups.cluster.catalogue();
    volume.parse::<VolumeId>().is_err() && catalogue.find_volume(volume).is_some_and(is_elsewhere)
}

/// Refuses to delete the backup `text` of the repository `found`, which dates from `since_ms`, if the
/// same words have since meant a namesake's backup. The request may then be a retry of that deletion.
async fn check_unrepeated(
    opened: &Opened<'_>,
    text: &str,
    found: VolumeId,
    since_ms: u64,
) -> Result<(), ErrorBody> {
    let (volume, name) = split(text)?;
    let local = opened.local_repository(volume);
    if local == Some(found) || volume.parse::<VolumeId>().is_ok() {
        return Ok(());
    }
    let all = opened.read_with_empty(None).await?;
    let was_cancelled = opened.backups.cancellations.includes(&opened.name, text);
    check_namesakes(&all, (volume, name), (found, local), since_ms, was_cancelled)
}

/// The decision of [`check_unrepeated`]. `local` is the repository of this cluster's `volume`.
fn check_namesakes(
    all: &Listed,
    (volume, name): (&str, &str),
    (found, local): (VolumeId, Option<VolumeId>),
    since_ms: u64,
    was_cancelled: bool,
) -> Result<(), ErrorBody> {
    let others = all.iter().filter(|(id, _)| *id != found).flat_map(|(_, read)| read);
    let mut namesakes = others.filter(|it| it.name() == volume || local == Some(it.timeline.id()));
    if !was_cancelled && !namesakes.any(|it| it.timeline.root.has_had(name, since_ms)) {
        return Ok(());
    }
    let message = format!(
        "several volumes named {volume} have had a backup {name}, and the one that was found \
         belongs to {found}, which is not this cluster's current volume"
    );
    let remedy = format!("check `holdfast backup list`; to delete it, name it as {found}@{name}");
    Err(conflict(message, remedy))
}

/// This must work without the store, because a target cannot be removed while a job waits for it.
async fn cancel(backups: &Backups, target: &TargetName, running: Running) -> Result<(), ErrorBody> {
    let Running { view, job, repository, .. } = running;
    propose(backups, BackupChange::End { view, job, is_complete: false }).await?;
    let close = async {
        let opened = backups.targets.open(target).await?;
        opened.with_half_reserve().repository(repository).delete_backup(job).await
    };
    // After a failure, garbage collection closes the abandoned upload.
    if let Err(error) = close.await {
        tracing::warn!(%error, "cannot note a backup's cancellation in its target");
    }
    Ok(())
}

async fn delete_complete(opened: &Opened<'_>, text: &str) -> Result<(), ErrorBody> {
    opened.writable()?;
    let (stored, backup) = opened.find_only_backup(text).await?;
    let (backups, id) = (opened.backups, stored.timeline.repository().id());
    let (volume, name) = split(text)?;
    let meant = opened.local_repository(volume).filter(|_| volume.parse::<VolumeId>().is_err());
    if lines::is_other_line(opened, &stored, meant).await? {
        return Err(lines::undeletable(stored.timeline.id(), name));
    }
    check_unrepeated(opened, text, stored.timeline.id(), backup.taken_ms).await?;
    let repository = opened.target.with_half_reserve().repository(id);
    repository.delete_backup(backup.id).await.map_err(failed)?;
    backups.record_listing(&opened.name, id).await;
    if stored.timeline.root.is_damaged(&backup) {
        let check = backups.check_or_log(&opened.name, id, Check::default());
        let _ = tokio::time::timeout(RECHECK_MAX, check).await;
    }
    Ok(())
}
