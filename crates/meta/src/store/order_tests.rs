//! Tests every order of building a snapshot, installing one, and purging the log, which Raft does
//! in separate tasks. After a power cut at any point, the store must restart with all acknowledged
//! state.

use super::testdisk::{Disk, NODE, create, log_id, open};
use super::{LogStore, MetaStore, StateMachine, testdisk};
use crate::raft::{Entry, LogId, RaftId, Types, Vote};
use openraft::storage::{
    RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _, StorageHelper,
};
use openraft::{EntryPayload, RaftLogReader as _, RaftSnapshotBuilder as _};
use std::time::Duration;

/// The events of a run. Each happens once, in any order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// A local snapshot of the initially applied state finishes building.
    Build,
    /// A leader's snapshot is installed.
    Install,
    /// The log is purged up to the leader's snapshot, and a new entry is appended.
    Purge,
}

use Event::{Build, Install, Purge};

const ORDERS: [[Event; 3]; 6] = [
    [Build, Install, Purge],
    [Build, Purge, Install],
    [Install, Build, Purge],
    [Install, Purge, Build],
    [Purge, Build, Install],
    [Purge, Install, Build],
];

/// The time for an unblocked operation on a busy machine. If it is too short, the test only covers
/// less.
const AWHILE: Duration = Duration::from_millis(100);

fn blank(log_id: LogId) -> Entry {
    Entry { log_id, payload: EntryPayload::Blank }
}

/// Starts the store as openraft does, and returns the last applied index and the last log index.
async fn start(store: MetaStore) -> Result<(u64, u64), String> {
    let mut machine = StateMachine::load(store.clone()).map_err(|error| error.to_string())?;
    let mut log = LogStore::new(store, machine.snapshot_coverage());
    let state = StorageHelper::<Types, _, _>::new(&mut log, &mut machine).get_initial_state().await;
    state.map_err(|error| error.to_string())?;
    let (applied, _) = machine.applied_state().await.unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let (applied, last) = (index(applied), index(last));
    let behind = log.try_get_log_entries(applied + 1..).await.unwrap();
    if behind.len() as u64 != last.saturating_sub(applied) || last < applied {
        return Err(format!("applied {applied}, last {last}, {} between", behind.len()));
    }
    Ok((applied, last))
}

/// A follower with a snapshot at 2 and entries up to 9, of which `applied` are applied, is given
/// a snapshot at `at`.
async fn run(order: [Event; 3], applied: u64, at: LogId, tail: u64, seed: u64) -> usize {
    let what = format!("{order:?}, applied {applied}, installed {at}, log of term {tail}");
    let disk = Disk::new(Vec::new(), seed);
    let store = create(disk.clone());
    let mut machine = StateMachine::load(store.clone()).unwrap();
    let mut log = LogStore::new(store.clone(), machine.snapshot_coverage());
    let term = |index| if index > applied { tail } else { 1 };
    let entries = (0..10).map(|index| blank(log_id(term(index), index)));
    log.blocking_append(entries.clone()).await.unwrap();
    testdisk::apply(&mut machine, entries.clone().take(3)).await;
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    log.save_committed(Some(log_id(1, applied))).await.unwrap();
    // Saving the vote also makes the preceding commit hint durable.
    log.save_vote(&Vote::new(tail, RaftId(NODE))).await.unwrap();
    testdisk::apply(&mut machine, entries.take(applied as usize + 1).skip(3)).await;
    let mut builder = machine.get_snapshot_builder().await;
    disk.0.lock().unwrap().seen.clear();

    let next = log_id(at.leader_id.term.max(tail) + 1, at.index + 1);
    let mut purging = log.clone();
    let mut purge = Box::pin(async move {
        purging.purge(at).await.unwrap();
        purging.blocking_append([blank(next)]).await.unwrap();
    });
    let (mut purged, mut installed) = (false, false);
    let mut checked = 0;
    for event in order {
        match event {
            Build => drop(builder.build_snapshot().await.unwrap()),
            Install => {
                testdisk::install(&mut machine, "installed", at).await;
                installed = true;
            }
            Purge => purged = tokio::time::timeout(AWHILE, &mut purge).await.is_ok(),
        }
        let images = {
            let mut device = disk.0.lock().unwrap();
            let cut = device.cut();
            let mut images = std::mem::take(&mut device.seen);
            images.push(cut);
            images
        };
        let count = images.len();
        for (i, image) in images.into_iter().enumerate() {
            let left = start(open(Disk::new(image, 0))).await;
            let left = left.unwrap_or_else(|error| panic!("{what}, at {event:?}: {error}"));
            // The last image follows the event, so it must contain everything that was
            // acknowledged.
            if i + 1 == count {
                let least = if installed { at.index } else { applied };
                assert!(left.0 >= least, "{what}, after {event:?}: {left:?}");
                assert!(!purged || left.1 == next.index, "{what}, after {event:?}: {left:?}");
            }
            checked += 1;
        }
    }
    if !purged {
        purge.await;
    }
    let end = disk.0.lock().unwrap().cut();
    assert_eq!(start(open(Disk::new(end, 0))).await, Ok((at.index, next.index)), "{what}");
    checked
}

#[tokio::test]
async fn every_order_of_snapshots_and_purges_leaves_a_store_that_starts_again() {
    let mut checked = 0;
    for (seed, order) in (0..).zip(ORDERS) {
        // The snapshot lies beyond the log, within it, or beyond an uncommitted tail of a later
        // term.
        for (at, tail) in [(log_id(3, 20), 1), (log_id(1, 8), 1), (log_id(2, 20), 5)] {
            checked += run(order, 6, at, tail, seed).await;
        }
    }
    assert!(checked > 100, "{checked} images");
}

#[tokio::test]
async fn a_purge_that_waits_for_a_snapshot_fails_when_the_state_machine_is_dropped() {
    let store = create(Disk::new(Vec::new(), 1));
    let machine = StateMachine::load(store.clone()).unwrap();
    let mut log = LogStore::new(store, machine.snapshot_coverage());
    log.blocking_append([blank(log_id(1, 1))]).await.unwrap();
    let purge = tokio::spawn(async move { log.purge(log_id(1, 1)).await });
    drop(machine);
    let error = purge.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("no snapshot covers"), "{error}");
}
