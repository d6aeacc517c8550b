//! A lost root blocks only the collector, and an invalid one is never written.

use super::{
    checks::{SWEEP, accept, checked, damage, witnessed},
    damage::restore_everything,
    golden::{self, state_at},
    rig::{OWNER, Snapshot, TestStore, restore},
};
use crate::{Error, Owner, Promotion, Purpose, Reading, Repository, Root, collect};
use holdfast_types::VolumeId;
use std::fs;

const STANDBY: Owner = Owner { volume: VolumeId::from_u128(77), ..OWNER };

async fn commit_promotion(repository: &Repository, owner: Owner, generation: Option<u64>) {
    let promote = |root: &mut Root| {
        root.promotion = generation.map(|generation| Promotion { generation, owner });
        (root.owner, root.taken_over) = (Some(owner), Some((1, true)));
        Ok(())
    };
    repository.update(promote).await.unwrap();
}

#[tokio::test]
async fn a_promoted_volume_regains_ownership_after_its_root_is_lost() {
    for loses_everything in [false, true] {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let (_, promoted) = witnessed(directory).await;
        commit_promotion(&promoted, STANDBY, Some(1)).await;
        let newest = promoted.numbered("roots", promoted.numbered_root().await.unwrap().0);
        match loses_everything {
            true => fs::remove_dir_all(directory.join("volumes")).unwrap(),
            false => fs::remove_file(directory.join(newest)).unwrap(),
        }
        let (stale, manual) = (Snapshot::new(&state_at(5), &state_at(4)), || Purpose::Manual);
        // A cluster that has seen the promotion does not let the old owner write.
        let refused = stale.back_up(&promoted, manual(), 20).await;
        assert!(matches!(refused, Err(Error::NotOwner(_))), "{refused:?}");
        let unaware = TestStore::new(directory).repository();
        stale.back_up(&unaware, manual(), 20).await.unwrap();

        let current = Snapshot::new(&state_at(2), &state_at(5));
        current.back_up_as(STANDBY, &promoted, manual(), 2).await.unwrap();
        let refused = stale.back_up(&unaware, manual(), 21).await;
        assert!(matches!(refused, Err(Error::NotOwner(_))), "{refused:?}");
        // The stale backup and the old log have later times.
        let timeline = unaware.timeline().await.unwrap();
        assert!(restore(&unaware, timeline.latest().await.unwrap()).await.unwrap() == state_at(2));
        assert!(timeline.root.backup("at-20").is_some() && timeline.stopped().is_none());
    }
}

#[tokio::test]
async fn an_old_owner_covers_no_time_after_a_lost_promotion() {
    let directory = tempfile::tempdir().unwrap();
    let (_, promoted) = witnessed(directory.path()).await;
    commit_promotion(&promoted, STANDBY, Some(3000)).await;
    let newest = promoted.numbered("roots", promoted.numbered_root().await.unwrap().0);
    fs::remove_file(directory.path().join(newest)).unwrap();
    // The old owner's log reaches second 6.
    let timeline = promoted.timeline().await.unwrap();
    assert_eq!(timeline.spans(), [2000..=3000]);
    assert_eq!(timeline.latest().await.unwrap().time_ms, 3000);
    assert!(restore(&promoted, timeline.at(3000).await.unwrap()).await.unwrap() == state_at(3));

    let unaware = TestStore::new(directory.path()).repository();
    let stale = Snapshot::new(&state_at(5), &state_at(4));
    stale.back_up(&unaware, Purpose::Manual, 20).await.unwrap();
    let latest = promoted.timeline().await.unwrap().latest().await.unwrap();
    assert_eq!((latest.backup, latest.time_ms), (20, 3000));
}

#[tokio::test]
async fn a_remembered_promotion_yields_to_a_later_one_of_any_release() {
    for generation in [None, Some(2)] {
        let directory = tempfile::tempdir().unwrap();
        let (_, promoted) = witnessed(directory.path()).await;
        commit_promotion(&promoted, STANDBY, Some(1)).await;
        commit_promotion(&TestStore::new(directory.path()).repository(), OWNER, generation).await;
        assert_eq!(promoted.root().await.unwrap().owner, Some(OWNER));
    }
}

