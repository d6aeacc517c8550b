//! The driver on a real disk store and a real socket.

use crate::{
    Encryption,
    runtime::{AttachVolume, DiskParts, MemberSpec, ReplicaList, Shard, ShardHandle, ShardParts},
};
use holdfast_block::{BlockDevice as _, Context, Op, Request};
use holdfast_io::{BackendChoice, BufPool, open_disk};
use holdfast_replica::{DiskStore, DiskStoreOptions, FormatOptions, NewVolume, StoreError};
use holdfast_types::{
    BLOCK_BYTES, Epoch, Generation, HistoryId, NodeId, ProgressBounds, ReplicaId, StripeId,
};
use std::{
    cell::Cell,
    future::poll_fn,
    io::Write as _,
    os::unix::net::UnixStream,
    path::PathBuf,
    rc::Rc,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::spawn_local, time::timeout};

const NODE: NodeId = NodeId::from_u128(1);
const STRIPE: StripeId = StripeId::from_u128(2);
const GIB: u64 = 1 << 30;
const SIZE_GIB: u64 = 8;

/// Starts a shard that serves one empty volume.
async fn serving(root: PathBuf) -> ShardHandle {
    let build = move || -> Result<_, StoreError> {
        let pool = BufPool::new(16 << 20);
        let mut disk = open_disk(&root, BackendChoice::Auto, std::slice::from_ref(&pool)).unwrap();
        let format = FormatOptions { segment_bytes: 4 << 20, segments: 8, capacity_bytes: None };
        DiskStore::format(&mut *disk, &format)?;
        let options = DiskStoreOptions::new(16 << 20, 8 << 20, 4 << 20);
        let (disk_store, recovery) = DiskStore::open(&mut *disk, pool.clone(), options)?;
        Ok(ShardParts {
            pool,
            disks: vec![DiskParts {
                label: String::new(),
                disk,
                disk_store,
                recovery,
                locked_ms: 0,
            }],
            node: NODE,
            lease_ms: 1000,
            shrink_after_ms: 5000,
            poll_us: 50,
            proposals: mpsc::channel(1).0,
        })
    };
    let shard = ShardHandle::spawn(vec![build]).await.unwrap();
    let disk = shard.status().await.unwrap().disks[0].disk;
    let (replica, history) = (ReplicaId::from_u128(3), HistoryId::from_u128(4));
    let blocks = SIZE_GIB * GIB / BLOCK_BYTES as u64;
    let new = NewVolume { stripe: STRIPE, replica, history, blocks, encrypted: false };
    shard.create_replica(disk, new).await.unwrap();
    let members = vec![MemberSpec { replica, node: NODE, disk, voter: true, leaving: false }];
    let attach = AttachVolume {
        stripe: STRIPE,
        history,
        epoch: Epoch::new(1),
        size_blocks: blocks,
        logical_block_bytes: 512,
        encryption: Encryption::Plain,
        read_only: false,
        bounds: ProgressBounds::NONE,
        replicas: ReplicaList { generation: Generation::new(1), members, wanted: 1, least: 1 },
    };
    shard.attach(attach).await.unwrap();
    shard
}

/// Applying these discards takes about a thousand turns, and no I/O.
async fn discard_everything(shard: &Shard) {
    let device = shard.volume(STRIPE).unwrap();
    let session = device.open();
    for tag in 0..SIZE_GIB {
        let op = Op::Discard { offset: tag * GIB, len: GIB };
        device.submit(&session, Request { tag, context: Context::new(Instant::now(), None), op });
        poll_fn(|cx| session.poll_ready(cx)).await;
        session.try_next().unwrap().result.unwrap();
    }
}

/// Keeps a socket readable, and records the most turns that pass before the runtime reports that.
async fn watch_socket(turns: Rc<Cell<u64>>, longest: Rc<Cell<u64>>) {
    let (mut near, far) = UnixStream::pair().unwrap();
    far.set_nonblocking(true).unwrap();
    let far = tokio::net::UnixStream::from_std(far).unwrap();
    loop {
        let sent_at = turns.get();
        near.write_all(b"x").unwrap();
        far.readable().await.unwrap();
        longest.set(longest.get().max(turns.get() - sent_at));
        while far.try_read(&mut [0]).is_ok() {}
    }
}

#[tokio::test]
async fn background_work_without_io_does_not_keep_the_shard_from_its_sockets() {
    let root = tempfile::tempdir().unwrap();
    let handle = serving(root.path().to_owned()).await;
    let run = handle.first().run(|shard| async move {
        discard_everything(&shard).await;
        let [turns, longest] = [(); 2].map(|()| Rc::new(Cell::new(0)));
        let (counted, inner) = (turns.clone(), shard.inner.clone());
        spawn_local(async move {
            loop {
                inner.turned.notified().await;
                counted.update(|it| it + 1);
            }
        });
        let watcher = spawn_local(watch_socket(turns.clone(), longest.clone()));
        while shard.status().disks[0].replicas.iter().any(|it| it.applied_lsn < it.last_lsn) {
            shard.inner.turned.notified().await;
        }
        watcher.abort();
        (turns.get(), longest.get())
    });
    let (turns, longest) = timeout(Duration::from_secs(60), run).await.unwrap().unwrap();
    assert!(turns >= 500, "the discards took only {turns} turns");
    assert!((1..=4).contains(&longest), "a readable socket waited for {longest} turns");
    handle.shutdown().await.unwrap();
}
