//! Notices that another copy of this cluster writes to a stored volume, and keeps the two lines
//! apart (ADR 0123).
//!
//! Every writer compares before it writes, a restore before it chooses, and the leader whenever the
//! root has changed.

mod plan;

use super::{Backups, Stamp, protect, rollback, settings, uninterrupted};
use holdfast_backup::{Error, Repository, Result, Rivals};
use holdfast_meta::{BackupChange, Catalogue, TargetName, Volume};
use holdfast_types::VolumeId;
use plan::{Baseline, Finding, Question, Step, running_jobs};
use serde_json::Value;

/// What this process remembers of a stored volume. An image of the machine does not contain it, so
/// it tells the writes of a living copy from those that a rollback has lost.
#[derive(Clone)]
pub(super) enum Memory {
    Current(Baseline),
    /// A process that started earlier writes to it, so this one is taken for the copy.
    Yielded,
}

/// The result of a comparison.
#[derive(Default)]
pub(super) struct Compared {
    /// Whether the volume has another history or stored volume now, or its log was fenced.
    pub(super) has_changed: bool,
    /// Whether the result holds for as long as the root stays the same.
    pub(super) is_settled: bool,
    /// The other lines that still have a state.
    pub(super) other_lines: Vec<VolumeId>,
}

/// The result of a comparison that has found nothing to record.
const SETTLED: Compared =
    Compared { has_changed: false, is_settled: true, other_lines: Vec::new() };

impl Backups {
    /// Separates the line of a volume from that of any other copy that has written to `target`, and
    /// records the other lines. Damage is left to the checks, because it must not prevent a backup.
    pub(super) async fn compare_lines(
        &self,
        id: VolumeId,
        target: &TargetName,
    ) -> Result<Compared> {
        self.compare_lines_before(id, target, None).await
    }

    /// Like [`Self::compare_lines`]. Both copies grant the same epochs, so the log of the volume's current
    /// epoch counts as the other copy's if the caller knows that epoch to be unused.
    pub(super) async fn compare_lines_before(
        &self,
        id: VolumeId,
        target: &TargetName,
        unused_epoch: Option<u64>,
    ) -> Result<Compared> {
        match Box::pin(self.compare(id, target, unused_epoch)).await {
            Err(error) if error.is_data_loss() || matches!(error, Error::Unreadable(..)) => {
                Ok(SETTLED)
            }
            compared => compared,
        }
    }

    async fn compare(
        &self,
        id: VolumeId,
        target: &TargetName,
        unused_epoch: Option<u64>,
    ) -> Result<Compared> {
        let before = self.cluster.catalogue();
        let Some((volume, url)) = plan::subject(&before, id, target) else { return Ok(SETTLED) };
        let (key, process) = ((target.clone(), volume.repository(target)), self.targets.process());
        let repository = self.targets.open(target).await?.with_half_reserve().repository(key.1);
        let memories = &self.targets.observations.lines;
        let memory = memories.lock().get(&key).cloned();
        let root = repository.root().await?;
        if !plan::is_comparable(&root, self.owner(id)) {
            memories.lock().remove(&key);
            return self.report_lines(id, target, false).await;
        }
        let (baseline, has_yielded) = plan::recall(memory.as_ref(), url);
        let stopped_ms = self.cluster.meta.last_written_before_start_ms();
        let this = (process, self.cluster.catalogue_at_start().zip(stopped_ms));
        let find = |catalogue: &Catalogue, volume: &Volume| {
            plan::find(&root, (catalogue, volume, target), this, (baseline, unused_epoch))
        };
        let catalogue = match find(&before, volume) {
            Finding::Alone => before.clone(),
            _ => rollback::latest(self).await?,
        };
        let Some(latest) = catalogue.volume(id).filter(|it| it.repository(target) == key.1) else {
            return Ok(Compared::default());
        };
        let finding = find(&catalogue, latest);
        let is_behind = match plan::question(&finding, has_yielded, baseline.is_some()) {
            Some(Question::IsBehind) => self.is_behind(id, &repository).await?,
            Some(Question::LacksStates) => self.lacks_states(id, &repository).await?,
            None => Some(false),
        };
        let step = plan::step(finding, is_behind, has_yielded, root.has_younger_writer(process));
        let has_changed = matches!(step, Step::Move(_) | Step::Split(_));
        match step {
            Step::Stay { is_current } => {
                let has_lines =
                    root.first_line().is_some() || !latest.other_lines(target).is_empty();
                if is_current {
                    let (url, running) = (url.to_owned(), running_jobs(&before, volume, target));
                    let last_job = volume.recent_backup_jobs(target).last().copied();
                    let baseline = Baseline { url, root, process, last_job, running };
                    memories.lock().insert(key, Memory::Current(baseline));
                }
                if !has_lines {
                    return Ok(SETTLED);
                }
            }
            Step::Move(line) => self.move_to(latest, target, line).await?,
            Step::Split(rivals) => {
                let split = self.clone().split(latest.clone(), target.clone(), repository, rivals);
                uninterrupted(split).await??;
            }
            Step::Yield => drop(memories.lock().insert(key, Memory::Yielded)),
            Step::AwaitBranch => {}
            Step::AwaitReplicas => return Ok(Compared::default()),
        }
        self.report_lines(id, target, has_changed).await
    }

