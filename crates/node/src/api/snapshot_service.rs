//! Dispatches the operations on snapshots and their groups to their handlers.

use super::ApiService;
use holdfast_api::{
    SnapshotApi, VolumeApi as _,
    types::{
        ApiResult, AttachVolume, Changed, CreateSnapshot, CreateSnapshotGroup, DeletionPreview,
        DeletionQuery, DiffQuery, Expect, ScheduleStatus, SetSchedule, SnapshotDetail,
        SnapshotDiff, SnapshotFilter, SnapshotGroupStatus, SnapshotPage, SnapshotStatus,
    },
};
use holdfast_meta::ScheduleAction;
use holdfast_protect::{
    schedules::api::{released, remove},
    snapshots::api::{diff, groups, lifecycle, listing, preview, views},
};

#[deny(clippy::missing_trait_methods)]
impl SnapshotApi for ApiService {
    async fn create_snapshot(
        &self,
        name: String,
        expect: Expect,
        create: CreateSnapshot,
    ) -> ApiResult<SnapshotStatus> {
        lifecycle::create(&self.cluster, &name, &expect, create).await
    }

    async fn volume_snapshots(&self, name: String) -> ApiResult<Vec<SnapshotStatus>> {
        listing::of_volume(&self.cluster, &name).await
    }

    async fn snapshots(&self, filter: SnapshotFilter) -> ApiResult<SnapshotPage> {
        listing::page(&self.cluster, &filter).await
    }

    async fn snapshot(
        &self,
        snapshot: String,
        detail: SnapshotDetail,
    ) -> ApiResult<SnapshotStatus> {
        listing::show(&self.cluster, &snapshot, detail).await
    }

    async fn delete_snapshot(&self, snapshot: String, expect: Expect) -> ApiResult<()> {
        lifecycle::delete(&self.cluster, &snapshot, &expect).await
    }

    async fn preview_snapshot_deletion(&self, query: DeletionQuery) -> ApiResult<DeletionPreview> {
        preview::preview(&self.cluster, &query.snapshots).await
    }

    async fn revert_snapshot(&self, snapshot: String, expect: Expect) -> ApiResult<Changed> {
        let (name, notice) = lifecycle::revert(&self.cluster, &snapshot, &expect).await?;
        self.changed(name.as_str(), notice).await
    }

    async fn diff_snapshot(&self, snapshot: String, query: DiffQuery) -> ApiResult<SnapshotDiff> {
        diff::page(&self.cluster, &snapshot, query).await
    }

    async fn attach_snapshot(
        &self,
        snapshot: String,
        expect: Expect,
        attach: AttachVolume,
    ) -> ApiResult<Changed> {
        let (name, expect) = views::resolve(&self.cluster, &snapshot, expect).await?;
        Box::pin(self.attach_volume(name, expect, attach)).await
    }

    async fn detach_snapshot(&self, snapshot: String, expect: Expect) -> ApiResult<()> {
        let (name, expect) = views::resolve(&self.cluster, &snapshot, expect).await?;
        Box::pin(self.detach_volume(name, expect)).await.map(drop)
    }

    async fn create_snapshot_group(
        &self,
        expect: Expect,
        create: CreateSnapshotGroup,
    ) -> ApiResult<SnapshotGroupStatus> {
        groups::create(&self.cluster, expect, create).await
    }

    async fn snapshot_groups(&self) -> ApiResult<Vec<SnapshotGroupStatus>> {
        Ok(groups::list(&*self.cluster.latest_catalogue().await))
    }

    async fn snapshot_group(&self, group: String) -> ApiResult<SnapshotGroupStatus> {
        groups::show(&self.cluster, &group).await
    }

    async fn delete_snapshot_group(&self, group: String) -> ApiResult<()> {
        groups::delete(&self.cluster, &group).await
    }

    async fn schedules(&self) -> ApiResult<Vec<ScheduleStatus>> {
        Ok(released::list_snapshots(&*self.cluster.latest_catalogue().await))
    }

    async fn set_schedule(
        &self,
        name: String,
        expect: Expect,
        set: SetSchedule,
    ) -> ApiResult<ScheduleStatus> {
        released::set_snapshots(&self.cluster, name, expect, set).await
    }

    async fn delete_schedule(
        &self,
        name: String,
        schedule: String,
        expect: Expect,
    ) -> ApiResult<()> {
        remove(&self.cluster, ScheduleAction::Snapshot, Some(name), &expect, &schedule).await
    }
}
