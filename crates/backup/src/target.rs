//! A target: a store, and the key of everything in it.

use crate::{Error, Host, Key, PutMode, Repository, Result, Store, StoreError, error::Invalid};
use bytes::Bytes;
use holdfast_types::VolumeId;
use std::{ops::Range, sync::Arc};

/// The object that marks a location as a target, and by which a key is checked.
pub(crate) const MARKER: &str = "holdfast-target";
/// The directory of the temporary objects that test a store or read its clock.
pub(crate) const PROBES: &str = "probes";
/// The length of the prefix that identifies which write created an object. It includes an
/// envelope's random salt.
const IDENTIFYING_BYTES: usize = 32;

/// A backup target. Cloned handles share the connection pool.
#[derive(Clone)]
pub struct Target {
    url: Arc<str>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) key: Key,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) witness: Option<Arc<dyn crate::Witness>>,
}

pub(crate) fn missing_marker(url: &str) -> String {
    format!(
        "the object {url}/{MARKER} is missing, so this is not a backup target; check the URL, \
         mount the directory on every node, or run `holdfast backup target add` again"
    )
}

impl Target {
    /// Creates a handle without contacting the store. `url` only names objects in errors.
    #[must_use]
    pub fn new(url: &str, store: Arc<dyn Store>, key: Key, host: Arc<dyn Host>) -> Self {
        Self { url: url.trim_end_matches('/').into(), store, key, host, witness: None }
    }

    /// Tests that the store can be written, listed and deleted from, and that it honours
    /// conditional writes. Then marks the location as a target with this key, unless it is already
    /// marked.
    ///
    /// # Errors
    /// A test fails, or the location is a target with another key.
    pub async fn initialize(&self) -> Result<()> {
        let marker = self.find(MARKER, 0..1024).await?;
        if marker.is_some() {
            self.check().await?;
        }
        let probe = hex::encode(self.host.random());
        let name = format!("{PROBES}/{probe}");
        let tested = self.probe(&name, &probe).await;
        let deleted = self.delete(vec![name]).await;
        tested.and(deleted)?;
        if marker.is_none() {
            // Test the key against an existing root, so that a lost marker is not recreated with a
            // wrong key.
            if let Some(&id) = self.repositories().await?.first() {
                self.repository(id).root().await?;
            }
            let sealed = self.key.seal(MARKER, self.host.random(), &[]);
            self.create(MARKER, vec![sealed.into()]).await?;
        }
        self.check().await
    }

    async fn probe(&self, name: &str, probe: &str) -> Result<()> {
        let write = |text: &'static str| self.create(name, vec![Bytes::from(text)]);
        if !write("the first write").await? || write("the second write").await? {
            return Err(self.unconditional("ignores", "If-None-Match"));
        }
        for after in ["", &probe[..probe.len() - 1]] {
            if !self.list(PROBES, after).await?.iter().any(|(listed, _)| listed == probe) {
                return Err(Error::Unusable(format!(
                    "the store at {} does not list an object that it has just stored; use a store \
                     with strong consistency",
                    self.url
                )));
            }
        }
        Ok(())
    }

    fn unconditional(&self, verb: &str, detail: &str) -> Error {
        Error::Unusable(format!(
            "the store at {} {verb} conditional writes ({detail}), without which two writers could \
             destroy each other's backups; upgrade it, or use another store",
            self.url
        ))
    }

    /// Checks that the location is a target with this key. An NFS directory that is not mounted, for
    /// example, is not.
    ///
    /// # Errors
    /// The location is not such a target, or the store fails.
    pub async fn check(&self) -> Result<()> {
        let Some(marker) = self.find(MARKER, 0..1024).await? else {
            return Err(Error::Unusable(missing_marker(&self.url)));
        };
        self.key.open(MARKER, &marker).map(drop).map_err(|why| self.invalid(MARKER, why))
    }

    /// Lists the ids of the repositories, in order.
    ///
    /// # Errors
    /// The store fails.
    pub async fn repositories(&self) -> Result<Vec<VolumeId>> {
        let listed = self.store.directories("volumes".to_owned()).await;
        let names = listed.map_err(|error| self.failed("volumes", error))?;
        let mut ids: Vec<_> = names.iter().filter_map(|name| name.parse().ok()).collect();
        ids.sort();
        Ok(ids)
    }

    /// The repository with this id, which need not exist yet.
    #[must_use]
    pub fn repository(&self, id: VolumeId) -> Repository {
        Repository::new(self.clone(), id)
    }