    async fn split(
        self,
        volume: Volume,
        target: TargetName,
        repository: Repository,
        rivals: Rivals,
    ) -> Result<()> {
        // The volume leaves a shared history first. In the other order, a crash would make it take
        // the other line for its own.
        if rivals.use_history(volume.backup_history()) {
            let cause = "another copy of this cluster has added states to its backups";
            rollback::branch(&self, &volume, 0, cause).await?;
            rollback::latest(&self).await?;
        }
        let (line, as_of) = (VolumeId::random(), Stamp::now(&self));
        let restore = |stored: &mut Value| settings::update(stored, &volume, &target, &as_of);
        if !repository.split(self.owner(volume.id), &rivals, line, restore).await? {
            return Ok(());
        }
        self.cluster.events.record(format!(
            "volume {}: another copy of this cluster has written to its backups in {target}; that \
             copy's states are the stored volume {line} from now on",
            volume.name
        ));
        if protect::wanted(&volume) == Some(&target) {
            // If this fails, the shipper finds the fence with its next object.
            self.request_base(&volume).await;
        }
        Ok(())
    }

    async fn move_to(&self, volume: &Volume, target: &TargetName, line: VolumeId) -> Result<()> {
        let (name, volume, to) = (&volume.name, volume.id, target.clone());
        self.change(BackupChange::Relink { volume, target: to, repository: line, keep_s: None })
            .await?;
        self.cluster.events.record(format!(
            "volume {name}: another copy of this cluster keeps its stored volume in {target}, so \
             its backups continue in the stored volume {line}"
        ));
        rollback::latest(self).await.map(drop)
    }

    /// Reads the volume's other lines, and records those that have a state.
    async fn report_lines(
        &self,
        id: VolumeId,
        target: &TargetName,
        has_changed: bool,
    ) -> Result<Compared> {
        let Some(volume) = self.cluster.volume(id) else { return Ok(Compared::default()) };
        let opened = self.targets.open(target).await?;
        let (root, mut lines) =
            (opened.repository(volume.repository(target)).root().await?, Vec::new());
        for line in root.other_lines() {
            lines.extend((!opened.repository(line).line().await?.root.is_empty()).then_some(line));
        }
        let mut is_settled = root.first_line().is_none();
        if plan::needs_note(&self.cluster.catalogue(), volume.other_lines(target), &lines) {
            let (target, lines) = (target.clone(), lines.clone());
            is_settled &=
                self.propose(BackupChange::NoteLines { volume: id, target, lines }).await.is_ok();
        }
        Ok(Compared { has_changed, is_settled, other_lines: lines })
    }
}
