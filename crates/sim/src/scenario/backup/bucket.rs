//! The contents of an object store, and a view of them without latency or faults.

use super::executor::{START_MS, lock};
use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use holdfast_backup::{Host, Key, PutMode, Repository, Store, StoreError, StoreFuture, Target};
use holdfast_types::VolumeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

/// The objects by name.
#[derive(Clone, Default)]
pub struct Objects(pub BTreeMap<String, Bytes>);

impl Objects {
    pub(super) fn put(&mut self, name: &str, data: Bytes, mode: PutMode) -> Result<(), StoreError> {
        if mode == PutMode::Create && self.0.contains_key(name) {
            return Err(StoreError::Exists);
        }
        self.0.insert(name.to_owned(), data);
        Ok(())
    }

    pub(super) fn get(&self, name: &str, range: &Range<u64>) -> Result<Bytes, StoreError> {
        assert!(!range.is_empty(), "S3 refuses an empty range");
        let data = self.0.get(name).ok_or(StoreError::NotFound)?;
        let clamp = |offset: u64| data.len().min(offset as usize);
        Ok(data.slice(clamp(range.start)..clamp(range.end)))
    }

    pub(super) fn list(&self, directory: &str, after: &str) -> Vec<(String, u64)> {
        let (prefix, first) = (format!("{directory}/"), format!("{directory}/{after}\0"));
        let entry = |(name, data): (&String, &Bytes)| {
            Some((name.strip_prefix(&prefix)?.to_owned(), data.len() as u64))
        };
        self.0.range(first..).map_while(entry).collect()
    }
}

/// A private copy of the objects. It records the names that are read.
pub struct View {
    pub(super) objects: Mutex<Objects>,
    pub(super) read: Mutex<BTreeSet<String>>,
    reads_left: Mutex<u64>,
    pub(super) now_ms: Mutex<u64>,
}

impl View {
    /// Creates a view of `objects` whose requests complete immediately.
    #[must_use]
    pub fn new(objects: Objects) -> Arc<Self> {
        let (reads_left, now_ms) = (Mutex::new(u64::MAX), Mutex::new(START_MS));
        Arc::new(Self { objects: Mutex::new(objects), read: Mutex::default(), reads_left, now_ms })
    }

    /// Lets only `reads` further reads succeed.
    pub fn limit_reads(&self, reads: u64) {
        *lock(&self.reads_left) = reads;
    }

    pub(super) fn target(self: &Arc<Self>) -> Target {
        target(self.clone(), self.clone())
    }

    /// Returns the bucket's only repository.
    #[must_use]
    pub fn repository(self: &Arc<Self>) -> Repository {
        repository(self.clone(), self.clone())
    }
}

fn target(store: Arc<dyn Store>, host: Arc<dyn Host>) -> Target {
    Target::new("sim:", store, Key::new(&[7; 32]), host)
}

pub(super) fn repository(store: Arc<dyn Store>, host: Arc<dyn Host>) -> Repository {
    target(store, host).repository(VolumeId::from_u128(1))
}

impl Store for View {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: PutMode) -> StoreFuture<'_, ()> {
        Box::pin(ready(lock(&self.objects).put(&name, parts.concat().into(), mode)))
    }

    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes> {
        let mut left = lock(&self.reads_left);
        if *left == 0 {
            return Box::pin(ready(Err(StoreError::Failed("too many reads".to_owned()))));
        }
        *left -= 1;
        let found = lock(&self.objects).get(&name, &range);
        lock(&self.read).insert(name);
        Box::pin(ready(found))
    }

    fn list(&self, directory: String, after: String) -> StoreFuture<'_, Vec<(String, u64)>> {
        Box::pin(ready(Ok(lock(&self.objects).list(&directory, &after))))
    }

    fn directories(&self, _: String) -> StoreFuture<'_, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        lock(&self.objects).0.retain(|name, _| !names.contains(name));
        Box::pin(ready(Ok(())))
    }
}

impl Host for View {
    fn now_ms(&self) -> u64 {
        *lock(&self.now_ms)
    }

    fn monotonic_ms(&self) -> u64 {
        0
    }

    fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    fn random(&self) -> [u8; 16] {
        [0; 16]
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}
