//! Decides which replicas move before their volume grows, and which request still counts.

use super::{Change, Growth};
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, Reason};
use holdfast_cluster::{PendingGrowths, RoomFacts, api::errors};
use holdfast_meta::{
    Catalogue, Command, ReplicaMember, SettingsPatch, Volume,
    placement::{Fit, Need},
};
use holdfast_types::{ReplicaId, VolumeId};
use std::collections::BTreeSet;
use tokio::sync::watch;

impl Growth {
    /// The volume in `catalogue`, and what the change would make of it. This fails if the change would
    /// undo a setting that has changed since the request.
    pub(super) fn outcome(&self, catalogue: &Catalogue) -> ApiResult<(Volume, Volume)> {
        let Volume { id, name, settings, .. } = &self.volume;
        let now = catalogue.volume(*id).ok_or_else(|| errors::no_volume(name.as_str()))?;
        let mut after = now.clone();
        match &self.change {
            Change::Size(size_bytes) => after.size_bytes = *size_bytes,
            Change::Settings(patch) => patch.apply_to(&mut after.settings),
        }
        let mut with_later_changes = after.settings.clone();
        SettingsPatch::between(settings, &now.settings).apply_to(&mut with_later_changes);
        if with_later_changes != after.settings {
            let message = format!("a later request has changed the same settings of volume {name}");
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "").because(Reason::Overtaken));
        }
        Ok((now.clone(), after))
    }
}

/// Replaces a volume's pending resize, unless that leads to a larger size. The returned channel is open
/// for as long as this resize is the pending one. Any other lasts only as long as its request waits.
pub(super) fn register(
    pending: &mut PendingGrowths,
    volume: VolumeId,
    size_bytes: u64,
) -> watch::Receiver<()> {
    let (sender, turn) = watch::channel(());
    pending.retain(|_, (_, sender)| !sender.is_closed());
    if pending.get(&volume).is_none_or(|(other, _)| *other <= size_bytes) {
        pending.insert(volume, (size_bytes, sender));
    }
    turn
}

/// How the volume would become `after`. Both a claim and a move need a majority of each stripe's voters.
pub(super) fn fit(facts: &RoomFacts, after: &Volume) -> Option<Fit> {
    let mut volume = facts.catalogue.volume(after.id)?.clone();
    volume.settings.rules.clone_from(&after.settings.rules);
    let has_majority = volume.stripes.iter().map(|it| &it.set.members).all(|voters| {
        2 * voters.iter().filter(|it| facts.observed.disks.contains_key(&it.disk)).count()
            > voters.len()
    });
    let (size_bytes, reserve) = (after.size_bytes, after.settings.reserve);
    let need = Need::Growth { volume: &volume, size_bytes, reserve };
    facts.room().fit(need).ok().filter(|_| has_majority)
}

pub(super) fn has_same_disks(one: &Volume, other: &Volume) -> bool {
    let disks = |volume: &Volume| BTreeSet::from_iter(volume.copies().map(|it| it.disk));
    disks(one) == disks(other)
}

pub(super) fn is_moving(volume: &Volume) -> bool {
    volume.stripes.iter().any(|it| !it.replica_moves.is_empty())
}

/// The commands that start the first move of each stripe. There are none while earlier moves
/// last. It returns `None` if no move would help.
pub(super) fn moves(facts: &RoomFacts, after: &Volume) -> Option<Vec<Command>> {
    let (catalogue, moves) = (&facts.catalogue, fit(facts, after)?.moves);
    let volume = catalogue.volume(after.id)?;
    if is_moving(volume) {
        return Some(Vec::new());
    }
    let commands = volume.stripes().filter_map(|record| {
        let &(stripe, from, to) = moves.iter().find(|it| it.0 == record.id)?;
        let (old, generation) =
            (record.set.members.iter().find(|it| it.disk == from)?, record.set.generation);
        let member = ReplicaMember { replica: ReplicaId::random(), disk: to, ready: false, ..*old };
        Some(match catalogue.part(to)?.drive.node == old.node {
            true => Command::MoveWithinNode { stripe, generation, member },
            false => Command::MoveReplica { stripe, generation, replica: old.replica, to },
        })
    });
    Some(Vec::from_iter(commands)).filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::types::Expect;
    use holdfast_fixtures::{VOLUME, after};

    fn growth(change: Change) -> Growth {
        Growth { volume: after(&[]).1, expect: Expect::default(), change }
    }

    fn patch(replicas: Option<u8>, keep_local: Option<bool>) -> SettingsPatch {
        let counts = replicas.map(|it| (it, Some(1)));
        SettingsPatch { counts, keep_local, ..SettingsPatch::default() }
    }

    #[test]
    fn a_newer_growth_replaces_an_older_one_unless_that_is_larger() {
        for (older, newer, is_replaced) in [(2, 2, true), (2, 3, true), (2, 1, false)] {
            let mut pending = PendingGrowths::new();
            let turns = [older, newer].map(|it| register(&mut pending, VOLUME, it));
            let are_pending = turns.map(|it| it.has_changed().is_ok());
            assert_eq!(are_pending, [!is_replaced, is_replaced], "{older}, then {newer}");
            let later = register(&mut pending, VOLUME, 1);
            assert!(later.has_changed().is_ok(), "a growth that has ended replaces nothing");
        }
    }

    #[test]
    fn a_late_growth_does_not_undo_a_later_change() {
        let two_replicas = || Change::Settings(patch(Some(2), None));
        for (change, later, goes_ahead) in [
            (two_replicas(), patch(None, None), true),
            (two_replicas(), patch(Some(2), None), true),
            (two_replicas(), patch(None, Some(true)), true),
            (two_replicas(), patch(Some(1), None), false),
            (Change::Size(1 << 31), patch(Some(1), None), true),
        ] {
            let later = Command::ChangeSettings { volume: VOLUME, patch: Box::new(later) };
            let (catalogue, _) = after(std::slice::from_ref(&later));
            assert_eq!(growth(change).outcome(&catalogue).is_ok(), goes_ahead, "{later:?}");
        }
    }
}
