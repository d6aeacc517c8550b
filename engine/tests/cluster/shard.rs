//! A shard on real directories: every backend, restarts, failures, many clients.

use super::client::Client;
use super::node::{SINGLE, Settings, scratch, spawn};
use holdfast_block::{BlockDevice, BlockError, Extent, Op, Reply};
use holdfast_engine::runtime::{
    AttachError, AttachVolume, MemberSpec, ReplicaList, Shard, ShardHandle, StateName, StopReason,
};
use holdfast_io::{BackendChoice, BootClock, Clock as _};
use holdfast_replica::NewVolume;
use holdfast_testkit::nbd::pattern;
use holdfast_types::{DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, StripeId};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

const BLOCKS: u64 = 16384;
const KIB: u64 = 1024;
const NODE: NodeId = NodeId::from_u128(1);

async fn start(root: &TempDir, settings: Settings) -> (ShardHandle, DiskId) {
    let (proposals, _) = tokio::sync::mpsc::channel(1);
    spawn(root.path(), NODE, settings, proposals).await
}

/// Starts a shard that serves a new volume 1 in epoch 1.
async fn serving(root: &TempDir, settings: Settings) -> (ShardHandle, DiskId) {
    let (shard, disk) = start(root, settings).await;
    shard.create_replica(disk, replica(1)).await.unwrap();
    shard.attach(attach(disk, 1, 1)).await.unwrap();
    (shard, disk)
}

fn volume(n: u128) -> StripeId {
    StripeId::from_u128(n)
}

fn replica(n: u128) -> NewVolume {
    NewVolume {
        stripe: volume(n),
        replica: ReplicaId::from_u128(n + 100),
        history: HistoryId::from_u128(7),
        blocks: BLOCKS,
        encrypted: false,
    }
}

fn attach(disk: DiskId, n: u128, epoch: u64) -> AttachVolume {
    let replica = replica(n).replica;
    let members = vec![MemberSpec { replica, node: NODE, disk, voter: true, leaving: false }];
    AttachVolume {
        stripe: volume(n),
        history: HistoryId::from_u128(7),
        epoch: Epoch::new(epoch),
        size_blocks: BLOCKS,
        logical_block_bytes: 512,
        encryption: holdfast_engine::Encryption::Plain,
        read_only: false,
        bounds: holdfast_types::ProgressBounds::NONE,
        replicas: ReplicaList { generation: Generation::new(1), members, wanted: 7, least: 1 },
    }
}

async fn every_request(shard: Shard) {
    let client = Client::new(&shard, volume(1));
    assert_eq!(client.read(0, 64 * KIB).await.unwrap(), vec![0; 64 << 10]);
    for (offset, len) in [(0, 4096), (512, 512), (8 * KIB - 512, 9 * KIB), (100 * KIB, 1 << 20)] {
        let data = pattern(offset, len as usize);
        client.write(offset, &data).await.unwrap();
        assert_eq!(client.read(offset, len).await.unwrap(), data, "{offset}+{len}");
    }
    assert_eq!(client.read(0, 512).await.unwrap(), pattern(0, 512));
    assert!(matches!(client.call(Op::Flush).await, Ok(Reply::Done)));
    let far = 32 << 20;
    client.write(far, &pattern(9, 128 << 10)).await.unwrap();
    let discard = Op::Discard { offset: far + 64 * KIB, len: 64 * KIB };
    assert!(matches!(client.call(discard).await, Ok(Reply::Done)));
    assert_eq!(client.read(far + 64 * KIB, 64 * KIB).await.unwrap(), vec![0; 64 << 10]);
    let zero = Op::WriteZeroes { offset: far + 512, len: 8 * KIB, keep_allocated: false };
    assert!(matches!(client.call(zero).await, Ok(Reply::Done)));
    assert_eq!(client.read(far + 512, 8 * KIB).await.unwrap(), vec![0; 8 << 10]);
    assert_eq!(client.read(far, 512).await.unwrap(), pattern(9, 512));
    let status = Op::Status { offset: far, len: 128 * KIB, one: false };
    let Ok(Reply::Status(extents)) = client.call(status).await else { panic!("no extents") };
    assert_eq!(extents.last(), Some(&Extent { len: 64 * KIB, allocated: false }));
    assert_eq!(extents.iter().map(|extent| extent.len).sum::<u64>(), 128 * KIB);
    let beyond = Op::Read { offset: BLOCKS * 4 * KIB, len: 512 };
    assert!(matches!(client.call(beyond).await, Err(BlockError::Invalid)));
}

