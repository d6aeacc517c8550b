//! Decides whether another copy of this cluster has written to a stored volume, and which copy keeps it.
//! This module performs no I/O.

use super::Memory;
use crate::backups::rollback;
use holdfast_backup::{Backup, Owner, Process, Rivals, Root};
use holdfast_meta::{Catalogue, FeatureLevel, Incarnation, TargetName, Volume};
use holdfast_types::VolumeId;
use std::{collections::BTreeSet, sync::Arc};

/// A root that held no state which the volume had not reached.
#[derive(Clone)]
pub(crate) struct Baseline {
    pub(super) url: String,
    pub(super) root: Arc<Root>,
    pub(super) process: Process,
    /// The last job that had begun before the root was read, and those that were running.
    pub(super) last_job: Option<u64>,
    pub(super) running: BTreeSet<u64>,
}

pub(super) enum Finding<R = Rivals> {
    Alone,
    /// The other copy keeps the stored volume, and has provided this one.
    Moved(VolumeId),
    /// Another history has taken over from the volume's, or another copy wrote before this process began.
    Succeeded(R),
    /// Another copy has written while this process was watching.
    Joined(R),
}

/// The volume and the target's URL, if the volume writes backups of its own.
pub(super) fn subject<'a>(
    catalogue: &'a Catalogue,
    id: VolumeId,
    target: &TargetName,
) -> Option<(&'a Volume, &'a str)> {
    let volume = catalogue.volume(id).filter(|it| it.makes_backups() && it.inflow().is_none())?;
    Some((volume, &catalogue.backup_target(target).ok()?.url))
}

pub(super) fn is_comparable(root: &Root, owner: Owner) -> bool {
    root.check_owner(owner).is_ok() && !root.follows_lost_root()
}

/// The baseline for the target at `url`, and whether this process has yielded.
pub(super) fn recall<'a>(memory: Option<&'a Memory>, url: &str) -> (Option<&'a Baseline>, bool) {
    match memory {
        Some(Memory::Current(baseline)) => ((baseline.url == url).then_some(baseline), false),
        _ => (None, memory.is_some()),
    }
}

pub(super) fn running_jobs(
    catalogue: &Catalogue,
    volume: &Volume,
    target: &TargetName,
) -> BTreeSet<u64> {
    catalogue.backup_jobs(volume.id, target).iter().map(|(_, job)| job.id).collect()
}

/// Compares `root` with what `catalogue` knows. A finding is valid only if the catalogue has every
/// change from before the root was read.
pub(super) fn find(
    root: &Root,
    (catalogue, volume, target): (&Catalogue, &Volume, &TargetName),
    (process, at_start): (Process, Option<(&Catalogue, u64)>),
    (baseline, unused_epoch): (Option<&Baseline>, Option<u64>),
) -> Finding {
    let (history, epoch) = (volume.backup_history(), volume.backups.stored_epoch(volume.epoch));
    let epoch = if unused_epoch == Some(epoch) { epoch.saturating_sub(1) } else { epoch };
    if let Some(line) = root.moved_to(history) {
        return Finding::Moved(line);
    }
    let (recent, mut jobs) =
        (volume.recent_backup_jobs(target), running_jobs(catalogue, volume, target));
    jobs.extend(recent);
    if let Some(it) = Rivals::succeeding(root, (history, process.incarnation), jobs.clone(), epoch)
    {
        return Finding::Succeeded(it);
    }
    let is_valid = |it: &&Baseline| {
        it.process == process
            && it.root.promotion == root.promotion
            && catalogue.feature_level() >= FeatureLevel::V8
    };
    let Some(baseline) = baseline.filter(is_valid) else {
        // A catalogue that has lost changes may have forgotten its own backups.
        let at_start = at_start.filter(|(it, _)| {
            process.incarnation == Incarnation::FIRST.0
                && it.volume(volume.id).is_some_and(|it| it.backup_history() == history)
        });
        let Some((at_start, stopped_ms)) = at_start else { return Finding::Alone };
        let is_foreign = |it: &Backup| {
            it.lsn <= rollback::known_position(at_start, volume.id)
                && [at_start, catalogue].iter().all(|known| known.snapshot(it.snapshot).is_none())
        };
        let off = stopped_ms..process.started_ms;
        return Rivals::writing_before(root, (history, off), (jobs, epoch), is_foreign)
            .map_or(Finding::Alone, Finding::Succeeded);
    };
    jobs.extend(&baseline.running);
    let jobs = baseline.last_job.is_some_and(|it| recent.contains(&it)).then_some(jobs);
    Rivals::writing_since(root, baseline.root.clone(), jobs, epoch)
        .map_or(Finding::Alone, Finding::Joined)
}

