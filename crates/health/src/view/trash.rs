//! Measures the trash on the drives that are short of space.

use super::ClusterView;
use holdfast_cluster::{Cluster, Scope};
use holdfast_meta::ReplicaMember;
use holdfast_types::DriveId;
use std::collections::BTreeMap;

impl ClusterView {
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
