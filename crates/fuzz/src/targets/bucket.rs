//! An object store in memory, whose requests complete at once.

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use holdfast_backup::{Host, Key, PutMode, Repository, Store, StoreError, StoreFuture, Target};
use holdfast_types::VolumeId;
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

const NOW_MS: u64 = 1_800_000_000_000;

pub(super) struct Bucket {
    objects: Mutex<BTreeMap<String, Bytes>>,
    reads_left: AtomicU64,
}

impl Bucket {
    pub(super) fn new(objects: impl IntoIterator<Item = (String, Bytes)>) -> Arc<Self> {
        Arc::new(Self {
            objects: Mutex::new(objects.into_iter().collect()),
            reads_left: u64::MAX.into(),
        })
    }

    /// Lets only `reads` further reads succeed.
    pub(super) fn limit_reads(&self, reads: u64) {
        self.reads_left.store(reads, Relaxed);
    }

    /// Returns the bucket's only repository.
    pub(super) fn repository(self: &Arc<Self>) -> Repository {
        Target::new("sim:", self.clone(), Key::new(&[7; 32]), self.clone())
            .repository(VolumeId::from_u128(1))
    }

    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        assert!(!range.is_empty(), "S3 refuses an empty range");
        let counted = self.reads_left.try_update(Relaxed, Relaxed, |it| it.checked_sub(1));
        counted.map_err(|_| StoreError::Failed("too many reads".to_owned()))?;
        let data = self.objects().get(name).cloned().ok_or(StoreError::NotFound)?;
        let clamp = |offset: u64| data.len().min(offset as usize);
        Ok(data.slice(clamp(range.start)..clamp(range.end)))
    }
}

impl Store for Bucket {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: PutMode) -> StoreFuture<'_, ()> {
        let mut objects = self.objects();
        if mode == PutMode::Create && objects.contains_key(&name) {
            return Box::pin(ready(Err(StoreError::Exists)));
        }
        objects.insert(name, parts.concat().into());
        Box::pin(ready(Ok(())))
    }

    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes> {
        Box::pin(ready(self.read(&name, range)))
    }

    fn list(&self, directory: String, after: String) -> StoreFuture<'_, Vec<(String, u64)>> {
        let (prefix, first) = (format!("{directory}/"), format!("{directory}/{after}\0"));
        let entry = |(name, data): (&String, &Bytes)| {
            Some((name.strip_prefix(&prefix)?.to_owned(), data.len() as u64))
        };
        Box::pin(ready(Ok(self.objects().range(first..).map_while(entry).collect())))
    }

    fn directories(&self, _: String) -> StoreFuture<'_, Vec<String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.objects().retain(|name, _| !names.contains(name));
        Box::pin(ready(Ok(())))
    }
}

impl Host for Bucket {
    fn now_ms(&self) -> u64 {
        NOW_MS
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

/// Runs a future that waits only for a [`Bucket`].
pub(super) fn run_now<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut cx) = (pin!(future), Context::from_waker(Waker::noop()));
    for _ in 0..1_000_000 {
        if let Poll::Ready(output) = future.as_mut().poll(&mut cx) {
            return output;
        }
    }
    panic!("a future that has nothing to wait for does not complete")
}
