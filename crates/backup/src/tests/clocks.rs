//! A wrong wall clock changes no order, deletes nothing, and makes no false promise.

use super::{
    golden::Volume,
    rig::{HISTORY, OWNER, Slots, Snapshot, TestStore, entry},
};
use crate::{
    Backup, Batch, Change, Collection, Held, Purpose, Repository, Root, Shipment, ShippingBudget,
    Timeline, collect, log::Summary, ship,
};
use futures_util::future;
use holdfast_types::HistoryId;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

const START_MS: u64 = 1_800_000_000_000;
const DAY_S: i64 = 86_400;
const YEAR_S: i64 = 365 * DAY_S;
const OTHER: HistoryId = HistoryId::from_u128(9);

fn at(second: i64) -> u64 {
    START_MS.saturating_add_signed(second * 1000)
}

struct Rig {
    store: Arc<TestStore>,
    repository: Repository,
    _directory: tempfile::TempDir,
}

impl Rig {
    /// The clocks show second 1000.
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (store, repository) = TestStore::initialize(directory.path()).await;
        store.set_clocks(at(1000));
        Self { store, repository, _directory: directory }
    }

    async fn add(&self, backup: Backup) {
        let empty = Snapshot::new(&Slots::new(), &Slots::new());
        empty.upload(OWNER, &self.repository, backup).await.unwrap();
    }

    /// Makes a backup at the LSN `second`, with a clock that is wrong by `error_s`.
    async fn back_up(&self, purpose: Purpose, second: i64, error_s: i64) {
        self.add(Backup { taken_ms: at(second + error_s), ..entry(purpose, second as u64) }).await;
    }

    /// Runs an engine that commits the LSN n at second n, and ships one object for each ten seconds
    /// after `from`. `errors_s` has the error of its clock for each object.
    async fn ship(&self, epoch: u64, from: i64, errors_s: &[i64]) {
        let budget = ShippingBudget::new(1 << 30, 1 << 30);
        let shipment = Shipment::new(OWNER, HISTORY, epoch, self.store.clone(), budget);
        let (batches, feed) = tokio::sync::mpsc::channel(1);
        let engine = async {
            for (after, error_s) in (from..).step_by(10).zip(errors_s) {
                let change = |lsn: i64| Change {
                    lsn: lsn as u64,
                    time_ms: at(lsn + error_s),
                    blocks: 0..1,
                    data: None,
                };
                let until_ms = at(after + 10 + error_s);
                let batch = Batch {
                    after_lsn: after as u64,
                    last_lsn: after as u64 + 10,
                    changes: (after + 1..=after + 10).map(change).collect(),
                    until_ms,
                    clock_offset_ms: error_s * 1000,
                    size_bytes: 1 << 40,
                    ..Batch::default()
                };
                let idle = Batch { after_lsn: batch.last_lsn, changes: vec![], ..batch.clone() };
                let is_behind =
                    |it: Timeline| it.runs.last().map(|run| run.head.lsn) < Some(idle.last_lsn);
                shipment.flush();
                batches.send(batch).await.unwrap();
                // A flush waits for the next batch while an earlier object is being uploaded.
                while is_behind(self.timeline().await) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    shipment.flush();
                    batches.send(idle.clone()).await.unwrap();
                }
            }
            drop(batches);
        };
        let volume = Volume(self.repository.clone());
        future::join(ship(&shipment, &volume, feed), engine).await.0.unwrap();
    }

    async fn timeline(&self) -> Timeline {
        self.repository.timeline().await.unwrap()
    }

    /// The LSN that a restore to `second` reaches, unless it is refused.
    async fn restored(&self, second: i64) -> Option<u64> {
        Some(self.timeline().await.at(at(second)).await.ok()?.log?.last_lsn)
    }

    /// Returns the ids of all stored backups afterwards.
    async fn collect(&self, grace_s: u64, protected: bool) -> Vec<u64> {
        let collection = Collection { grace_ms: grace_s * 1000, protected, force: true };
        collect(&self.repository, collection).await.unwrap();
        self.timeline().await.root.backups.iter().map(|it| it.id).collect()
    }
}

