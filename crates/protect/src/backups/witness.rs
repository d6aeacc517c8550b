//! Records what this node's readers and writers observe in the cluster's stored volumes.

use super::{Backups, lines, listings, targets::CurrentTarget};
use holdfast_backup::{Owner, Promotion, Root, Seen, Witness};
use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_meta::{BackupCheck, BackupListing, Catalogue, TargetName, Volume};
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// The catalogue's record of a running log's end may lag by this many objects, or about ten minutes
/// of writes. The loss of a newer object is still detected, as a gap in the listing, once the next
/// object is shipped.
const LOG_OBJECTS_UNSTORED_MAX: u64 = 150;
/// The maximum number of suspect objects that are remembered per stored volume.
const SUSPECTS_MAX: usize = 1000;
/// The retry interval for a report that the catalogue has not accepted.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A target and a stored volume in it.
pub(super) type Key = (TargetName, VolumeId);

/// This node's observations of stored volumes.
#[derive(Default)]
pub(super) struct Observations {
    /// The observations that are not yet in the catalogue, with the URL that the target had.
    seen: Mutex<BTreeMap<Key, (String, Seen)>>,
    /// Likewise for the listing of the newest root.
    pub(super) listings: Mutex<BTreeMap<Key, (String, BackupListing)>>,
    has_news: Arc<Notify>,
    /// What the comparisons of lines remember, and the number of a root that the leader has compared.
    pub(super) lines: Mutex<BTreeMap<Key, lines::Memory>>,
    pub(super) compared: Mutex<BTreeMap<Key, u64>>,
    /// The stored volumes that need a check, with the objects that it should read.
    pub(super) wanted: Mutex<BTreeMap<Key, BTreeSet<String>>>,
    /// Recent suspects. A reader that keeps retrying must not cause a check each time.
    pub(super) suspected: Mutex<BTreeMap<Key, BTreeSet<String>>>,
}

/// The volume of this cluster that writes to a stored volume.
pub(super) fn writer_of<'a>(
    catalogue: &'a Catalogue,
    target: &TargetName,
    id: VolumeId,
) -> Option<&'a Volume> {
    let writes = |it: &&Volume| !it.is_standby() && it.repository(target) == id;
    catalogue.volume(id).filter(writes).or_else(|| catalogue.volumes_with_backups().find(writes))
}

/// The volume that an observation made at `url` concerns, unless the target has moved since.
pub(super) fn observed<'a>(catalogue: &'a Catalogue, key: &Key, url: &str) -> Option<&'a Volume> {
    catalogue.backup_target(&key.0).ok().filter(|it| it.url == url)?;
    writer_of(catalogue, &key.0, key.1)
}

fn stored(volume: &Volume, target: &TargetName) -> Seen {
    let decode = |it: &BackupCheck| Seen {
        root: it.root,
        log: serde_json::from_str(&it.log.1).ok(),
        promotion: serde_json::from_str(&it.promotion.1).ok(),
    };
    volume.backup_check(target).map(decode).unwrap_or_default()
}

/// Converts `seen` to a report for the catalogue.
pub(super) fn report(repository: VolumeId, seen: Seen) -> BackupCheck {
    BackupCheck {
        repository,
        root: seen.root,
        log: (seen.log_next(), serde_json::json!(seen.log).to_string()),
        promotion: (Promotion::rank(seen.promotion), serde_json::json!(seen.promotion).to_string()),
        ..BackupCheck::default()
    }
}

fn needs_storing(seen: Seen, stored: Seen) -> bool {
    let allowed = if seen.has_stopped() { 0 } else { LOG_OBJECTS_UNSTORED_MAX };
    seen.root > stored.root
        || seen.log_next() > stored.log_next() + allowed
        || Promotion::rank(seen.promotion) > Promotion::rank(stored.promotion)
}

impl CurrentTarget {
    /// Requests a check, unless this node has recently requested one.
    fn want_check(&self, id: VolumeId) {
        let (key, observations) = ((self.name.clone(), id), &self.targets.observations);
        if let Entry::Vacant(recent) = observations.suspected.lock().entry(key.clone()) {
            recent.insert(BTreeSet::new());
            observations.wanted.lock().entry(key).or_default();
        }
    }

