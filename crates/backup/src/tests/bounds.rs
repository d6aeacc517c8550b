//! Requests and memory stay within their bounds, whatever the volume's size and history.

use super::rig::{Slots, Snapshot, TestStore, filled, restore};
use crate::{Blocks, Collection, Hydrator, Image, Progress, Purpose, SLOT, collect, tree::LEAF};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::{self, BoxFuture},
};
use rand::{Rng as _, SeedableRng as _};
use std::{
    collections::BTreeSet,
    ops::Range,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const MIB: u64 = 1 << 20;

/// Slots are compressed one by one, so one random slot makes a whole volume incompressible.
fn incompressible(bytes: u64) -> Snapshot {
    let mut data = vec![0; SLOT as usize];
    rand_chacha::ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut data);
    let data = Bytes::from(data);
    Snapshot::new(&(0..bytes / SLOT).map(|slot| (slot, data.clone())).collect(), &Slots::new())
}

#[tokio::test]
async fn a_backup_and_a_restore_take_at_most_100_requests_for_each_gib() {
    let directory = tempfile::tempdir().unwrap();
    let (rig, repository) = TestStore::initialize(directory.path()).await;
    let snapshot = incompressible(256 * MIB);
    rig.requests.store(0, Relaxed);
    let backup = snapshot.back_up(&repository, Purpose::Manual, 1).await.unwrap();
    let uploads = rig.requests.swap(0, Relaxed);
    assert!(restore(&repository, (&backup).into()).await.unwrap() == snapshot.slots);
    let downloads = rig.requests.load(Relaxed);
    println!("256 MiB take {uploads} requests to back up and {downloads} to restore");
    assert!(uploads <= 25 && downloads <= 25);

    rig.downloaded_bytes.store(0, Relaxed);
    let image = Image::open(&repository, (&backup).into()).await.unwrap();
    image.read_all(&Progress::default()).next().await.unwrap().unwrap();
    let ahead = rig.downloaded_bytes.load(Relaxed);
    assert!(ahead <= 130 * MIB, "a reader that is not polled has downloaded {ahead} bytes");
}

#[tokio::test]
async fn a_backup_stops_reading_while_its_uploads_are_stuck() {
    let directory = tempfile::tempdir().unwrap();
    let (rig, repository) = TestStore::initialize(directory.path()).await;
    rig.is_stuck.store(true, Relaxed);
    let snapshot = incompressible(1024 * MIB);
    let (mut backup, mut read) = (pin!(snapshot.back_up(&repository, Purpose::Manual, 1)), 0);
    // Once reading has begun, the backup waits for nothing but its uploads.
    loop {
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut backup).await.is_err());
        let before = std::mem::replace(&mut read, snapshot.read_bytes.load(Relaxed));
        if before == read && read > 0 {
            break;
        }
    }
    assert!((32 * MIB..=200 * MIB).contains(&read), "the reader has read {read} bytes");
}

#[tokio::test]
async fn a_leaf_refers_to_at_most_17_packs_after_many_incremental_backups() {
    let directory = tempfile::tempdir().unwrap();
    let (_, repository) = TestStore::initialize(directory.path()).await;
    let (mut slots, mut most) = (Slots::new(), 0);
    for lsn in 1..=45 {
        let previous = slots.clone();
        slots.insert(lsn * 7, filled(lsn as u8));
        let purpose = Purpose::Scheduled { schedule: "hourly".to_owned(), keep: 1 };
        let backup = Snapshot::new(&slots, &previous).back_up(&repository, purpose, lsn).await;
        let image = Image::open(&repository, (&backup.unwrap()).into()).await.unwrap();
        let leaf = image.tree.node(LEAF, 0).await.unwrap();
        most = most.max(leaf.children(0).map(|(_, it)| it.pack).collect::<BTreeSet<_>>().len());
    }
    assert_eq!(most, 17);
    collect(&repository, Collection { grace_ms: 0, protected: false, force: false }).await.unwrap();
    let packs = repository.target.list(&repository.directory("packs"), "").await.unwrap();
    assert!(packs.len() <= 17, "{} packs are left", packs.len());
    let latest = repository.timeline().await.unwrap().latest().await.unwrap();
    assert!(restore(&repository, latest).await.unwrap() == slots);
}

/// An empty volume that checks how far the downloads are ahead of its writes.
struct Destination {
    store: Arc<TestStore>,
    written_bytes: AtomicU64,
}

impl Blocks for Destination {
    fn write(&self, _: u64, data: Bytes) -> BoxFuture<'_, crate::Result<()>> {
        let written = self.written_bytes.fetch_add(data.len() as u64, Relaxed);
        let ahead = self.store.downloaded_bytes.load(Relaxed).saturating_sub(written);
        assert!(ahead <= 40 * MIB, "{ahead} bytes are in memory");
        Box::pin(future::ok(()))
    }

    fn allocated(&self, _: Range<u64>) -> BoxFuture<'_, crate::Result<Vec<Range<u64>>>> {
        Box::pin(future::ok(Vec::new()))
    }

    fn read(&self, _: Range<u64>) -> BoxFuture<'_, crate::Result<Vec<u8>>> {
        unreachable!("a restore only writes")
    }

    fn size_bytes(&self) -> BoxFuture<'_, crate::Result<u64>> {
        unreachable!("a restore only writes")
    }

    fn discard(&self, _: Range<u64>) -> BoxFuture<'_, crate::Result<()>> {
        unreachable!("a restore only writes")
    }
}

#[tokio::test]
async fn large_requests_during_a_restore_fetch_one_unit_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let (store, repository) = TestStore::initialize(directory.path()).await;
    let backup = incompressible(128 * MIB).back_up(&repository, Purpose::Manual, 1).await.unwrap();
    let image = Image::open(&repository, (&backup).into()).await.unwrap();
    store.downloaded_bytes.store(0, Relaxed);
    let volume = Arc::new(Destination { store, written_bytes: AtomicU64::new(0) });
    let hydrator = Hydrator::new(image, volume.clone(), Arc::default(), 0);
    future::try_join(hydrator.ensure(0..1024), hydrator.ensure(1024..2048)).await.unwrap();
    assert_eq!(volume.written_bytes.load(Relaxed), 128 * MIB);
}