#[tokio::test]
async fn a_restore_is_exact_or_refused_after_a_clock_has_jumped_and_returned() {
    for error_s in [DAY_S, -DAY_S, YEAR_S, -YEAR_S, 25, -25] {
        for moves in [false, true] {
            let rig = Rig::new().await;
            match moves {
                false => rig.ship(1, 0, &[0, 0, 0, error_s, error_s, 0, 0]).await,
                true => {
                    rig.ship(1, 0, &[0, 0, 0]).await;
                    rig.ship(2, 30, &[error_s, error_s]).await;
                    rig.ship(3, 50, &[0, 0]).await;
                }
            }
            for (second, error_s) in [(1, 0), (31, error_s), (51, 0)] {
                rig.back_up(Purpose::Base, second, error_s).await;
            }
            let case = format!("an error of {error_s} s, moves: {moves}");
            let spans = rig.timeline().await.spans();
            for second in (1..=70).chain(31 + error_s..=50 + error_s).filter(|it| *it <= 1000) {
                let lsn = rig.restored(second).await.map(|lsn| lsn as i64);
                let is_due = (1..=30).contains(&second) || (51..=70).contains(&second);
                assert!(
                    lsn == Some(second) || lsn.is_none() && !is_due,
                    "{case}: {second}, {lsn:?}"
                );
                let is_offered = spans.iter().any(|span| span.contains(&at(second)));
                assert_eq!(is_offered, lsn.is_some(), "{case}: {second} in {spans:?}");
            }
            let latest = rig.timeline().await.latest().await.unwrap();
            assert_eq!((latest.time_ms, latest.log.unwrap().last_lsn), (at(70), 70), "{case}");
        }
    }
}

/// The second engine starts with a clock that is ahead, so it measures only the step back.
#[tokio::test]
async fn a_second_jump_does_not_validate_the_dates_of_the_first() {
    // In the last case, the store has the same wrong clock, and sees a year pass.
    for (error_s, written_s) in [(DAY_S, 1000), (YEAR_S, 1000), (YEAR_S, -YEAR_S)] {
        let rig = Rig::new().await;
        rig.ship(1, 0, &[0, -DAY_S, 0]).await;
        rig.store.log_ms.store(at(written_s), Relaxed);
        rig.ship(2, 30, &[error_s, 0]).await;
        for (second, error_s) in [(1, 0), (11, -DAY_S), (21, 0), (41, 0)] {
            rig.back_up(Purpose::Base, second, error_s).await;
        }
        for (second, lsn) in
            [(25, Some(25)), (5, Some(5)), (15 - DAY_S, None), (35, None), (45, Some(45))]
        {
            assert_eq!(
                rig.restored(second).await,
                lsn,
                "second {second}, {error_s} s, {written_s} s"
            );
        }
    }
}

/// No earlier run contradicts the first engine's dates, so only the store can tell a wrong clock
/// from a volume that was detached for a year.
#[tokio::test]
async fn a_silence_between_engines_is_restorable_only_if_the_store_has_seen_it() {
    for (written_s, expected) in [(-YEAR_S + 10, Some(10)), (10, None)] {
        let rig = Rig::new().await;
        rig.ship(1, 0, &[-YEAR_S]).await;
        rig.back_up(Purpose::Base, 1, -YEAR_S).await;
        rig.store.log_ms.store(at(written_s), Relaxed);
        rig.ship(2, 10, &[0]).await;
        rig.back_up(Purpose::Base, 11, 0).await;
        assert_eq!([rig.restored(-100).await, rig.restored(15).await], [expected, Some(15)]);
        let spans = rig.timeline().await.spans();
        assert_eq!(spans.iter().any(|span| span.contains(&at(-100))), expected.is_some());
    }
}

