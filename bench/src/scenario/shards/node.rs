//! The data plane of a single node, with two disks and a filled volume on each.

use super::{Result, load};
use holdfast_engine::Encryption;
use holdfast_engine::runtime::{
    AttachVolume, DiskParts, MemberSpec, ReplicaList, ShardHandle, ShardParts,
};
use holdfast_io::{BackendChoice, BufPool, open_disk};
use holdfast_replica::{DiskStore, DiskStoreOptions, FormatOptions, NewVolume, SpareSpace};
use holdfast_types::{ClusterId, Epoch, Generation, HistoryId, NodeId, ReplicaId, VolumeId};
use std::path::{Path, PathBuf};

pub(super) const VOLUMES: [VolumeId; 2] = [VolumeId::from_u128(1), VolumeId::from_u128(2)];
const NODE: NodeId = NodeId::from_u128(1);
/// A node's defaults where memory is plentiful.
const ARENA_BYTES: usize = 128 << 20;

#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) shards: usize,
    /// Each engine runs on the shard of the other volume's disk, as it may after a replica's move.
    pub(super) cross_shard: bool,
}

pub(super) async fn start(dir: &Path, layout: Layout) -> Result<ShardHandle> {
    let builds = (0..layout.shards).map(|shard| {
        let numbers = (shard..VOLUMES.len()).step_by(layout.shards);
        let paths: Vec<_> = numbers.map(|number| dir.join(number.to_string())).collect();
        move || parts(paths)
    });
    let shards = ShardHandle::spawn(builds.collect()).await.map_err(|error| error.to_string())?;
    shards.set_cluster(ClusterId::from_u128(1)).await?;
    let disks = shards.status().await?.disks;
    for (at, volume) in VOLUMES.into_iter().enumerate() {
        let (disk, replica) = (disks[at].disk, ReplicaId::from_u128(at as u128));
        let (history, blocks) = (HistoryId::from_u128(1), load::BLOCKS);
        let new =
            NewVolume { stripe: volume.first_stripe(), replica, history, blocks, encrypted: false };
        shards.create_replica(disk, new).await?;
        shards
            .assign(volume.first_stripe(), Some(disks[at ^ usize::from(layout.cross_shard)].disk))
            .await;
        let members = vec![MemberSpec { replica, node: NODE, disk, voter: true, leaving: false }];
        let attach = AttachVolume {
            bounds: holdfast_types::ProgressBounds::NONE,
            stripe: volume.first_stripe(),
            history,
            epoch: Epoch::new(1),
            size_blocks: blocks,
            logical_block_bytes: 4096,
            read_only: false,
            encryption: Encryption::Plain,
            replicas: ReplicaList { generation: Generation::new(1), members, wanted: 1, least: 1 },
        };
        shards.attach(attach).await?;
        shards.of_volume(volume).run(move |shard| load::fill(shard, volume)).await??;
    }
    Ok(shards)
}

fn parts(paths: Vec<PathBuf>) -> Result<ShardParts> {
    let pool = BufPool::new(ARENA_BYTES);
    let disks = paths.iter().map(|path| open(path, &pool)).collect::<Result<_>>()?;
    let (proposals, _) = tokio::sync::mpsc::channel(1);
    // Disable busy polling, which would count as the CPU time of requests.
    let (lease_ms, shrink_after_ms, poll_us) = (1000, 5000, 0);
    Ok(ShardParts { pool, disks, node: NODE, lease_ms, shrink_after_ms, poll_us, proposals })
}

fn open(path: &Path, pool: &BufPool) -> Result<DiskParts> {
    std::fs::create_dir(path)?;
    let mut disk = open_disk(path, BackendChoice::Auto, std::slice::from_ref(pool))?;
    let format = FormatOptions { segment_bytes: 4 << 20, segments: 16, capacity_bytes: None };
    DiskStore::format(&mut *disk, &format)?;
    let options = DiskStoreOptions {
        unapplied_bytes_max: 4 << 30,
        payload_cache_bytes: ARENA_BYTES as u64 / 8,
        map_cache_bytes: ARENA_BYTES as u64 / 2,
        spare: SpareSpace::default(),
        slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
    };
    let (disk_store, recovery) = DiskStore::open(&mut *disk, pool.clone(), options)?;
    Ok(DiskParts { label: path.display().to_string(), disk, disk_store, recovery, locked_ms: 0 })
}
