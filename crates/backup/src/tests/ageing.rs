//! The requests for a protected volume do not grow with the age of its bucket (ADR 0054).

use super::{
    bucket::Bucket,
    rig::{HISTORY, OWNER, Slots, Snapshot, TestStore, entry, filled},
};
use crate::{
    Backup, Change, Check, Collection, Image, Progress, Purpose, Repository, Root, check, collect,
    log::{self, Summary},
    root::{Mark, Run},
};
use futures_util::{StreamExt as _, future::join};
use std::sync::{Arc, atomic::Ordering::Relaxed};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const DAILY: Collection = Collection { grace_ms: DAY_MS, protected: true, force: false };
/// What a volume that is never idle writes in three years.
const DAYS: u64 = 3 * 365;
const ROOTS: u64 = DAYS * 100;
const LOG_OBJECTS: u64 = DAYS * 24 * 900;

/// A volume with a day of retention and an hourly base. Every operation opens a new handle that
/// knows nothing of the bucket, as another cluster's would.
struct Volume {
    bucket: Arc<Bucket>,
    rig: Arc<TestStore>,
    objects_per_hour: u64,
    run: u64,
    head: Mark,
}

impl Volume {
    async fn new(objects_per_hour: u64) -> Self {
        let bucket = Arc::new(Bucket::default());
        let rig = TestStore::over(bucket.clone());
        rig.target(1).initialize().await.unwrap();
        let head = Mark { next: 0, lsn: 0, time_ms: DAY_MS, stopped: false };
        let mut volume = Self { bucket, rig, objects_per_hour, run: 0, head };
        volume.start_run().await;
        volume
    }

    async fn start_run(&mut self) {
        self.run += 1;
        let (id, head) = (self.run, self.head);
        let start = |root: &mut Root| {
            root.runs.iter_mut().for_each(|run| run.closed = true);
            root.runs.push(Run {
                id,
                history: HISTORY,
                start: head,
                head,
                closed: false,
                clock_offset_ms: 0,
            });
            (root.keep_ms, root.log_floor) = (DAY_MS, head.next);
            root.claim(OWNER)
        };
        self.rig.repository().update(start).await.unwrap();
    }

    async fn requests(&self, operation: impl AsyncFnOnce(&Repository)) -> u64 {
        let before = self.bucket.requests.load(Relaxed);
        operation(&self.rig.repository()).await;
        self.bucket.requests.load(Relaxed) - before
    }

    /// Ships an hour of writes.
    async fn write(&mut self) {
        let repository = self.rig.repository();
        for _ in 0..self.objects_per_hour {
            let Mark { next, lsn: after_lsn, time_ms, .. } = self.head;
            let (lsn, time_ms) = (after_lsn + 1, time_ms + HOUR_MS / self.objects_per_hour);
            let mut summary = Summary {
                run: self.run,
                after_lsn,
                last_lsn: lsn,
                until_ms: time_ms,
                size_bytes: 1 << 40,
                salt: repository.target.host.random(),
                is_steady: true,
                ..Summary::default()
            };
            let change = Change { lsn, time_ms, blocks: 0..1, data: Some(0) };
            let [index, data] =
                log::seal(&repository.target.key, &mut summary, &[change], &[fill(lsn); 4096]);
            let parts = vec![repository.seal_summary(next, &summary), index, data];
            assert!(repository.target.create(&repository.log_name(next), parts).await.unwrap());
            self.head = summary.end(next);
        }
        self.rig.set_clocks(self.head.time_ms);
    }

    async fn back_up(&self, repository: &Repository) {
        let base = Backup { taken_ms: self.head.time_ms, ..entry(Purpose::Base, self.head.lsn) };
        let snapshot = Snapshot::new(&[(0, filled(fill(base.lsn)))].into(), &Slots::new());
        snapshot.upload(OWNER, repository, base).await.unwrap();
        let store_head = |root: &mut Root| {
            root.runs.last_mut().unwrap().head = self.head;
            Ok(())
        };
        repository.update(store_head).await.unwrap();
    }

