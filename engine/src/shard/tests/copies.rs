//! Tests with local replicas. A node has two replicas of a volume if an old disk returns after it
//! was replaced.

use super::*;
use holdfast_io::{BackendChoice, Disk, open_disk};
use holdfast_replica::{DiskStore, DiskStoreOptions, FormatOptions, NewVolume};
use holdfast_types::StripeId;
use holdfast_wire::peer::LeaseRenewal;
use std::path::Path;

const SHARED: StripeId = StripeId::from_u128(8);

fn add_disk(rig: &mut TestShard, dir: &Path) -> DiskId {
    let mut disk: Box<dyn Disk> = open_disk(dir, BackendChoice::Threads, &[]).unwrap();
    let format =
        FormatOptions { segment_bytes: 1 << 20, segments: 4, capacity_bytes: Some(64 << 20) };
    DiskStore::format(&mut *disk, &format).unwrap();
    let options = DiskStoreOptions::new(1 << 20, 1 << 20, 1 << 20);
    let (disk_store, _) = DiskStore::open(&mut *disk, BufPool::new(0), options).unwrap();
    let id = disk_store.disk_id();
    rig.core.add_disk(disk_store, 0);
    rig.io.disks.push(disk);
    id
}

/// Runs turns until the call `tag` completes.
fn wait(rig: &mut TestShard, tag: Tag) {
    while !rig.io.called.contains(&tag) {
        rig.turn(1);
        let mut done = Vec::new();
        for at in 0..rig.io.disks.len() {
            rig.io.disks[at].wait(&mut done);
            rig.core.complete(DiskIndex(at), &mut done);
        }
    }
}

#[test]
fn a_promise_survives_the_deletion_of_a_replica_on_another_shard() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let granter = SharedGranter::new(ME, LEASE_MS, 0);
    let mut rigs = [TestShard::among(1, granter.clone()), TestShard::among(1, granter)];
    let disks = [0, 1].map(|shard| add_disk(&mut rigs[shard], dirs[shard].path()));
    let history = HistoryId::from_u128(2);
    for ((rig, disk), copy) in rigs.iter_mut().zip(disks).zip(1..) {
        let replica = ReplicaId::from_u128(copy);
        let new = NewVolume { stripe: SHARED, replica, history, blocks: 64, encrypted: false };
        let tag = rig.core.create_replica(disk, &new).unwrap();
        wait(rig, tag);
    }
    let [mut rig, mut other] = rigs;
    let (stays, epoch) = (ReplicaId::from_u128(2), Epoch::new(5));
    let next = HistoryId::from_u128(3);
    let tag = other.core.begin_history(disks[1], (SHARED, stays), epoch, next, 1).unwrap();
    wait(&mut other, tag);
    let tag = rig.core.delete_replica(disks[0], SHARED, 1).unwrap();
    wait(&mut rig, tag);
    let grant = rig.core.grant(2, node(1), &LeaseRenewal { seq: 1, confirmed: Vec::new() });
    assert_eq!(grant.fenced, [(SHARED, epoch)], "an older engine there gets no lease");
}

#[test]
fn an_engine_finds_a_local_replica_that_is_created_after_it_joined() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = TestShard::new();
    let disk = add_disk(&mut rig, dir.path());
    let replica = ReplicaId::from_u128(9);
    let mut members: Vec<_> = rig.core.remotes(rig.attached_volume).map(|(_, it)| it).collect();
    members.push(MemberSpec { replica, node: ME, disk, voter: false, leaving: false });
    let replicas = ReplicaList { generation: Generation::new(2), members, wanted: 7, least: 1 };
    rig.core.set_replicas(rig.attached_volume, &replicas);
    let found =
        |rig: &TestShard| rig.core.attached_volumes.of(VOLUME).unwrap().member_at(DiskIndex(0));
    assert_eq!(found(&rig), None);
    let history = HistoryId::from_u128(2);
    let new = NewVolume { stripe: VOLUME, replica, history, blocks: 64, encrypted: false };
    let tag = rig.core.create_replica(disk, &new).unwrap();
    wait(&mut rig, tag);
    assert_eq!(found(&rig), Some(MemberId(3)));
    rig.core.remove_disk(disk, 2);
    assert_eq!(found(&rig), None);
}
