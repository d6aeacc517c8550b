//! Describes the drives, and measures the trash on those that are short of space.

use super::ClusterView;
use holdfast_api::types::{DiskFullness, DiskLimits, DiskStatus};
use holdfast_cluster::{Cluster, Scope};
use holdfast_local::{disks::ephemeral::is_wiped, space::blame_snapshots};
use holdfast_meta::{Drive, FillLimits, Fullness, ReplicaMember, TagOwner};
use holdfast_types::DriveId;
use std::collections::{BTreeMap, BTreeSet};

impl ClusterView {
    /// All disks, by node.
    pub fn disks(&self) -> Vec<DiskStatus> {
        let mut all: Vec<_> = self.catalogue.drives().map(|drive| self.disk(drive)).collect();
        // A disk whose registration was rejected is listed only by its own node.
        let mut seen = BTreeSet::new();
        for part in self.report(self.me.id).into_iter().flat_map(|it| &it.disks) {
            let (id, node) = (part.disk.drive(), self.me.id);
            if self.catalogue.drive(id).is_none() && seen.insert(id) {
                let (path, capacity_bytes) = (part.path.clone(), part.capacity_bytes);
                all.push(self.disk(&Drive { id, node, path, capacity_bytes, ..Drive::default() }));
            }
        }
        all.sort_by(|a, b| (&a.node, &a.path).cmp(&(&b.node, &b.path)));
        all
    }

    fn disk(&self, drive: &Drive) -> DiskStatus {
        let report = self.report(drive.node);
        let live = report.and_then(|report| report.drive(drive.id));
        let (live, space) = (live.as_ref(), self.spaces.get(&drive.id));
        // Count replicas that await deletion only on a working disk, because a failed or absent
        // disk never confirms a deletion.
        let works = live.is_some_and(|live| live.failure.is_none());
        let undeleted =
            self.catalogue.dropped().filter(|gone| works && gone.copy.disk.drive() == drive.id);
        DiskStatus {
            id: drive.id.to_string(),
            node: self.name(drive.node),
            path: drive.path.clone(),
            capacity_bytes: drive.capacity_bytes,
            replicas: (self.catalogue.drive_replicas(drive.id) + undeleted.count()) as u64,
            backend: live.map(|live| live.backend.clone()),
            free_bytes: live.map(|live| live.free_bytes),
            available_bytes: space.map(|space| space.free_bytes),
            used_bytes: space.map(|space| space.used_bytes),
            other_bytes: space.map(|it| it.other_bytes(drive.capacity_bytes)),
            wal_free_bytes: live.map(|live| live.wal_free_bytes),
            failure: match live {
                Some(live) => live.failure.clone(),
                None => report.map(|it| {
                    it.failure_of_open_part(drive.id).unwrap_or_else(|| self.why_missing(drive))
                }),
            },
            recovery: live.map(|live| live.recovery.clone().into()),
            tags: self.tags(TagOwner::Disk(drive.id)),
            used_percent: space.map(|space| space.space().percent()),
            fullness: match self.catalogue.drive_fullness(drive.id) {
                Fullness::Normal => DiskFullness::Room,
                Fullness::Nearly => DiskFullness::NearlyFull,
                Fullness::Full => DiskFullness::Full,
            },
            limits: Some(self.limits(drive.id)),
            draining: drive.draining,
            snapshot_bytes: self.snapshot_bytes.get(&drive.id).copied(),
            trash_bytes: self.trash_bytes.get(&drive.id).copied(),
            reserved_bytes: Some(self.catalogue.reserved_bytes(drive.id)).filter(|it| *it > 0),
            provisionable_bytes: self.catalogue.provisionable_bytes(drive),
            space_warning: self.space_warning(drive),
            shards: drive.id.is_divided().then(|| drive.id.parts().len() as u8),
        }
    }

    /// Whether a drive has answered, and is full or nearly full. This also checks the live usage,
    /// because the catalogue learns of a full disk only after some seconds.
    fn is_short(&self, drive: DriveId) -> bool {
        self.spaces.get(&drive).is_some_and(|it| {
            self.catalogue.drive_fullness(drive) != Fullness::Normal
                || it.space().percent() >= self.limits(drive).nearly_full.min(99)
        })
    }

    /// Warns if snapshots are filling a disk.
    fn space_warning(&self, drive: &Drive) -> Option<String> {
        let space = self.spaces.get(&drive.id)?.space();
        let snapshot_bytes =
            self.snapshot_bytes.get(&drive.id).filter(|_| self.is_short(drive.id))?;
        blame_snapshots(space.used_bytes, *snapshot_bytes)
    }

    /// Explains why a disk is not open. Only its own node knows the cause, and records it as an
    /// event.
    fn why_missing(&self, drive: &Drive) -> String {
        if is_wiped(&self.catalogue, drive.id) {
            return "it was wiped, and is listed until no volume needs it".to_owned();
        }
        let mut here = self.unopened.iter().filter(|_| drive.node == self.me.id);
        match here.find(|unopened| unopened.config.path.as_os_str() == &*drive.path) {
            Some(unopened) => unopened.cause.clone(),
            None => "its node has not opened the disk; see `holdfast events`".to_owned(),
        }
    }

    fn limits(&self, drive: DriveId) -> DiskLimits {
        let own = self.catalogue.fill_limits(drive);
        let FillLimits { nearly_full, full } = own.unwrap_or(self.fill_limits);
        DiskLimits { nearly_full, full, own: own.is_some() }
    }

    /// Unless the view `lists_all` replicas, this asks the nodes of such drives. Normally there are none.
    pub(super) async fn measure_trash(
        &self,
        cluster: &Cluster,
        lists_all: bool,
    ) -> BTreeMap<DriveId, u64> {
        let copies = self.trash_on_short_drives();
        let spaces = match lists_all && !copies.is_empty() {
            true => self.states.spaces(),
            false => cluster.disk_space(&Scope::everything(copies.iter().map(|it| it.node))).await,
        };
        let held: BTreeMap<_, _> = spaces.into_iter().flat_map(|it| it.replicas).collect();
        let mut drives = BTreeMap::<DriveId, u64>::new();
        for copy in copies {
            if let Some(bytes) = held.get(&copy.replica).filter(|it| **it > 0) {
                *drives.entry(copy.disk.drive()).or_default() += bytes;
            }
        }
        drives
    }

    fn trash_on_short_drives(&self) -> Vec<ReplicaMember> {
        let copies = self.catalogue.trash().flat_map(|it| it.copies());
        copies.filter(|it| self.is_short(it.disk.drive())).copied().collect()
    }
}