#[tokio::test]
async fn every_backend_serves_and_keeps_what_was_written() {
    for backend in [BackendChoice::Auto, BackendChoice::UringUnregistered, BackendChoice::Threads] {
        let root = scratch();
        let (shard, _) = serving(&root, Settings { backend, ..SINGLE }).await;
        shard.first().run(every_request).await.unwrap();
        let status = shard.status().await.unwrap();
        assert_eq!(status.volumes[0].state, StateName::Serving);
        assert!(status.volumes[0].counters.writes >= 5 && status.volumes[0].counters.errors == 1);
        assert_eq!(status.disks[0].failure, None);
        shard.shutdown().await.unwrap();

        let (shard, disk) = start(&root, Settings { backend, ..SINGLE }).await;
        shard.attach(attach(disk, 1, 2)).await.unwrap();
        let kept = shard.first().run(|shard| async move {
            let client = Client::new(&shard, volume(1));
            (client.read(100 * KIB, 1024).await.unwrap(), client.read(512, 512).await.unwrap())
        });
        let (large, small) = kept.await.unwrap();
        assert_eq!((large, small), (pattern(100 * KIB, 1024), pattern(512, 512)));
        shard.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_shard_that_is_dropped_loses_nothing_acknowledged() {
    let root = scratch();
    for epoch in 1..6 {
        let (shard, disk) = start(&root, SINGLE).await;
        if epoch == 1 {
            shard.create_replica(disk, replica(1)).await.unwrap();
        }
        shard.attach(attach(disk, 1, epoch)).await.unwrap();
        let work = shard.first().run(move |shard| async move {
            let client = Client::new(&shard, volume(1));
            for block in 0..200 {
                let data = client.read(block * 4096, 4096).await.unwrap();
                assert_eq!(data, vec![epoch as u8 - 1; 4096], "block {block}");
                client.write(block * 4096, &[epoch as u8; 4096]).await.unwrap();
            }
            // These writes are never acknowledged.
            for block in 200..300 {
                client.submit(block, client.payload(block * 4096, &[9; 4096]));
            }
            // Ends the thread at once: nothing is drained.
            shard.stop();
        });
        let _ = work.await;
        // The shard may have stopped already.
        let _ = shard.shutdown().await;
    }
}

#[tokio::test]
async fn the_lease_wait_starts_when_the_disk_was_locked() {
    // The lease is far longer than the attach timeout, but all except `LEFT_MS` of it has elapsed
    // since the disk was locked.
    const LEASE_MS: u64 = 600_000;
    const LEFT_MS: u64 = 700;
    let (root, clock) = (scratch(), BootClock::default());
    let (shard, _) = serving(&root, SINGLE).await;
    shard.shutdown().await.unwrap();

    let locked_ms = clock.now_ms() + LEFT_MS - LEASE_MS;
    let setting = Settings { lease_ms: LEASE_MS, locked_ms: Some(locked_ms), ..SINGLE };
    let (shard, disk) = start(&root, setting).await;
    shard.attach(attach(disk, 1, 2)).await.unwrap();
    assert!(
        clock.now_ms() >= locked_ms + LEASE_MS,
        "the volume was served while the old lease may have been valid"
    );
    shard.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_failed_attach_reports_its_cause() {
    let root = scratch();
    let (shard, disk) = start(&root, SINGLE).await;
    let missing = shard.attach(attach(disk, 1, 1)).await;
    assert!(matches!(missing, Err(AttachError::NoReplica { .. })), "{missing:?}");
    shard.create_replica(disk, replica(1)).await.unwrap();
    assert!(
        shard.create_replica(disk, replica(1)).await.is_err(),
        "creating the replica twice must fail"
    );
    let mut other = attach(disk, 1, 1);
    other.replicas.members[0].replica = ReplicaId::from_u128(5);
    assert!(matches!(shard.attach(other).await, Err(AttachError::NoReplica { .. })));
    let nowhere = shard.attach(attach(DiskId::from_u128(1), 1, 1)).await;
    assert!(matches!(nowhere, Err(AttachError::NoDisk(_))));
    let history = AttachVolume { history: HistoryId::from_u128(8), ..attach(disk, 1, 1) };
    let stopped = shard.attach(history).await.unwrap_err();
    assert!(stopped.to_string().contains("belongs to history"), "{stopped}");

    shard.attach(attach(disk, 1, 5)).await.unwrap();
    assert!(matches!(shard.attach(attach(disk, 1, 6)).await, Err(AttachError::Attached(_))));
    assert!(
        shard.delete_replica(disk, volume(1), replica(1).replica).await.is_err(),
        "deleting an attached replica must fail"
    );
    shard.detach(volume(1).volume()).await.unwrap();
    let fenced = shard.attach(attach(disk, 1, 4)).await;
    let Err(AttachError::Stopped { reason: StopReason::Fenced { promised }, .. }) = fenced else {
        panic!("an epoch below the promise: {fenced:?}")
    };
    assert_eq!(promised, Epoch::new(5));
    shard.attach(attach(disk, 1, 6)).await.unwrap();
    shard.detach(volume(1).volume()).await.unwrap();
    assert!(shard.detach(volume(1).volume()).await.is_err(), "detaching twice must fail");
    shard.delete_replica(disk, volume(1), replica(2).replica).await.unwrap_err();
    shard.delete_replica(disk, volume(1), replica(1).replica).await.unwrap();
    assert!(shard.status().await.unwrap().disks[0].replicas.is_empty());
    shard.shutdown().await.unwrap();
}

#[tokio::test]
async fn detaching_ends_sessions_and_answers_late_requests() {
    let root = scratch();
    let (shard, disk) = serving(&root, SINGLE).await;
    let work = shard.first().run(move |shard| async move {
        let client = Client::new(&shard, volume(1));
        for block in 0..50 {
            client.submit(block, client.payload(block * 4096, &[1; 4096]));
        }
        shard.detach(volume(1)).await.unwrap();
        assert!(client.session.is_closed());
        assert!(shard.volume(volume(1)).is_none());
        let late = client.device.open();
        assert!(late.is_closed());
        shard.attach(attach(disk, 1, 2)).await.unwrap();
        let again = Client::new(&shard, volume(1));
        again.read(49 * 4096, 4096).await
    });
    assert_eq!(
        work.await.unwrap().unwrap(),
        vec![1; 4096],
        "submitted requests complete before the detach"
    );
    shard.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_failed_disk_stops_its_volumes_and_closes_their_sessions() {
    let root = scratch();
    let (shard, disk) = start(&root, SINGLE).await;
    for n in 1..3 {
        shard.create_replica(disk, replica(n)).await.unwrap();
    }
    shard.shutdown().await.unwrap();
    let (shard, disk) = start(&root, Settings { faults: Some("eio-write=40"), ..SINGLE }).await;
    for n in 1..3 {
        shard.attach(attach(disk, n, 1)).await.unwrap();
    }
    let work = shard.first().run(|shard| async move {
        let (one, two) = (Client::new(&shard, volume(1)), Client::new(&shard, volume(2)));
        let mut failed = 0;
        for block in 0..100 {
            failed += u32::from(one.write(block * 4096, &[1; 4096]).await.is_err());
        }
        (failed, two.write(0, &[1; 4096]).await, two.read(0, 512).await)
    });
    let (failed, write, read) = work.await.unwrap();
    assert!((1..100).contains(&failed), "{failed}");
    // Clients get closed sessions instead of errors, so they reconnect to the volume's next engine.
    assert_eq!((write, read), (Err(BlockError::Stopped), Err(BlockError::Stopped)));
    let status = shard.status().await.unwrap();
    assert!(status.disks[0].failure.is_some());
    for volume in &status.volumes {
        assert_eq!(volume.state, StateName::Stopped);
        assert!(matches!(volume.stopped, Some(StopReason::NoQuorum { .. })));
    }
    shard.shutdown().await.unwrap();
}

/// Runs concurrent clients that use distinct sectors of the same blocks.
async fn stress(shard: Shard, n: u128, clients: u64, rounds: u64) {
    let tasks: Vec<_> = (0..clients)
        .map(|me| {
            let shard = shard.clone();
            tokio::task::spawn_local(async move {
                let client = Client::new(&shard, volume(n));
                let mut rng = ChaCha8Rng::seed_from_u64(me);
                let mut held = [0u8; 64];
                for round in 0..rounds {
                    let at = rng.random_range(0..held.len());
                    let offset = (at as u64 * clients + me) * 512;
                    if rng.random_bool(0.6) {
                        held[at] = round as u8;
                        client.write(offset, &[held[at]; 512]).await.unwrap();
                    } else {
                        let data = client.read(offset, 512).await.unwrap();
                        assert_eq!(data, vec![held[at]; 512], "client {me} round {round}");
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
}

#[tokio::test]
async fn clients_that_share_blocks_and_volumes_that_share_a_disk() {
    use BackendChoice::{Auto, Threads};
    for (backend, faults) in [(Auto, None), (Threads, None), (Auto, Some("delay=4"))] {
        let root = scratch();
        let (shard, disk) = start(&root, Settings { backend, faults, ..SINGLE }).await;
        for n in 1..3 {
            shard.create_replica(disk, replica(n)).await.unwrap();
            shard.attach(attach(disk, n, 1)).await.unwrap();
        }
        let run = |n| shard.first().run(move |shard| stress(shard, n, 12, 150));
        let (one, two) = tokio::join!(run(1), run(2));
        one.unwrap();
        two.unwrap();
        shard.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn writes_that_exceed_the_wal_wait_for_free_space() {
    let root = scratch();
    let (shard, _) = serving(&root, SINGLE).await;
    let work = shard.first().run(|shard| async move {
        let client = Client::new(&shard, volume(1));
        // Write three times the size of the WAL ring, at offsets that are not aligned to slots.
        let data = [7; 252 << 10];
        for round in 0..400u64 {
            let offset = round % 200 * (256 << 10) + 4096;
            client.submit(round, client.payload(offset, &data));
            if round % 16 == 15 {
                for _ in 0..16 {
                    assert!(client.end().await.unwrap().1.is_ok());
                }
            }
        }
        client.read(199 * (256 << 10) + 4096, 252 << 10).await.unwrap() == data
    });
    assert!(work.await.unwrap());
    shard.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_full_disk_reports_no_space_and_accepts_writes_after_a_discard() {
    let small = Settings { capacity_bytes: Some(24 << 20), ..SINGLE };
    let root = scratch();
    let (shard, _) = serving(&root, small).await;
    let work = shard.first().run(|shard| async move {
        let client = Client::new(&shard, volume(1));
        let slot = |n: u64| n * 64 * KIB;
        let mut written = 0;
        let error = loop {
            match client.write(slot(written), &[written as u8; 4096]).await {
                Ok(()) => written += 1,
                Err(error) => break error,
            }
        };
        assert_eq!(error, BlockError::NoSpace);
        assert!((64..384).contains(&written), "{written} slots of 24 MiB");
        // Every mapped slot can still be overwritten.
        for n in 0..written {
            client.write(slot(n), &[(n % 255) as u8 + 1; 4096]).await.unwrap();
        }
        assert_eq!(client.write(slot(500), &[1; 4096]).await, Err(BlockError::NoSpace));
        let discard = Op::Discard { offset: 0, len: slot(20) };
        assert!(matches!(client.call(discard).await, Ok(Reply::Done)));
        for n in 0..10 {
            client.write(slot(600 + n), &[7; 4096]).await.unwrap();
        }
        for n in 20..written {
            assert_eq!(client.read(slot(n), 4096).await.unwrap(), [(n % 255) as u8 + 1; 4096]);
        }
    });
    tokio::time::timeout(std::time::Duration::from_secs(60), work).await.unwrap().unwrap();
    assert_eq!(shard.status().await.unwrap().disks[0].failure, None);
    shard.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_epoch_floor_resumes_lease_grants_although_the_disk_is_missing() {
    let root = scratch();
    let (shard, _) = start(&root, SINGLE).await;
    let unfloored = async || shard.status().await.unwrap().unfloored;
    shard.suspend_leases(vec![volume(1), volume(2), volume(3)]).await.unwrap();
    assert_eq!(unfloored().await.len(), 3);
    let (away, copy) = (DiskId::from_u128(77), ReplicaId::from_u128(78));
    shard.set_floor(away, volume(1), copy, Epoch::new(4)).await.unwrap_err();
    shard.floor_leases(volume(2), Epoch::new(5)).await.unwrap();
    assert_eq!(unfloored().await, [volume(3)]);
    shard.forget_leases(volume(3)).await.unwrap();
    assert!(unfloored().await.is_empty());
}