/// No later run tells a clock that was behind from one that was set back for good, but the store does.
#[tokio::test]
async fn a_log_that_ends_while_its_clock_is_behind_keeps_its_earlier_times() {
    for (written_s, expected) in [(20, [Some(5), None]), (20 - DAY_S, [None, Some(15)])] {
        let rig = Rig::new().await;
        rig.ship(1, 0, &[0, -DAY_S]).await;
        rig.back_up(Purpose::Base, 1, 0).await;
        rig.back_up(Purpose::Base, 11, -DAY_S).await;
        rig.store.log_ms.store(at(written_s), Relaxed);
        assert_eq!([rig.restored(5).await, rig.restored(15 - DAY_S).await], expected);
        assert_eq!(rig.timeline().await.latest().await.unwrap().time_ms, at(20 - DAY_S));
    }
}

#[tokio::test]
async fn no_time_is_restored_from_an_engine_whose_clock_is_ahead() {
    let rig = Rig::new().await;
    rig.ship(1, 0, &[0]).await;
    rig.back_up(Purpose::Base, 1, 0).await;
    rig.ship(2, 10, &[DAY_S]).await;
    // The restore runs on the node that has the wrong clock, which the other nodes outvote.
    rig.store.wall_ms.store(at(DAY_S + 1000), Relaxed);
    assert_eq!([rig.restored(5).await, rig.restored(15).await], [Some(5), None]);
    assert!(rig.timeline().await.latest().await.unwrap().time_ms <= at(20));
}

#[tokio::test]
async fn a_log_in_which_release_0_6_has_kept_a_future_date_heals() {
    let rig = Rig::new().await;
    rig.ship(1, 0, &[0]).await;
    rig.back_up(Purpose::Base, 1, 0).await;
    // Rewrite the log as that release did. Its clock was ahead between seconds 10 and 11.
    let Repository { target, .. } = &rig.repository;
    let (first, changes) = rig.repository.log_object(0).await.unwrap();
    let (first, until_ms) = (Summary { is_steady: false, ..first.summary }, at(DAY_S));
    let leap = Summary { after_lsn: 10, last_lsn: 20, until_ms, ..first };
    let late = vec![Change { lsn: 11, time_ms: until_ms, blocks: 0..1, data: None }];
    let numbers = rig.repository.list_numbered("log", 1).await.unwrap();
    target.delete(numbers.iter().map(|it| rig.repository.log_name(it.0)).collect()).await.unwrap();
    for (number, mut summary, changes) in [(0, first, changes), (1, leap, late)] {
        let [index, _] = crate::log::seal(&target.key, &mut summary, &changes, &[]);
        let parts = vec![rig.repository.seal_summary(number, &summary), index];
        target.overwrite(&rig.repository.log_name(number), parts).await.unwrap();
    }
    assert_eq!([rig.restored(5).await, rig.restored(15).await], [Some(5), None]);

    rig.ship(2, 20, &[0]).await;
    rig.back_up(Purpose::Base, 21, 0).await;
    for now_s in [1000, 2 * DAY_S] {
        rig.store.set_clocks(at(now_s));
        for (second, lsn) in [(5, Some(5)), (15, None), (25, Some(25)), (500, None)] {
            assert_eq!(rig.restored(second).await, lsn, "second {second}");
        }
    }
}

#[tokio::test]
async fn a_base_that_the_log_has_not_reached_promises_only_what_the_log_does() {
    let rig = Rig::new().await;
    rig.ship(1, 0, &[0]).await;
    // The snapshot was taken at second 12, and its job started three seconds later.
    rig.back_up(Purpose::Base, 12, 3).await;
    let latest = rig.timeline().await.latest().await.unwrap();
    assert_eq!((latest.backup, latest.time_ms), (12, at(10)));
}

