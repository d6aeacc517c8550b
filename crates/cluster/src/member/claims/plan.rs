//! Decides from the drives' answers whether a claim holds, has to wait, or may displace the trash.

use super::ANSWER_MAX;
use crate::peer::ClaimState;
use holdfast_local::space::SpaceReport;
use holdfast_meta::{
    Catalogue, Command, Rejected, Volume, placement::reservable_share,
    repair_controller::trash::held_by_trash,
};
use holdfast_types::{DiskId, DriveId, NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How long a drive may be short before that counts. It applies its log and ends deletions meanwhile.
const SHORT_MAX: Duration = Duration::from_secs(3);
/// How long a claim asks the trash to give way. The drive may first wait for other claims to end.
const TRASH_WAIT_MAX: Duration = Duration::from_secs(20);
/// How long it then still waits. Its last request can cause a purge, which takes a commit and a checkpoint.
const PURGE_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shortage {
    pub(super) drive: DriveId,
    pub(super) needed_bytes: u64,
    pub(super) missing_bytes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Held,
    Pending,
    /// Too few drives have answered in time.
    Unconfirmed,
    /// Drives have been short for too long. If enough have answered, the trash may still help.
    Short {
        short: Vec<Shortage>,
        is_confirmed: bool,
    },
}

/// What the answers to one claim have shown so far.
pub(super) struct Wait {
    began: Instant,
    short_since: Option<Instant>,
    /// When the trash was last asked to give way.
    asked_at: Option<Instant>,
}

impl Wait {
    pub(super) fn since(began: Instant) -> Self {
        Self { began, short_since: None, asked_at: None }
    }

    pub(super) fn judge(
        &mut self,
        volume: &Volume,
        states: &BTreeMap<DriveId, ClaimState>,
        now: Instant,
    ) -> Verdict {
        let (short, is_confirmed) = (shortages(states), is_confirmed(volume, states));
        if !short.is_empty() {
            let has_lasted = now - *self.short_since.get_or_insert(now) >= SHORT_MAX;
            return if has_lasted {
                Verdict::Short { short, is_confirmed }
            } else {
                Verdict::Pending
            };
        }
        self.short_since = None;
        let is_growing = states.values().any(|it| *it == ClaimState::Growing);
        match (is_confirmed, now - self.began >= ANSWER_MAX) {
            (true, is_late) if is_late || !is_growing => Verdict::Held,
            (false, true) => Verdict::Unconfirmed,
            _ => Verdict::Pending,
        }
    }

    /// Whether there is still time to ask the trash, which the caller must then do.
    pub(super) fn asks_trash(&mut self, now: Instant) -> bool {
        let has_time = now - self.began < TRASH_WAIT_MAX;
        self.asked_at = has_time.then_some(now).or(self.asked_at);
        has_time
    }

    /// Whether a claim that is short should fail now.
    pub(super) fn gives_up(&self, now: Instant) -> bool {
        self.asked_at.is_none_or(|at| now >= (at + PURGE_MAX).max(self.began + TRASH_WAIT_MAX))
    }
}

/// Volume `id` after `command`, if it then reserves more than before.
pub(super) fn reserving_more(
    before: &Catalogue,
    id: VolumeId,
    command: &Command,
) -> Result<Option<Volume>, Rejected> {
    let mut after = before.clone();
    after.apply(command)?;
    let reserved = |it: &Volume| it.has_reserved_space().then_some(it.size_bytes);
    Ok(after.volume(id).filter(|it| reserved(it) > before.volume(id).and_then(reserved)).cloned())
}

/// The nodes whose trash may give way to a claim of `volume`. One that is being undeleted displaces
/// nothing. Neither does one that must spare more than the catalogue tells the drives' nodes.
pub(super) fn nodes_to_measure(
    catalogue: &Catalogue,
    volume: &Volume,
    short: &[Shortage],
) -> BTreeSet<NodeId> {
    let stored = catalogue.volume(volume.id);
    let is_known = |id| stored.is_some_and(|it| it.backups.spared.contains(id));
    let may_displace =
        stored.is_none_or(|it| !it.is_retained()) && volume.backups.spared.iter().all(is_known);
    short
        .iter()
        .filter(|_| may_displace)
        .filter_map(|it| Some(catalogue.drive(it.drive)?.node))
        .collect()
}

/// The bytes that purges would free on each measured part of the drives that are short.
pub(super) fn purgeable(
    catalogue: &Catalogue,
    spaces: Vec<SpaceReport>,
    volume: &Volume,
    short: &[Shortage],
) -> BTreeMap<DiskId, u64> {
    let is_short = |drive| short.iter().any(|it| it.drive == drive);
    let of_part = |SpaceReport { disk, replicas, .. }| {
        let held = replicas.into_iter().collect();
        (disk, held_by_trash(catalogue, &held, is_short, &volume.backups.spared).values().sum())
    };
    spaces.into_iter().map(of_part).collect()
}

/// Whether purges would end every shortage, so that no volume is purged in vain. `assessed` has the drives'
/// own forecasts. Below feature level 9 there are none, and the purged bytes must make up for the missing ones.
pub(super) fn trash_covers(
    short: &[Shortage],
    purgeable: &BTreeMap<DiskId, u64>,
    assessed: Option<BTreeMap<DriveId, ClaimState>>,
) -> bool {
    short.iter().all(|it| {
        let bytes = it.drive.parts().filter_map(|part| purgeable.get(&part)).sum();
        match &assessed {
            Some(states) => {
                bytes > 0 && matches!(states[&it.drive], ClaimState::Growing | ClaimState::Held)
            }
            None => reservable_share(bytes) >= it.missing_bytes,
        }
    })
}

pub(super) fn shortages(states: &BTreeMap<DriveId, ClaimState>) -> Vec<Shortage> {
    let short = states.iter().filter_map(|(&drive, state)| match *state {
        ClaimState::Short { needed_bytes, missing_bytes } => {
            Some(Shortage { drive, needed_bytes, missing_bytes })
        }
        _ => None,
    });
    short.collect()
}

/// Whether a majority of each stripe's voters has answered.
fn is_confirmed(volume: &Volume, states: &BTreeMap<DriveId, ClaimState>) -> bool {
    volume.stripes.iter().map(|it| &it.set.members).all(|voters| {
        let known = voters.iter().filter(|it| states[&it.disk.drive()] != ClaimState::Unknown);
        2 * known.count() > voters.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ClaimState::{Growing, Held, Unknown};
    use holdfast_fixtures::{after, copy};

    #[test]
    fn a_claim_holds_with_a_majority_and_fails_only_after_a_lasting_shortage() {
        const SHORT: ClaimState = ClaimState::Short { needed_bytes: 2, missing_bytes: 1 };
        let ((_, volume), began) = (after(&[]), Instant::now());
        let drive = |n| copy(n).disk.drive();
        let judge = |answers: &[(u64, [ClaimState; 3])]| {
            let mut wait = Wait::since(began);
            let verdicts = answers.iter().map(|(at_s, states)| {
                let states = (1..).map(drive).zip(*states).collect();
                wait.judge(&volume, &states, began + Duration::from_secs(*at_s))
            });
            Vec::from_iter(verdicts).pop().unwrap()
        };
        assert_eq!(judge(&[(0, [Held, Held, Unknown])]), Verdict::Held);
        assert_eq!(judge(&[(9, [Held, Growing, Held])]), Verdict::Pending);
        assert_eq!(judge(&[(10, [Held, Growing, Held])]), Verdict::Held);
        assert_eq!(judge(&[(9, [Held, Unknown, Unknown])]), Verdict::Pending);
        assert_eq!(judge(&[(10, [Held, Unknown, Unknown])]), Verdict::Unconfirmed);
        let (short, growing) = ([SHORT, Held, Held], [Growing, Held, Held]);
        assert_eq!(judge(&[(0, short), (2, growing), (4, short)]), Verdict::Pending);
        let shortage = Shortage { drive: drive(1), needed_bytes: 2, missing_bytes: 1 };
        let lasting = Verdict::Short { short: vec![shortage], is_confirmed: true };
        assert_eq!(judge(&[(0, short), (3, short)]), lasting);
    }

    #[test]
    fn a_claim_outlasts_every_purge_that_it_has_asked_for() {
        let began = Instant::now();
        let at = |s| began + Duration::from_secs(s);
        // The trash would help until the first time, and the claim fails at the second.
        for (helps_until_s, ends_s) in [(0, 3), (5, 20), (19, 27), (60, 27)] {
            let mut wait = Wait::since(began);
            let end = (3..60).find(|&s| {
                let _ = s <= helps_until_s && wait.asks_trash(at(s));
                wait.gives_up(at(s))
            });
            assert_eq!(end, Some(ends_s), "{helps_until_s}");
        }
    }
}
