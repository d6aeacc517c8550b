//! Three shards that replicate one volume over TCP and serve it over NBD. There is no control
//! plane, so every heap allocation on their threads comes from the data path.

use holdfast_block::BlockDevice as _;
use holdfast_engine::runtime::{
    AttachVolume, DiskParts, MemberSpec, MemberState, ReplicaList, ShardHandle, ShardParts,
};
use holdfast_frontend::{
    Export, Exports,
    nbd::{self, Connections, HandshakeLimits},
};
use holdfast_io::{
    BackendChoice, BootClock, BufPool, Clock as _, counting_allocator,
    net::{Address, Listener},
    open_disk,
};
use holdfast_link::greeting;
use holdfast_replica::{
    DiskStore, DiskStoreError, DiskStoreOptions, FormatOptions, NewVolume, SpareSpace,
};
use holdfast_testkit::Wait;
use holdfast_types::{
    BLOCK_BYTES, ClusterId, DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, VolumeId,
};
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::sleep};

pub(crate) const NODES: usize = 3;
pub(crate) const NAME: &str = "demo";
pub(crate) const SIZE_BYTES: u64 = 64 << 20;
const VOLUME: VolumeId = VolumeId::from_u128(7);
const CLUSTER: ClusterId = ClusterId::from_u128(1);
const HISTORY: HistoryId = HistoryId::from_u128(9);
const MAX_WAIT: Duration = Duration::from_secs(40);
/// A wait that exceeds the delay between the last write and the apply pass that follows it.
const QUIET: Duration = Duration::from_millis(300);

fn node(n: usize) -> NodeId {
    NodeId::from_u128(100 + n as u128)
}

fn replica(n: usize) -> ReplicaId {
    ReplicaId::from_u128(200 + n as u128)
}

/// Three shards, of which the first runs the engine.
pub(crate) struct Cluster {
    dir: TempDir,
    shards: Vec<ShardHandle>,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let (mut shards, mut peers) = (Vec::new(), Vec::new());
        for n in 0..NODES {
            let root = dir.path().join(format!("disk{n}"));
            std::fs::create_dir(&root).unwrap();
            let shard = ShardHandle::spawn(vec![move || open(&root, n)]).await.unwrap();
            shard.set_cluster(CLUSTER).await.unwrap();
            let listener = Listener::bind(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
            peers.push((node(n), listener.local_addr().to_string()));
            tokio::spawn(accept(listener, shard.clone(), n));
            shards.push(shard);
        }
        let mut members = Vec::new();
        for (n, shard) in shards.iter().enumerate() {
            shard.set_peers(peers.clone()).await.unwrap();
            let disk = shard.status().await.unwrap().disks[0].disk;
            let blocks = SIZE_BYTES / BLOCK_BYTES as u64;
            let new = NewVolume {
                volume: VOLUME,
                replica: replica(n),
                history: HISTORY,
                blocks,
                encrypted: false,
            };
            shard.create_replica(disk, new).await.unwrap();
            members.push(member(n, disk));
        }
        let cluster = Self { dir, shards };
        cluster.shards[0].attach(attach(members)).await.unwrap();
        cluster.until_level().await;
        let listener = Listener::bind(&Address::Unix(cluster.socket())).await.unwrap();
        tokio::spawn(serve(listener, cluster.shards[0].clone()));
        cluster
    }

    /// The path of the NBD socket.
    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("nbd.sock")
    }

    /// Waits until all replicas are in sync.
    pub(crate) async fn until_level(&self) {
        let attempt = async || {
            let status = self.shards[0].status().await.unwrap().volumes.remove(0);
            let streams = |state| matches!(state, MemberState::Streaming);
            let level =
                status.members.iter().all(|m| streams(m.state) && m.matched == status.last_lsn);
            if level { Ok(()) } else { Err(status) }
        };
        Wait::new(MAX_WAIT, 20).until_ok("level replicas", attempt).await;
    }

    /// Waits until no shard allocates for a while, apart from the cost of reading its counter.
    pub(crate) async fn until_quiet(&self) {
        let began = Instant::now();
        loop {
            let (first, second) = (self.taken().await, self.taken().await);
            sleep(QUIET).await;
            let third = self.taken().await;
            if (0..NODES).all(|n| third[n] - second[n] <= second[n] - first[n]) {
                return;
            }
            assert!(began.elapsed() < MAX_WAIT, "{first:?} {second:?} {third:?}");
        }
    }

    /// The allocation count of each shard's thread, including the cost of this call.
    pub(crate) async fn taken(&self) -> [u64; NODES] {
        let mut all = [0; NODES];
        for (taken, shard) in all.iter_mut().zip(&self.shards) {
            *taken = shard.first().run(|_| async { counting_allocator::taken() }).await.unwrap();
        }
        all
    }

    /// Makes every shard print the origins of its next `count` allocations.
    pub(crate) async fn show(&self, count: u32) {
        for shard in &self.shards {
            shard
                .first()
                .run(move |_| async move { counting_allocator::show(count) })
                .await
                .unwrap();
        }
    }

    pub(crate) async fn stop(self) {
        for shard in &self.shards {
            shard.shutdown().await.unwrap();
        }
    }
}

