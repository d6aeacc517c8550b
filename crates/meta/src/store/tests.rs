//! openraft's storage test suite, and tests of opening a store.

use super::{LogStore, MetaStore, StateMachine, key};
use crate::MetaError;
use crate::raft::Types;
use holdfast_types::NodeId;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

const NODE: NodeId = NodeId::from_u128(1);

struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let store = MetaStore::open(dir.path(), NODE).unwrap();
        let machine = StateMachine::load(store.clone()).unwrap();
        // The suite purges logs that no snapshot covers, which Raft never does.
        Ok((dir, LogStore::alone(store), machine))
    }
}

#[tokio::test]
async fn the_store_passes_openrafts_suite() {
    Suite::test_all(Builder).await.unwrap();
}

#[test]
fn a_store_belongs_to_one_node_and_one_process() {
    let dir = tempfile::tempdir().unwrap();
    let store = MetaStore::open(dir.path(), NODE).unwrap();
    let Err(MetaError::Store { cause, .. }) = MetaStore::open(dir.path(), NODE) else {
        panic!("the store was opened twice")
    };
    assert!(cause.contains("another process"), "{cause}");
    store.put(key::CLUSTER, &7_u64).unwrap();
    store.close();
    assert!(store.get::<u64>(key::CLUSTER).is_err(), "a closed store must refuse reads");
    let other = NodeId::from_u128(2);
    let Err(MetaError::OtherNode { held, .. }) = MetaStore::open(dir.path(), other) else {
        panic!("another node opened the store")
    };
    assert_eq!(held, NODE);
    let store = MetaStore::open(dir.path(), NODE).unwrap();
    assert_eq!(store.get::<u64>(key::CLUSTER).unwrap(), Some(7));
}

#[test]
fn a_partially_created_store_is_recreated() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("meta.redb.new"), b"half").unwrap();
    MetaStore::open(dir.path(), NODE).unwrap();
}

#[test]
fn a_foreign_file_is_refused_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("meta.redb"), b"something else").unwrap();
    let Err(error) = MetaStore::open(dir.path(), NODE) else {
        panic!("a foreign file was opened as a store")
    };
    assert!(error.to_string().contains("meta.redb"), "{error}");
}

#[test]
fn a_zeroed_page_of_a_closed_store_is_reported_or_unused() {
    let dir = tempfile::tempdir().unwrap();
    let store = MetaStore::open(dir.path(), NODE).unwrap();
    store.put(key::CLUSTER, &7_u64).unwrap();
    store.close();
    let path = dir.path().join("meta.redb");
    let intact = std::fs::read(&path).unwrap();
    let mut reported = 0;
    for (page, _) in intact.chunks(4096).enumerate().filter(|(_, it)| it[0] != 0) {
        let mut bytes = intact.clone();
        bytes[page * 4096..][..4096].fill(0);
        std::fs::write(&path, bytes).unwrap();
        match MetaStore::open(dir.path(), NODE) {
            Ok(store) => {
                assert_eq!(store.get::<u64>(key::CLUSTER).unwrap(), Some(7));
                store.close();
            }
            Err(MetaError::Damaged { .. }) => reported += 1,
            Err(error) => panic!("page {page}: {error}"),
        }
    }
    assert!(reported > 1);
}
