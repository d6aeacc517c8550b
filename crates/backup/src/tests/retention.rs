//! A schedule's retention counts only intact backups.

use super::{
    checks::checked,
    rig::{Slots, Snapshot, TestStore, filled},
};
use crate::{Purpose, Reading, Repository};

/// Makes backup `lsn` of a schedule that keeps two, and returns the backups that remain. Each backup
/// shares no data with the others.
async fn run(repository: &Repository, lsn: u64) -> Vec<u64> {
    let purpose = Purpose::Scheduled { schedule: "daily".to_owned(), keep: 2 };
    let slots = Slots::from([(0, filled(lsn as u8))]);
    Snapshot::new(&slots, &Slots::new()).back_up(repository, purpose, lsn).await.unwrap();
    repository.root().await.unwrap().listed().iter().map(|it| it.id).collect()
}

#[tokio::test]
async fn a_damaged_backup_never_expires_an_intact_one() {
    for is_checked in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let (_, repository) = TestStore::initialize(directory.path()).await;
        let packs = || {
            let all = std::fs::read_dir(directory.path().join(repository.directory("packs")));
            all.unwrap().map(|it| it.unwrap().path()).collect::<Vec<_>>()
        };
        run(&repository, 1).await;
        let first = packs();
        run(&repository, 2).await;
        for pack in packs().into_iter().filter(|it| !first.contains(it)) {
            std::fs::remove_file(pack).unwrap();
        }
        if is_checked {
            checked(&repository, Reading::Suspects).await;
        }
        assert_eq!(run(&repository, 3).await, [1, 2, 3], "checked: {is_checked}");
        assert_eq!(run(&repository, 4).await, [3, 4], "checked: {is_checked}");
    }
}