#[tokio::test]
async fn the_newest_backup_does_not_depend_on_dates() {
    for errors_s in [[DAY_S, 0], [0, -DAY_S]] {
        for history in [HISTORY, OTHER] {
            let rig = Rig::new().await;
            rig.back_up(Purpose::Manual, 100, errors_s[0]).await;
            let timeline = rig.timeline().await;
            let held = Held::of(&timeline.latest().await.unwrap(), &timeline);
            assert!(held.time_ms <= at(100));
            let lsn = if history == HISTORY { 200 } else { 2 };
            rig.store.set_clocks(at(1000 + errors_s[1]));
            let taken_ms = at(200 + errors_s[1]);
            rig.add(Backup { history, taken_ms, ..entry(Purpose::Manual, lsn) }).await;
            rig.store.set_clocks(at(1000));

            let timeline = rig.timeline().await;
            let listed: Vec<_> = timeline.root.listed().iter().map(|it| it.id).collect();
            assert_eq!((listed, timeline.root.newest_backup().unwrap().id), (vec![100, lsn], lsn));
            let goal = Held::of(&timeline.newest().await.unwrap(), &timeline);
            assert!(goal.backup == lsn && !held.is_newer_than(&goal, &timeline));
            // The newest state stays the newest when it is damaged.
            let damage = |root: &mut Root| Ok(root.damage.backups.insert(lsn));
            rig.repository.update(damage).await.unwrap();
            assert_eq!(rig.timeline().await.newest().await.unwrap().backup, lsn);
        }
    }
}

#[tokio::test]
async fn a_late_backup_of_an_old_snapshot_is_not_the_newest() {
    let rig = Rig::new().await;
    rig.add(Backup { history: OTHER, taken_ms: at(300), ..entry(Purpose::Manual, 3) }).await;
    rig.back_up(Purpose::Manual, 200, 0).await;
    rig.back_up(Purpose::Manual, 100, DAY_S).await;
    let root = rig.timeline().await.root;
    assert_eq!(root.listed().iter().map(|it| it.id).collect::<Vec<_>>(), [100, 200, 3]);
}

#[tokio::test]
async fn nothing_expires_until_every_clock_agrees() {
    let rig = Rig::new().await;
    rig.ship(1, 0, &[0, 0]).await;
    for (purpose, second) in [(Purpose::Base, 1), (Purpose::Manual, 5), (Purpose::Base, 11)] {
        rig.back_up(purpose, second, 0).await;
    }
    rig.repository.delete_backup(5).await.unwrap();
    for witness in [&rig.store.cluster_ms, &rig.store.steady_ms, &rig.store.store_ms] {
        rig.store.set_clocks(at(YEAR_S));
        witness.store(at(1000), Relaxed);
        assert_eq!(rig.collect(60, false).await, [1, 5, 11]);
        assert_eq!(rig.restored(2).await, Some(2));
    }
    rig.store.set_clocks(at(YEAR_S));
    assert_eq!(rig.collect(0, true).await, [11]);
}

#[tokio::test]
async fn wrong_dates_neither_hasten_nor_block_expiry() {
    for error_s in [YEAR_S, -YEAR_S] {
        let rig = Rig::new().await;
        rig.ship(1, 0, &[0, error_s, 0]).await;
        for (second, error_s) in [(1, 0), (5, error_s), (11, error_s), (21, 0)] {
            rig.back_up(Purpose::Base, second, error_s).await;
        }
        rig.back_up(Purpose::Manual, 25, 0).await;
        rig.store.set_clocks(at(error_s));
        rig.repository.delete_backup(25).await.unwrap();
        rig.store.set_clocks(at(1000));
        assert_eq!(rig.collect(60, true).await, [1, 5, 11, 21, 25]);
        rig.store.set_clocks(at(1060));
        assert_eq!(rig.collect(60, true).await, [1, 5, 11, 21]);
        rig.store.set_clocks(at(2 * DAY_S));
        assert_eq!(rig.collect(0, true).await, [21]);
        assert_eq!(rig.timeline().await.runs.len(), 1);
    }
}