#[tokio::test]
async fn a_lost_root_allows_backups_but_blocks_collection_until_it_is_restored_or_abandoned() {
    for (how, comes_back) in (0..3).flat_map(|how| [(how, true), (how, false)]) {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let (names, repository) = witnessed(directory).await;
        // This root has published the backup at LSN 4.
        let name = names.last().unwrap();
        damage(&directory.join(name), how);
        assert!(repository.root().await.unwrap().listed().is_empty());
        let snapshot = Snapshot::new(&state_at(5), &state_at(1));
        snapshot.back_up(&repository, Purpose::Manual, 5).await.unwrap();
        let errors = restore_everything(directory).await.unwrap();
        assert!(errors.len() == 1 && errors[0].to_string().contains(name), "{errors:?}");
        let refused = collect(&TestStore::new(directory).repository(), SWEEP).await;
        assert!(matches!(refused, Err(Error::LostRoot { .. })), "{refused:?}");

        match comes_back {
            true => _ = fs::copy(golden::directory().join(name), directory.join(name)).unwrap(),
            false => accept(&repository).await,
        }
        assert_eq!(collect(&repository, SWEEP).await.unwrap().objects, u64::from(!comes_back));
        assert_eq!(repository.root().await.unwrap().backup("at-4").is_some(), comes_back);
        assert_eq!(restore_everything(directory).await, Ok(Vec::new()));
    }
}

#[tokio::test]
async fn a_repository_that_has_vanished_is_reported_and_written_again() {
    let directory = tempfile::tempdir().unwrap();
    let (_, repository) = witnessed(directory.path()).await;
    fs::remove_dir_all(directory.path().join("volumes")).unwrap();
    assert!(checked(&repository, Reading::Suspects).await.unless_all_lost().is_err());
    assert!(!directory.path().join("volumes").exists());
    let snapshot = Snapshot::new(&state_at(5), &state_at(4));
    let backup = snapshot.back_up(&repository, Purpose::Manual, 5).await.unwrap();
    assert!(restore(&repository, (&backup).into()).await.unwrap() == state_at(5));

    super::damage::copy(&golden::directory(), directory.path(), "");
    let timeline = checked(&repository, Reading::All).await;
    assert_eq!((timeline.root.listed().len(), timeline.spans()), (2, vec![2000..=6000]));
    assert_eq!(restore_everything(directory.path()).await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_run_that_the_collector_has_trimmed_is_not_closed_before_its_start() {
    let directory = tempfile::tempdir().unwrap();
    let (_, repository) = witnessed(directory.path()).await;
    let timeline = repository.timeline().await.unwrap();
    let (outdated, head) = (&timeline.root.runs[0], timeline.runs[0].head);
    let invalid = |root: &mut Root| {
        root.runs[0].start = head;
        Ok(())
    };
    assert!(repository.update(invalid).await.is_err());
    let trim_and_close = |root: &mut Root| {
        (root.runs[0].start, root.runs[0].head) = (head, head);
        root.close_run(outdated);
        Ok(())
    };
    repository.update(trim_and_close).await.unwrap();
}

#[tokio::test]
async fn objects_without_a_root_are_reported_and_collected_only_after_the_loss_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    witnessed(directory.path()).await;
    let unaware = TestStore::new(directory.path()).repository();
    fs::remove_dir_all(directory.path().join(unaware.directory("roots"))).unwrap();
    assert!(checked(&unaware, Reading::Suspects).await.uncertainty().is_some());
    assert_eq!(collect(&unaware, SWEEP).await.unwrap().objects, 0);
    accept(&unaware).await;
    assert!(collect(&unaware, SWEEP).await.unwrap().objects > 0);
    assert_eq!(unaware.list_numbered("log", 0).await.unwrap(), []);
}