    /// The catalogue's record, if a volume of this cluster writes to the stored volume.
    fn stored(&self, id: VolumeId) -> Option<Seen> {
        let catalogue = self.targets.cluster.catalogue();
        writer_of(&catalogue, &self.name, id).map(|it| stored(it, &self.name))
    }
}

impl Witness for CurrentTarget {
    fn seen(&self, id: VolumeId) -> Seen {
        let own = self.targets.observations.seen.lock().get(&(self.name.clone(), id)).cloned();
        let own = own.filter(|(url, _)| *url == self.url).unwrap_or_default().1;
        self.stored(id).map(|stored| stored.merge(own)).unwrap_or_default()
    }

    fn saw(&self, id: VolumeId, seen: Seen) {
        let Some(stored) = self.stored(id).filter(|it| it.merge(seen) != *it) else { return };
        let mut all = self.targets.observations.seen.lock();
        let own = all.entry((self.name.clone(), id)).or_default();
        *own = (self.url.clone(), if own.0 == self.url { own.1.merge(seen) } else { seen });
        if needs_storing(seen, stored) {
            self.targets.observations.has_news.notify_one();
        }
    }

    fn saw_root(&self, id: VolumeId, number: u64, root: &Root) {
        let catalogue = self.targets.cluster.catalogue();
        let Some(volume) = writer_of(&catalogue, &self.name, id) else { return };
        // Readers avoid recorded damage, so they suspect nothing. The catalogue does not know of it
        // if another cluster recorded it, or if the catalogue was recovered from an older export.
        let is_unaware = |it: &BackupCheck| it.damage.1.is_none() && it.damage.0 < number;
        if root.records_damage() && volume.backup_check(&self.name).is_none_or(is_unaware) {
            self.want_check(id);
        }
        let cluster = self.targets.cluster.meta.cluster().unwrap_or_default();
        let owner = Owner { cluster, volume: volume.id };
        let listing = listings::derive(volume.backup_history(), owner, id, number, root);
        if !catalogue.derives_backup_reports() || !volume.is_new_listing(&self.name, listing) {
            return;
        }
        let (key, mut all) = ((self.name.clone(), id), self.targets.observations.listings.lock());
        if all.get(&key).is_none_or(|(url, other)| *url != self.url || other.root <= number) {
            all.insert(key, (self.url.clone(), listing));
            self.targets.observations.has_news.notify_one();
        }
    }

    fn suspect(&self, id: VolumeId, object: &str) {
        if self.stored(id).is_none() {
            return;
        }
        let (key, observations) = ((self.name.clone(), id), &self.targets.observations);
        let mut all = observations.suspected.lock();
        let recent = all.entry(key.clone()).or_default();
        if recent.len() < SUSPECTS_MAX && recent.insert(object.to_owned()) {
            observations.wanted.lock().entry(key).or_default().insert(object.to_owned());
        }
    }
}

/// Copies what the node has seen to the catalogue.
pub struct WitnessReports(pub Backups);

impl Controller for WitnessReports {
    fn schedule(&self) -> Schedule {
        Schedule::every(RETRY_INTERVAL).or_on_signal(&self.0.targets.observations.has_news)
    }

    async fn pass(&mut self) -> Next {
        let (backups, observations) = (&self.0, &self.0.targets.observations);
        let (catalogue, mut news) = (backups.cluster.catalogue(), Vec::new());
        observations.seen.lock().retain(|key @ (target, _), (url, seen)| {
            let Some(volume) = observed(&catalogue, key, url) else { return false };
            let stored = stored(volume, target);
            news.extend(needs_storing(*seen, stored).then(|| (volume, key.clone(), *seen)));
            stored.merge(*seen) != stored
        });
        for (volume, (target, repository), seen) in news {
            backups.note_check(volume.id, &target, report(repository, seen)).await;
            // The new root may have deleted the damaged backups, so request another check.
            if volume.backup_damage(&target).is_some() {
                observations.wanted.lock().entry((target, repository)).or_default();
            }
        }
        let listed: Vec<_> = observations.listings.lock().keys().cloned().collect();
        for (target, repository) in listed {
            backups.record_listing(&target, repository).await;
        }
        Next::Idle
    }
}
