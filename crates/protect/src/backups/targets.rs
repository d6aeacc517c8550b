//! Opens the catalogue's backup targets.

use super::{host::NodeHost, witness::Observations};
use bytes::Bytes;
use holdfast_backup::{
    Credentials, Error, Host as _, Key, Location, ObjectLock, Process, PutMode, Result, Store,
    StoreError, StoreFuture, SystemHost, Target, Throttle,
};
use holdfast_cluster::{
    Cluster,
    security::{Security, volume_keys, wrapping_keys::KEY_OWNER},
};
use holdfast_meta::{BackupTarget, Catalogue, TargetKey, TargetName};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, sync::Arc};

/// The name under which a target's credentials are sealed.
const CREDENTIALS: &str = "credentials";

/// The targets that this node has opened. Cloned handles share the same state.
#[derive(Clone)]
pub(super) struct Targets {
    pub(super) cluster: Cluster,
    host: NodeHost,
    pub(super) security: Arc<Security>,
    opened: Arc<Mutex<BTreeMap<TargetName, Arc<Opened>>>>,
    pub(super) observations: Arc<Observations>,
}

struct Opened {
    record: BackupTarget,
    key: Key,
    store: Arc<dyn Store>,
    throttle: Arc<Throttle>,
}

/// Encrypts credentials and a proxy's URL for the catalogue. A proxy needs feature level 6.
pub(super) fn seal_credentials(
    key: &Key,
    credentials: &Credentials,
    proxy: Option<&str>,
) -> Vec<u8> {
    let json = match proxy {
        None => serde_json::to_vec(credentials),
        Some(proxy) => serde_json::to_vec(&(credentials, proxy)),
    };
    key.seal(CREDENTIALS, SystemHost.random(), &zeroize::Zeroizing::new(json.unwrap_or_default()))
}

fn unseal_credentials(key: &Key, sealed: &[u8]) -> Option<(Credentials, Option<String>)> {
    let json = zeroize::Zeroizing::new(key.unseal(CREDENTIALS, sealed)?);
    let alone = serde_json::from_slice(&json).map(|credentials| (credentials, None));
    alone.or_else(|_| serde_json::from_slice(&json)).ok()
}

impl Targets {
    pub(super) fn new(cluster: Cluster, security: Arc<Security>) -> Self {
        let host = NodeHost::new(cluster.clone());
        Self { cluster, host, security, opened: Arc::default(), observations: Arc::default() }
    }

    /// This process as a writer of targets.
    pub(super) fn process(&self) -> Process {
        self.host.this_process()
    }

    /// Opens a target of the catalogue. It follows later changes of its credentials.
    pub(super) async fn open(&self, name: &TargetName) -> Result<Target> {
        let opened = self.current(name).await?;
        let (name, url) = (name.clone(), &opened.record.url);
        let current = Arc::new(CurrentTarget { targets: self.clone(), name, url: url.clone() });
        let host = Arc::new(self.host.clone());
        Ok(Target::new(url, current.clone(), opened.key.clone(), host).with_witness(current))
    }

    /// Like [`Self::open`], but reads the target's marker. Without that, every object of a directory that
    /// is not mounted would count as lost.
    pub(super) async fn open_checked(&self, name: &TargetName) -> Result<Target> {
        let target = self.open(name).await?;
        target.check().await.map(|()| target)
    }

    /// Opens a target that need not be in the catalogue.
    pub(super) async fn open_record(&self, record: &BackupTarget) -> Result<Target> {
        let (key, store) = self.connect(record).await?;
        Ok(Target::new(&record.url, store, key, Arc::new(SystemHost)))
    }

    /// The rate limit that this node's uploads to a target share.
    pub(super) async fn throttle(&self, name: &TargetName) -> Result<Arc<Throttle>> {
        self.current(name).await.map(|opened| opened.throttle.clone())
    }

    async fn current(&self, name: &TargetName) -> Result<Arc<Opened>> {
        let catalogue = self.cluster.catalogue();
        let record = catalogue.backup_target(name).map_err(|no| Error::Unusable(no.to_string()))?;
        let old = self.opened.lock().get(name).cloned();
        if let Some(opened) = old.clone().filter(|opened| opened.record == *record) {
            return Ok(opened);
        }
        let (key, store) = self.connect(record).await?;
        let throttle = old.map(|old| old.throttle.clone()).unwrap_or_default();
        throttle.set_rate(record.rate_bytes);
        let opened = Arc::new(Opened { record: record.clone(), key, store, throttle });
        let mut all = self.opened.lock();
        all.retain(|name, _| catalogue.backup_target(name).is_ok());
        all.insert(name.clone(), opened.clone());
        Ok(opened)
    }

