//! Backups of small writes (ADR 0054).

use super::{
    bucket::Bucket,
    rig::{OWNER, Slots, Snapshot, TestStore, entry, filled, restore},
};
use crate::{
    BLOCK, Backup, Check, Collection, Purpose, Reading, SLOT, check, collect, delta::bytes_of,
};
use holdfast_types::Rng;
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// A volume of incompressible data, of which the newest backup is kept.
struct Volume {
    bucket: Arc<Bucket>,
    rig: Arc<TestStore>,
    rng: Rng,
    noise: Vec<u8>,
    slots: Slots,
    backed_up: Slots,
    lsn: u64,
}

impl Volume {
    async fn new(slots: u64) -> Self {
        let (bucket, mut rng) = (Arc::new(Bucket::default()), Rng(1));
        let rig = TestStore::over(bucket.clone());
        rig.target(1).initialize().await.unwrap();
        let noise: Vec<_> = (0..1 << 19).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let data = bytes::Bytes::copy_from_slice(&noise[..SLOT as usize]);
        let slots = (0..slots).map(|slot| (slot, data.clone())).collect();
        let mut volume = Self { bucket, rig, rng, noise, slots, backed_up: Slots::new(), lsn: 0 };
        volume.back_up(true).await;
        volume
    }

    fn scatter(&mut self, writes: u64) {
        for _ in 0..writes {
            let slot = self.rng.below(self.slots.len() as u64);
            let from = self.rng.below(self.noise.len() as u64 - BLOCK) as usize;
            let mut data = self.slots[&slot].to_vec();
            data[bytes_of(self.rng.below(16) as u8)]
                .copy_from_slice(&self.noise[from..][..BLOCK as usize]);
            self.slots.insert(slot, data.into());
        }
    }

    async fn back_up(&mut self, has_snapshot: bool) -> Backup {
        let mut snapshot = Snapshot::new(&self.slots, &self.backed_up);
        snapshot.previous.take_if(|_| !has_snapshot);
        (self.backed_up, self.lsn) = (self.slots.clone(), self.lsn + 1);
        let purpose = Purpose::Scheduled { schedule: "hourly".to_owned(), keep: 1 };
        let repository = self.rig.repository();
        let backup = snapshot.back_up(&repository, purpose, self.lsn).await.unwrap();
        collect(&repository, Collection { grace_ms: 0, protected: false, force: false })
            .await
            .unwrap();
        backup
    }

    /// Compares a restore with the volume, and returns the bytes that it has downloaded.
    async fn restore(&self, backup: &Backup) -> u64 {
        self.rig.downloaded_bytes.store(0, Relaxed);
        assert!(restore(&self.rig.repository(), backup.into()).await.unwrap() == self.slots);
        self.rig.downloaded_bytes.load(Relaxed)
    }

    fn root_version(&self) -> u8 {
        self.bucket.objects.lock().iter().rfind(|(name, _)| name.contains("/roots/")).unwrap().1[4]
    }
}

#[tokio::test]
async fn scattered_writes_upload_at_most_twice_their_size() {
    let mut volume = Volume::new(1024).await;
    assert_eq!(volume.root_version(), 1);
    for writes in [1, 10, 440, 440, 440, 440] {
        volume.scatter(writes);
        let backup = volume.back_up(true).await;
        let uploaded = backup.contents.uploaded_bytes;
        assert!(uploaded <= 2 * writes * BLOCK, "{uploaded} bytes for {writes} writes");
        assert!(volume.restore(&backup).await <= 1024 * SLOT * 6 / 5);
    }
    assert_eq!(volume.root_version(), 2);
}

#[tokio::test]
async fn deltas_survive_merges_evictions_and_the_loss_of_the_snapshot() {
    let mut volume = Volume::new(80).await;
    for round in 1..=60 {
        volume.scatter(if round % 20 == 0 { 300 } else { 10 });
        let backup = volume.back_up(round % 25 != 0).await;
        volume.restore(&backup).await;
    }
    let unchanged = volume.back_up(false).await;
    assert!(unchanged.contents.uploaded_bytes < SLOT, "{unchanged:?}");
    volume.restore(&unchanged).await;
}

#[tokio::test]
async fn a_damaged_delta_is_found_and_not_inherited() {
    for is_missing in [true, false] {
        let mut volume = Volume::new(80).await;
        volume.scatter(5);
        let repository = volume.rig.repository();
        let name = repository.pack_name(volume.back_up(true).await.contents.tree.unwrap().pack);
        // The next tree needs that pack only for the blocks of its deltas.
        volume.scatter(5);
        let backup = volume.back_up(true).await;
        let mut pack = volume.bucket.objects.lock().remove(&name).unwrap().to_vec();
        pack[0] ^= 1;
        volume.bucket.objects.lock().extend((!is_missing).then(|| (name, pack.into())));
        assert!(restore(&repository, (&backup).into()).await.unwrap_err().is_data_loss());
        let all = Check { reading: Reading::All, ..Check::default() };
        assert!(check(&repository, &all).await.unwrap().timeline.root.is_damaged(&backup));
        let healed = volume.back_up(true).await;
        assert!(healed.contents.uploaded_bytes < 6 * SLOT);
        volume.restore(&healed).await;
    }
}

#[tokio::test]
async fn a_backup_from_before_a_resize_inherits_nothing_beyond_its_end() {
    let repository = Volume::new(4).await.rig.repository();
    let small = Snapshot::new(&[(0, filled(1))].into(), &Slots::new());
    let entry = Backup { size_bytes: SLOT, ..entry(Purpose::Manual, 2) };
    assert_eq!(small.upload(OWNER, &repository, entry).await.unwrap().contents.data_bytes(), SLOT);
}

mod proofs {
    use super::*;

    /// Returns the bytes that are uploaded per written byte, and that a restore downloads per stored
    /// byte. Without the previous snapshot, a backup stores whole slots, as release 0.6 did.
    async fn steady_state(has_snapshot: bool) -> (f64, f64) {
        let (mut volume, mut uploaded, mut downloaded) = (Volume::new(256).await, 0, 0);
        for round in 0..130 {
            volume.scatter(110);
            let backup = volume.back_up(has_snapshot).await;
            if round >= 30 {
                uploaded += backup.contents.uploaded_bytes;
                downloaded += volume.restore(&backup).await;
            }
        }
        (
            uploaded as f64 / (100 * 110 * BLOCK) as f64,
            downloaded as f64 / (100 * 256 * SLOT) as f64,
        )
    }

    #[tokio::test]
    async fn a_long_series_of_deltas_does_not_make_restores_download_more() {
        let (deltas, whole) = (steady_state(true).await, steady_state(false).await);
        println!("upload and download: {deltas:.2?} with deltas, {whole:.2?} with whole slots");
        assert!(deltas.0 < whole.0 / 3.0 && deltas.1 < whole.1 * 1.2);
    }
}