    async fn read_first(&self, repository: &Repository) {
        let latest = repository.timeline().await.unwrap().latest().await.unwrap();
        let image = Image::open(repository, latest).await.unwrap();
        let (_, data) = image.read_all(&Progress::default()).next().await.unwrap().unwrap();
        assert_eq!(data[0], fill(self.head.lsn));
    }

    /// Returns the requests of a backup, a restore's first read, a check and a collection.
    async fn day(&mut self) -> [u64; 4] {
        for _ in 0..23 {
            self.write().await;
            self.back_up(&self.rig.repository()).await;
        }
        self.write().await;
        let read = self.requests(async |it| self.read_first(it).await).await;
        let backup = self.requests(async |it| self.back_up(it).await).await;
        let checked = self.requests(async |it| {
            assert!(check(it, &Check::default()).await.unwrap().timeline.problems().is_empty());
        });
        [
            backup,
            read,
            checked.await,
            self.requests(async |it| _ = collect(it, DAILY).await.unwrap()).await,
        ]
    }

    /// Returns the requests on the last day.
    async fn week(&mut self) -> [u64; 4] {
        for _ in 0..6 {
            self.day().await;
        }
        self.day().await
    }

    /// Adds what three years under release 0.6 leave behind: every root, and the log's delete markers.
    async fn age(&mut self) {
        let repository = self.rig.repository();
        let name = repository.numbered("roots", ROOTS);
        let newest = repository.seal_root(&name, &repository.root().await.unwrap()).unwrap();
        let emptied =
            (1..ROOTS).map(|it| (repository.numbered("roots", it), "superseded\n".into()));
        self.bucket.objects.lock().extend(emptied.chain([(name, newest)]));
        // A check works on aligned groups of log objects, so both weeks start at such a boundary.
        self.head.next = LOG_OBJECTS.next_multiple_of(1024);
        self.head.time_ms += DAYS * DAY_MS;
        self.bucket.markers.lock().insert(repository.log_name(LOG_OBJECTS - 1), LOG_OBJECTS);
        self.start_run().await;
        // The daily collection after the upgrade deletes those roots, once.
        repository.root().await.unwrap();
        self.rig.set_clocks(self.head.time_ms);
        collect(&repository, DAILY).await.unwrap();
    }
}

fn fill(lsn: u64) -> u8 {
    (lsn % 251) as u8 + 1
}

async fn compare_ages(objects_per_hour: u64) {
    let mut volume = Volume::new(objects_per_hour).await;
    let (young, objects) = (volume.week().await, volume.bucket.objects.lock().len());
    volume.age().await;
    let old = volume.week().await;
    println!(
        "backup, first read, check, collection: {young:?} after a week, {old:?} after three years"
    );
    assert!(old.iter().zip(young).all(|(old, young)| *old <= young));
    assert!(volume.bucket.objects.lock().len() <= objects);
}

#[tokio::test]
async fn three_years_of_protection_add_no_requests() {
    compare_ages(4).await;
}

mod proofs {
    #[tokio::test]
    async fn three_years_of_constant_writes_add_no_requests() {
        super::compare_ages(900).await;
    }
}

#[tokio::test]
async fn a_writer_that_creates_a_deleted_root_again_has_not_committed() {
    // Root 2 is deleted when root 258 exists. Until then, the stale writer meets it and retries.
    for (newest, commits) in [(257, true), (258, false)] {
        let Volume { bucket, rig, .. } = Volume::new(1).await;
        let (stale, other) = (rig.repository(), rig.repository());
        let (resume, pause) = tokio::sync::oneshot::channel();
        *bucket.pause.lock() = Some(pause);
        let overtake = async {
            for number in 2..=newest {
                other.update_settings(OWNER, |it| *it = number.into()).await.unwrap();
            }
            other.prune_roots(false).await.unwrap();
            resume.send(()).unwrap();
        };
        let (result, ()) =
            join(stale.update_settings(OWNER, |it| *it = "stale".into()), overtake).await;
        assert_eq!(result.is_ok(), commits);
        assert_eq!(stale.root().await.unwrap().settings == "stale", commits);
    }
}
