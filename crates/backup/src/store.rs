//! The operations that Holdfast needs from an object store.

mod adapter;
mod location;
mod s3_locks;
mod transport;

pub use location::{Credentials, Location};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::ops::Range;

/// The result of a request. After an error, a change may or may not have taken effect.
pub type StoreFuture<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// An object store whose reads and listings show every completed write. Names are relative to the
/// target's URL.
pub trait Store: Send + Sync {
    /// Stores the concatenation of `parts`, atomically and durably.
    fn put(&self, name: String, parts: Vec<Bytes>, mode: PutMode) -> StoreFuture<'_, ()>;
    /// Reads a non-empty range, or as much of it as the object has.
    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes>;
    /// Lists the names and sizes of the objects in `directory` that sort after `directory/after`,
    /// in any order. The names do not include the directory.
    fn list(&self, directory: String, after: String) -> StoreFuture<'_, Vec<(String, u64)>>;
    /// Lists the names of the directories in `directory`.
    fn directories(&self, directory: String) -> StoreFuture<'_, Vec<String>>;
    /// Deletes the objects, and ignores any that do not exist.
    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()>;
    /// The time at which an object was written, by the store's own clock, if it has one.
    fn modified_ms(&self, _name: String) -> StoreFuture<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }
    /// The lock that the store gives to new objects, if there is one that can be extended.
    fn default_lock(&self) -> StoreFuture<'_, Option<ObjectLock>> {
        Box::pin(async { Ok(None) })
    }
    /// Extends an object's lock to `_until_ms.end`, unless the lock already lasts until
    /// `_until_ms.start`.
    fn extend_lock(
        &self,
        _name: String,
        _lock: ObjectLock,
        _until_ms: Range<u64>,
    ) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// A bucket's default retention under S3 Object Lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectLock {
    /// Whether the mode is `COMPLIANCE`, and not `GOVERNANCE`.
    pub is_compliance: bool,
    /// For how long a new object cannot be deleted.
    pub days: u32,
}

/// What a write does if its object exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutMode {
    /// The write fails with [`StoreError::Exists`].
    Create,
    /// The write replaces the object.
    Overwrite,
}

/// Why a request failed. The texts hold no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreError {
    /// The object does not exist.
    NotFound,
    /// The object exists, or a concurrent request is creating it.
    Exists,
    /// The credentials are wrong, have expired, or lack a permission.
    Denied(String),
    /// The store answered with an error that, for a read, may concern this object alone.
    Unreadable(String),
    /// A retention policy or a hold keeps the object from being replaced or deleted.
    Immutable(String),
    /// The store has no free space.
    Full(String),
    /// The cluster did not send the request. The text states the cause and the remedy.
    Refused(String),
    /// The store does not implement the request, or one of its headers.
    Unsupported(String),
    /// No connection could be opened. The text states the failed step and the remedy.
    Unconnected(String),
    /// Any other failure.
    Failed(String),
}
