//! Reopens the store after simulated power cuts during and after each change. Unsynced writes are
//! kept, lost or torn.

use super::testdisk::{Disk, create, install, log_id, open};
use super::{LogStore, MetaStore, StateMachine, StoreId, key};
use crate::raft::repr::VoteRepr;
use crate::raft::{Entry, Vote};
use holdfast_types::ClusterId;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use openraft::{EntryPayload, RaftLogReader as _};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

const SEEDS: u64 = 6;
const STEPS: usize = 25;

/// What the store holds, or must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StoreContents {
    vote: Option<VoteRepr>,
    log: BTreeMap<u64, u64>,
    purged: Option<u64>,
    cluster: Option<ClusterId>,
    snapshot: Option<String>,
    incarnation: Option<StoreId>,
}

async fn held(store: &MetaStore) -> StoreContents {
    let mut log = LogStore::alone(store.clone());
    let entries = log.try_get_log_entries(0..).await.unwrap();
    let state = log.get_log_state().await.unwrap();
    let mut machine = StateMachine::load(store.clone()).unwrap();
    let snapshot = machine.get_current_snapshot().await.unwrap();
    StoreContents {
        vote: log.read_vote().await.unwrap().map(Into::into),
        log: entries.iter().map(|e| (e.log_id.index, e.log_id.leader_id.term)).collect(),
        purged: state.last_purged_log_id.map(|id| id.index),
        cluster: store.get(key::CLUSTER).unwrap(),
        snapshot: snapshot.map(|snapshot| snapshot.snapshot.id),
        incarnation: Some(store.store_id()),
    }
}

/// Applies one random change to the store and to its expected contents.
async fn step(store: &MetaStore, held: &mut StoreContents, term: u64, random: &mut ChaCha8Rng) {
    let mut log = LogStore::alone(store.clone());
    let last = held.log.keys().next_back().copied().or(held.purged).unwrap_or(0);
    match random.random_range(0..8) {
        0 => {
            let vote = Vote { leader_id: log_id(term, 0).leader_id, committed: random.random() };
            log.save_vote(&vote).await.unwrap();
            held.vote = Some(vote.into());
        }
        1 if held.log.len() > 2 => {
            let since = random.random_range(last - 1..=last);
            let kept = log_id(held.log[&(since - 1)], since - 1);
            log.truncate_after(Some(kept)).await.unwrap();
            held.log.retain(|index, _| *index < since);
        }
        2 if held.log.len() > 2 => {
            let upto = *held.log.keys().nth(1).unwrap();
            log.purge(log_id(held.log[&upto], upto)).await.unwrap();
            held.log.retain(|index, _| *index > upto);
            held.purged = Some(upto);
        }
        3 => {
            let cluster = ClusterId::from_u128(u128::from(term));
            store.put(key::CLUSTER, &cluster).unwrap();
            held.cluster = Some(cluster);
        }
        4 => {
            let mut machine = StateMachine::load(store.clone()).unwrap();
            let id = format!("snapshot {term}");
            install(&mut machine, &id, log_id(term, last + 1)).await;
            held.snapshot = Some(id);
            held.log.clear();
            held.purged = Some(last + 1);
        }
        5 => log.save_committed(Some(log_id(term, last))).await.unwrap(),
        _ => {
            let indices = last + 1..=last + random.random_range(1..4);
            let entry = |index| Entry { log_id: log_id(term, index), payload: EntryPayload::Blank };
            log.blocking_append(indices.clone().map(entry)).await.unwrap();
            held.log.extend(indices.map(|index| (index, term)));
        }
    }
}

#[tokio::test]
async fn changes_are_atomic_and_survive_a_power_cut() {
    let mut checked = 0;
    for seed in 0..SEEDS {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let disk = Disk::new(Vec::new(), seed);
        let store = create(disk.clone());
        let mut now = held(&store).await;
        disk.0.lock().unwrap().seen.clear();
        for term in 1..=STEPS as u64 {
            let before = now.clone();
            step(&store, &mut now, term, &mut random).await;
            assert_eq!(held(&store).await, now, "seed {seed} step {term}");
            let (after, during) = {
                let mut device = disk.0.lock().unwrap();
                (device.cut(), std::mem::take(&mut device.seen))
            };
            let left = held(&open(Disk::new(after, 0))).await;
            assert_eq!(left, now, "seed {seed} step {term}: an acknowledged change was lost");
            for image in during {
                let left = held(&open(Disk::new(image, 0))).await;
                assert!(left == now || left == before, "seed {seed} step {term}: {left:?}");
                checked += 1;
            }
        }
    }
    assert!(checked > 100, "{checked} images");
}