    /// Reads a range, or as much of it as the object has.
    pub(crate) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        self.find(name, range).await?.ok_or_else(|| self.failed(name, StoreError::NotFound))
    }

    /// Like [`Self::get`], for an object that need not exist.
    pub(crate) async fn find(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let reads_marker = || self.store.get(MARKER.to_owned(), 0..1);
        match self.store.get(name.to_owned(), range).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(StoreError::NotFound) => Ok(None),
            // Stores give the same answers in an outage, in which the marker fails too.
            Err(StoreError::Unreadable(cause) | StoreError::Denied(cause))
                if name != MARKER && reads_marker().await.is_ok() =>
            {
                self.suspect(name);
                Err(Error::Unreadable(self.url_of(name), cause))
            }
            Err(error) => Err(self.failed(name, error)),
        }
    }

    /// Reads a range that the object must have in full.
    pub(crate) async fn get_exact(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        let bytes = self.get(name, range.clone()).await?;
        match bytes.len() as u64 == range.end - range.start {
            true => Ok(bytes),
            false => Err(self.invalid(name, Invalid::TRUNCATED)),
        }
    }

    /// Creates an object, and returns `false` if another writer has created it. The first bytes
    /// must be unique.
    pub(crate) async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<bool> {
        let first = parts.first().cloned().unwrap_or_default();
        let own = &first[..first.len().min(IDENTIFYING_BYTES)];
        match self.store.put(name.to_owned(), parts, PutMode::Create).await {
            Ok(()) => Ok(true),
            // If the response to a successful create was lost, the retry conflicts with the object
            // that it created. Compare the first bytes to detect that case.
            Err(conflict @ (StoreError::Exists | StoreError::Immutable(_))) => {
                match self.find(name, 0..own.len() as u64).await? {
                    Some(stored) => Ok(stored == own),
                    None => Err(self.failed(name, conflict)),
                }
            }
            Err(StoreError::Unsupported(cause)) => {
                Err(self.unconditional("does not support", &cause))
            }
            Err(error) => Err(self.failed_write(name, error)),
        }
    }

    pub(crate) async fn overwrite(&self, name: &str, parts: Vec<Bytes>) -> Result<()> {
        let put = self.store.put(name.to_owned(), parts, PutMode::Overwrite).await;
        put.map_err(|error| self.failed_write(name, error))
    }

    /// Lists the names and sizes in a directory that sort after `after`, in order.
    pub(crate) async fn list(&self, directory: &str, after: &str) -> Result<Vec<(String, u64)>> {
        let listed = self.store.list(directory.to_owned(), after.to_owned()).await;
        let mut listed = listed.map_err(|error| self.failed_write(directory, error))?;
        listed.retain(|(name, _)| name.as_str() > after);
        listed.sort();
        // In a versioned bucket, SeaweedFS can repeat the name at which a page starts.
        listed.dedup();
        Ok(listed)
    }

    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<()> {
        let Some(first) = names.first().cloned() else { return Ok(()) };
        self.store.delete(names).await.map_err(|error| self.failed_write(&first, error))
    }

    pub(crate) fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    pub(crate) fn failed(&self, name: &str, error: StoreError) -> Error {
        let object = self.url_of(name);
        match error {
            StoreError::NotFound => {
                self.suspect(name);
                Error::Missing(object)
            }
            StoreError::Exists => Error::unreachable(object, "a concurrent write conflicts".into()),
            StoreError::Denied(cause) => Error::Denied(object, cause),
            StoreError::Full(cause) => Error::Full(object, cause),
            StoreError::Refused(why) => Error::Unusable(why),
            StoreError::Immutable(cause) => Error::Unusable(format!(
                "a retention policy or a hold protects {object} ({cause}), but Holdfast must be \
                 able to replace and delete its objects; use a bucket with versioning or soft \
                 delete instead"
            )),
            StoreError::Unconnected(text) => Error::Unreachable(object, text),
            StoreError::Failed(cause)
            | StoreError::Unsupported(cause)
            | StoreError::Unreadable(cause) => Error::unreachable(object, cause),
        }
    }

    /// Converts the error of a write, listing or deletion, for which "not found" means that the
    /// bucket is missing.
    fn failed_write(&self, name: &str, error: StoreError) -> Error {
        match error {
            StoreError::NotFound => {
                Error::unreachable(self.url_of(name), "the bucket does not exist".to_owned())
            }
            error => self.failed(name, error),
        }
    }

    pub(crate) fn invalid(&self, name: &str, why: Invalid) -> Error {
        self.suspect(name);
        let object = self.url_of(name);
        match why {
            Invalid::Damaged(detail) => Error::Damaged { object, detail: detail.to_owned() },
            Invalid::Newer => Error::Newer(object),
            Invalid::OtherKey(needed) => {
                Error::WrongKey { object, needed: hex::encode(needed), given: self.key.id() }
            }
        }
    }
}