/// What the replicas are asked. Each variant is named after the method that asks it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Question {
    IsBehind,
    LacksStates,
}

/// The replicas are asked only if the [`step`] depends on their answer.
pub(super) fn question<R>(
    finding: &Finding<R>,
    has_yielded: bool,
    has_baseline: bool,
) -> Option<Question> {
    match finding {
        Finding::Alone if !has_yielded && !has_baseline => Some(Question::IsBehind),
        Finding::Succeeded(_) => Some(Question::LacksStates),
        _ => None,
    }
}

/// The response to a [`Finding`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<R = Rivals> {
    /// The root becomes the next baseline if the volume has reached all its states.
    Stay {
        is_current: bool,
    },
    Move(VolumeId),
    /// Gives the other copy's states a stored volume of their own.
    Split(R),
    /// The other copy's process is the older one, and splits the stored volume.
    Yield,
    /// A volume that lacks states of its own history is one more copy, and branches itself.
    AwaitBranch,
    AwaitReplicas,
}

/// `is_behind` says whether the volume lacks stored states, or is `None` if too few replicas have answered.
pub(super) fn step<R>(
    finding: Finding<R>,
    is_behind: Option<bool>,
    has_yielded: bool,
    is_rival_younger: bool,
) -> Step<R> {
    match (finding, is_behind) {
        (Finding::Alone, _) => Step::Stay { is_current: !has_yielded && is_behind == Some(false) },
        (Finding::Moved(line), _) => Step::Move(line),
        (Finding::Succeeded(rivals), Some(false)) => Step::Split(rivals),
        (Finding::Succeeded(_), Some(true)) => Step::AwaitBranch,
        (Finding::Succeeded(_), None) => Step::AwaitReplicas,
        (Finding::Joined(rivals), _) if is_rival_younger => Step::Split(rivals),
        (Finding::Joined(_), _) => Step::Yield,
    }
}

/// Whether the `found` other lines must replace the `recorded` ones, and the catalogue can hold them.
pub(super) fn needs_note(catalogue: &Catalogue, recorded: &[VolumeId], found: &[VolumeId]) -> bool {
    recorded != found && catalogue.feature_level() >= FeatureLevel::V9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replicas_are_asked_only_if_their_answer_matters() {
        for (finding, has_yielded, has_baseline, expected) in [
            (Finding::Alone, false, false, Some(Question::IsBehind)),
            (Finding::Alone, true, false, None),
            (Finding::Alone, false, true, None),
            (Finding::Succeeded(()), true, true, Some(Question::LacksStates)),
            (Finding::Joined(()), false, false, None),
        ] {
            assert_eq!(question(&finding, has_yielded, has_baseline), expected);
        }
    }

    #[test]
    fn only_a_complete_volume_or_the_older_process_splits_a_stored_volume() {
        let stay = |is_current| Step::Stay { is_current };
        for (finding, is_behind, has_yielded, is_rival_younger, expected) in [
            (Finding::Alone, Some(false), false, false, stay(true)),
            (Finding::Alone, Some(false), true, false, stay(false)),
            (Finding::Alone, None, false, false, stay(false)),
            (Finding::Succeeded(()), Some(false), false, false, Step::Split(())),
            (Finding::Succeeded(()), Some(true), false, true, Step::AwaitBranch),
            (Finding::Succeeded(()), None, false, true, Step::AwaitReplicas),
            (Finding::Joined(()), Some(false), false, true, Step::Split(())),
            (Finding::Joined(()), Some(false), false, false, Step::Yield),
        ] {
            assert_eq!(step(finding, is_behind, has_yielded, is_rival_younger), expected);
        }
    }
}
