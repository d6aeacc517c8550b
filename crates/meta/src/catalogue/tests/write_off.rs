//! A lost node leaves together with the volumes in the trash that only it holds.

use super::random::{RandomCommands, first_catalogue};
use super::*;
use crate::{FeatureLevel, Removal, TrashChange, WriteOff};

const LOST: u128 = 4;
const OTHER: VolumeId = VolumeId::from_u128(2);

fn put(volume: VolumeId) -> Command {
    Command::Trash(TrashChange::Put { volume, now_s: 0, keep_s: 60 })
}

/// The volume `other` is in the trash, and has its only replica on the node [`LOST`].
fn trashed(level: FeatureLevel) -> Catalogue {
    let mut catalogue = sample();
    let raise = Command::RaiseFeatureLevel { level };
    for command in [raise, create("other", 2, vec![member(LOST)]), put(OTHER)] {
        catalogue.apply(&command).unwrap();
    }
    catalogue
}

fn plan(catalogue: &Catalogue) -> Option<Command> {
    catalogue.plan_write_off(node_id(LOST), Removal::Forced).map(Command::from)
}

#[test]
fn one_entry_removes_the_node_and_its_trash() {
    for removal in [Removal::Forced, Removal::Forgotten] {
        let mut catalogue = trashed(FeatureLevel::V9);
        let command = Command::from(catalogue.plan_write_off(node_id(LOST), removal).unwrap());
        assert_eq!(command.minimum_level(), FeatureLevel::V9);
        for _ in 0..2 {
            catalogue.apply(&command).unwrap();
            assert_eq!(catalogue.volume(OTHER), None);
            assert!(catalogue.removals().eq([(node_id(LOST), removal == Removal::Forgotten)]));
        }
    }
    assert_eq!(plan(&trashed(FeatureLevel::V8)), None);
}

#[test]
fn a_plan_does_not_cover_what_has_changed_since() {
    let undelete = TrashChange::Undelete { volume: OTHER, name: "other".parse().unwrap() };
    let live = create("live", 3, vec![ReplicaMember { replica: replica(9), ..member(LOST) }]);
    let generation = trashed(FeatureLevel::V9).volume(OTHER).unwrap().stripes[0].set.generation;
    let member = ReplicaMember { replica: replica(9), ..member(1) };
    for (changes, has_new_plan) in [
        (vec![Command::Trash(undelete.clone())], false),
        (vec![Command::Trash(undelete), put(OTHER)], true),
        (vec![Command::Trash(TrashChange::SetTerm(OTHER, None))], false),
        (vec![Command::AddReplica { stripe: OTHER.first_stripe(), generation, member }], false),
        (vec![live], true),
    ] {
        let mut catalogue = trashed(FeatureLevel::V9);
        let planned = plan(&catalogue).unwrap();
        for change in &changes {
            catalogue.apply(change).unwrap();
        }
        let refusal = reject(&mut catalogue, &planned);
        assert!(matches!(refusal, Rejected::HoldsReplicas(_)), "{changes:?}: {refusal}");
        assert_eq!(plan(&catalogue).is_some(), has_new_plan, "{changes:?}");
    }
}

/// Applies the write-off to a copy, and returns whether it was accepted.
fn check(before: &Catalogue, write_off: &WriteOff) -> bool {
    let (mut after, node) = (before.clone(), write_off.node);
    if after.apply(&write_off.clone().into()).is_err() {
        assert_eq!(after, *before);
        return false;
    }
    assert!(after.node(node).is_none());
    assert!(after.volumes().flat_map(Volume::copies).all(|it| it.node != node));
    for old in before.volumes().filter(|it| it.phase == LifecyclePhase::Active) {
        if after.volume(old.id).is_none_or(|it| it.role != old.role || it.phase != old.phase) {
            let stay = (old.id, old.trash_version);
            assert!(old.trash_term().is_some() && write_off.stays.contains(&stay), "{old:?}");
            assert!(old.copies().all(|it| it.node == node), "{old:?}");
        }
    }
    true
}

#[test]
fn in_generated_histories_even_a_late_write_off_takes_only_the_trash_of_its_node() {
    let mut verdicts = [0, 0];
    for seed in 0..100 {
        let (mut commands, mut catalogue) = (RandomCommands::new(seed), first_catalogue());
        catalogue.apply(&Command::RaiseFeatureLevel { level: FeatureLevel::V9 }).unwrap();
        let mut planned = None;
        for step in 0..200 {
            let command = match step % 3 {
                0 => commands.next_for_trash(&catalogue),
                _ => commands.next(&catalogue),
            };
            let _ = catalogue.apply(&command);
            if step % 10 == 0 {
                planned = commands.next_write_off(&catalogue).or(planned);
            }
            if let Some(write_off) = &planned {
                verdicts[usize::from(check(&catalogue, write_off))] += 1;
            }
        }
    }
    assert!(verdicts.iter().all(|it| *it > 100), "refused and accepted: {verdicts:?}");
}