    async fn connect(&self, record: &BackupTarget) -> Result<(Key, Arc<dyn Store>)> {
        let key = match &record.key {
            TargetKey::Plain(bytes) => Key::new(bytes),
            TargetKey::Wrapped(wrapped) => {
                let unwrapped = volume_keys::unwrap(&self.security, KEY_OWNER, wrapped).await;
                let locked =
                    |cause| Error::Unusable(format!("cannot unwrap the target's key: {cause}"));
                Key::new(&*unwrapped.map_err(locked)?)
            }
        };
        let unreadable = "the target's stored credentials cannot be read; add the target again";
        let unsealed = unseal_credentials(&key, &record.credentials);
        let (credentials, proxy) = unsealed.ok_or_else(|| Error::Unusable(unreadable.into()))?;
        let BackupTarget { url, endpoint, region, ca_certificates, .. } = record.clone();
        let location = Location { url, endpoint, region, ca_certificates, proxy };
        // Opening reads the system's certificates, or a directory that may be on NFS.
        let opened = tokio::task::spawn_blocking(move || location.open(&credentials)).await;
        Ok((key, opened.map_err(|error| Error::Unusable(error.to_string()))??))
    }
}

/// Sends each request with the settings that the catalogue has at that time. Every write of the cluster
/// to one of its targets passes through here. It is also the target's witness.
pub(super) struct CurrentTarget {
    pub(super) targets: Targets,
    pub(super) name: TargetName,
    /// The URL at the time of opening. Requests fail if the name is reused for another URL.
    pub(super) url: String,
}

impl CurrentTarget {
    async fn store(&self) -> std::result::Result<Arc<dyn Store>, StoreError> {
        match self.targets.current(&self.name).await {
            Ok(opened) if opened.record.url == self.url => Ok(opened.store.clone()),
            Ok(_) => Err(StoreError::Refused(format!("backup target {} was removed", self.name))),
            Err(error) => Err(StoreError::Failed(error.to_string())),
        }
    }

    /// Runs a request that changes the store, unless or until the target is read-only.
    fn write<'a>(
        &'a self,
        request: impl Future<Output = std::result::Result<(), StoreError>> + Send + 'a,
    ) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let (name, mut catalogue) = (&self.name, self.targets.cluster.meta.catalogue());
            let is_read_only =
                |it: &Arc<Catalogue>| it.backup_target(name).is_ok_and(|target| target.read_only);
            tokio::select! {
                biased;
                true = async { catalogue.wait_for(is_read_only).await.is_ok() } => {}
                result = request => return result,
            }
            let why =
                format!("backup target {name} is read-only; add it again without --read-only");
            Err(StoreError::Refused(why))
        })
    }
}

#[deny(clippy::missing_trait_methods)]
impl Store for CurrentTarget {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: PutMode) -> StoreFuture<'_, ()> {
        self.write(async move { self.store().await?.put(name, parts, mode).await })
    }

    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes> {
        Box::pin(async move {
            // A download that is read ahead is not polled while earlier ones are written. In a task of
            // its own it continues meanwhile, and the set aborts it when this future is dropped.
            let (store, mut task) = (self.store().await?, tokio::task::JoinSet::new());
            task.spawn(async move { store.get(name, range).await });
            let done = task.join_next().await.and_then(std::result::Result::ok);
            done.unwrap_or_else(|| Err(StoreError::Failed("the node is stopping".to_owned())))
        })
    }

    fn list(&self, directory: String, after: String) -> StoreFuture<'_, Vec<(String, u64)>> {
        Box::pin(async move { self.store().await?.list(directory, after).await })
    }

    fn directories(&self, directory: String) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move { self.store().await?.directories(directory).await })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.write(async move { self.store().await?.delete(names).await })
    }

    fn modified_ms(&self, name: String) -> StoreFuture<'_, Option<u64>> {
        Box::pin(async move { self.store().await?.modified_ms(name).await })
    }

    fn default_lock(&self) -> StoreFuture<'_, Option<ObjectLock>> {
        Box::pin(async move { self.store().await?.default_lock().await })
    }

    fn extend_lock(
        &self,
        name: String,
        lock: ObjectLock,
        until_ms: Range<u64>,
    ) -> StoreFuture<'_, ()> {
        self.write(async move { self.store().await?.extend_lock(name, lock, until_ms).await })
    }
}
