//! Caches a value extracted from each Kubernetes object of one kind, using list and watch requests.

use crate::Error;
use kube::{
    Api, Resource, ResourceExt as _,
    api::{ListParams, WatchEvent, WatchParams},
};
use serde::de::DeserializeOwned;
use std::{cell::RefCell, collections::BTreeMap, fmt::Debug, pin::pin, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;

/// The server-side timeout of a watch, in seconds.
const WATCH_S: u32 = 60;
/// A watch that the server has not ended within this time is treated as a dead connection.
const WATCH_MAX: Duration = Duration::from_secs(WATCH_S as u64 + 10);
/// The delay between two watches, and before a failed list is retried.
const PAUSE: Duration = Duration::from_millis(500);

/// Maps each object's name to its extracted value and the time when that value was first seen. The
/// cache is cleared when a list request fails.
pub(crate) struct WatchCache<T> {
    entries: RefCell<BTreeMap<String, Entry<T>>>,
    selector: &'static str,
}

struct Entry<T> {
    value: T,
    since: Instant,
    /// This process has seen an earlier value.
    has_changed: bool,
}

impl<T: Clone + PartialEq> WatchCache<T> {
    pub(crate) fn new() -> Self {
        Self::selecting("")
    }

    /// A cache of only the objects that match a label selector.
    pub(crate) fn selecting(selector: &'static str) -> Self {
        Self { entries: RefCell::default(), selector }
    }

    pub(crate) fn get(&self, name: &str) -> Option<(T, Instant)> {
        self.entries.borrow().get(name).map(|entry| (entry.value.clone(), entry.since))
    }

    pub(crate) fn has_changed(&self, name: &str) -> bool {
        self.entries.borrow().get(name).is_some_and(|entry| entry.has_changed)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.entries.borrow().keys().cloned().collect()
    }

    /// Records an object's current value. `None` removes an object that is deleted or irrelevant.
    pub(crate) fn note(&self, name: String, now: Option<T>) {
        let mut all = self.entries.borrow_mut();
        match now {
            Some(now) if all.get(&name).is_some_and(|before| before.value == now) => {}
            Some(value) => {
                let has_changed = all.contains_key(&name);
                all.insert(name, Entry { value, since: Instant::now(), has_changed });
            }
            None => drop(all.remove(&name)),
        }
    }

    pub(crate) async fn run<K>(&self, api: Api<K>, of: fn(&K) -> Option<T>) -> !
    where
        K: Resource + Clone + DeserializeOwned + Debug,
    {
        loop {
            let list = async || {
                let listed = api.list(&ListParams::default().labels(self.selector)).await;
                listed.inspect_err(|_| self.entries.borrow_mut().clear()).map_err(Error::from)
            };
            let all = crate::persist(PAUSE, list).await;
            self.entries
                .borrow_mut()
                .retain(|name, _| all.iter().any(|it| it.meta().name.as_ref() == Some(name)));
            all.iter().for_each(|it| self.note(it.name_any(), of(it)));
            let mut version = all.metadata.resource_version;
            while let Some(from) = version {
                version = timeout(WATCH_MAX, self.watch(&api, of, from)).await.ok().flatten();
                sleep(PAUSE).await;
            }
        }
    }

    /// Runs one watch, and returns the resource version at which to resume. `None` means that the
    /// watch failed and the caller must list the objects again.
    async fn watch<K>(
        &self,
        api: &Api<K>,
        of: fn(&K) -> Option<T>,
        mut version: String,
    ) -> Option<String>
    where
        K: Resource + Clone + DeserializeOwned + Debug,
    {
        let log_error = |error: &kube::Error| tracing::debug!(%error, "a Kubernetes watch failed");
        let params = WatchParams::default().labels(self.selector).timeout(WATCH_S);
        let events = api.watch(&params, &version).await;
        let mut events = pin!(events.inspect_err(log_error).ok()?);
        while let Some(event) = events.next().await {
            version = match event.inspect_err(log_error).ok()? {
                WatchEvent::Added(it) | WatchEvent::Modified(it) => {
                    self.note(it.name_any(), of(&it));
                    it.resource_version()?
                }
                WatchEvent::Deleted(it) => {
                    self.note(it.name_any(), None);
                    it.resource_version()?
                }
                WatchEvent::Bookmark(mark) => mark.metadata.resource_version,
                WatchEvent::Error(_) => return None,
            };
        }
        Some(version)
    }
}