fn member(n: usize, disk: DiskId) -> MemberSpec {
    MemberSpec { replica: replica(n), node: node(n), disk, voter: true, leaving: false }
}

fn attach(members: Vec<MemberSpec>) -> AttachVolume {
    AttachVolume {
        volume: VOLUME,
        history: HISTORY,
        epoch: Epoch::new(1),
        size_blocks: SIZE_BYTES / BLOCK_BYTES as u64,
        logical_block_bytes: 512,
        encryption: holdfast_engine::Encryption::Plain,
        read_only: false,
        replicas: ReplicaList { generation: Generation::new(1), members, wanted: 7, least: 1 },
    }
}

/// Opens a disk with a small log, so that the measurement includes apply passes and checkpoints.
fn open(root: &Path, n: usize) -> Result<ShardParts, DiskStoreError> {
    let pool = BufPool::new(64 << 20);
    let mut disk = open_disk(root, BackendChoice::Auto, std::slice::from_ref(&pool)).unwrap();
    let format = FormatOptions { segment_bytes: 4 << 20, segments: 16, capacity_bytes: None };
    DiskStore::format(&mut *disk, &format)?;
    let options = DiskStoreOptions {
        unapplied_bytes_max: 16 << 20,
        payload_cache_bytes: 8 << 20,
        map_cache_bytes: 4 << 20,
        spare: SpareSpace::default(),
        slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
    };
    let (disk_store, recovery) = DiskStore::open(&mut *disk, pool.clone(), options)?;
    let label = root.display().to_string();
    // The replica set never changes, so nothing is proposed.
    let (proposals, _) = mpsc::channel(1);
    Ok(ShardParts {
        pool,
        disks: vec![DiskParts {
            label,
            disk,
            disk_store,
            recovery,
            locked_ms: BootClock::default().now_ms(),
        }],
        node: node(n),
        lease_ms: 3000,
        shrink_after_ms: 60_000,
        poll_us: 50,
        proposals,
    })
}

/// Accepts peer connections, as a node would.
async fn accept(listener: Listener, shard: ShardHandle, n: usize) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let shard = shard.clone();
        tokio::spawn(async move {
            let Ok(hello) = greeting::hello(&mut stream).await else { return };
            greeting::check(&hello, node(n), Some(CLUSTER)).unwrap();
            let _ = shard.accept(stream.detach(), hello).await;
        });
    }
}

struct One(Export);

impl Exports for One {
    fn list(&self) -> Vec<Export> {
        vec![self.0.clone()]
    }
}

/// Serves NBD clients, as a node would.
async fn serve(listener: Listener, shard: ShardHandle) {
    let geometry =
        shard.first().run(|shard| async move { shard.volume(VOLUME).unwrap().geometry() });
    let (name, description) = (NAME.to_owned(), String::new());
    let exports = One(Export { name, description, geometry: geometry.await.unwrap() });
    while let Ok((mut stream, _)) = listener.accept().await {
        let negotiated =
            nbd::negotiate(&mut stream, &exports, &HandshakeLimits::default()).await.unwrap();
        let socket = stream.detach();
        let serving = shard.first().spawn(move |shard| async move {
            let (stream, device) = (socket.attach().unwrap(), shard.volume(VOLUME).unwrap());
            let connections = Connections::new();
            nbd::serve(stream, negotiated, device, &connections, shard.pool()).await;
        });
        serving.await.unwrap();
    }
}
