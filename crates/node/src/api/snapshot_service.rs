//! Dispatches the operations on snapshots and their groups to their handlers.

use super::ApiService;
use holdfast_api::{
    ServiceFuture, SnapshotApi, VolumeApi as _,
    types::{
        AttachVolume, Changed, CreateSnapshot, CreateSnapshotGroup, DeletionPreview, DeletionQuery,
        DiffQuery, Expect, ScheduleStatus, SetSchedule, SnapshotDetail, SnapshotDiff,
        SnapshotFilter, SnapshotGroupStatus, SnapshotPage, SnapshotStatus,
    },
};
use holdfast_protect::{
    schedules,
    snapshots::api::{diff, groups, lifecycle, listing, preview, views},
};

#[deny(clippy::missing_trait_methods)]
impl SnapshotApi for ApiService {
    fn create_snapshot(
        &self,
        name: String,
        expect: Expect,
        create: CreateSnapshot,
    ) -> ServiceFuture<'_, SnapshotStatus> {
        Box::pin(
            async move { lifecycle::create(&self.context.cluster, &name, &expect, create).await },
        )
    }

    fn volume_snapshots(&self, name: String) -> ServiceFuture<'_, Vec<SnapshotStatus>> {
        Box::pin(async move { listing::of_volume(&self.context.cluster, &name).await })
    }

    fn snapshots(&self, filter: SnapshotFilter) -> ServiceFuture<'_, SnapshotPage> {
        Box::pin(async move { listing::page(&self.context.cluster, &filter).await })
    }

    fn snapshot(
        &self,
        snapshot: String,
        detail: SnapshotDetail,
    ) -> ServiceFuture<'_, SnapshotStatus> {
        Box::pin(async move { listing::show(&self.context.cluster, &snapshot, detail).await })
    }

    fn delete_snapshot(&self, snapshot: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(async move { lifecycle::delete(&self.context.cluster, &snapshot, &expect).await })
    }

    fn preview_snapshot_deletion(
        &self,
        query: DeletionQuery,
    ) -> ServiceFuture<'_, DeletionPreview> {
        Box::pin(async move { preview::preview(&self.context.cluster, &query.snapshots).await })
    }

    fn revert_snapshot(&self, snapshot: String, expect: Expect) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let (name, notice) =
                lifecycle::revert(&self.context.cluster, &snapshot, &expect).await?;
            self.changed(name.as_str(), notice).await
        })
    }

    fn diff_snapshot(&self, snapshot: String, query: DiffQuery) -> ServiceFuture<'_, SnapshotDiff> {
        Box::pin(async move { diff::page(&self.context.cluster, &snapshot, query).await })
    }

    fn attach_snapshot(
        &self,
        snapshot: String,
        expect: Expect,
        attach: AttachVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let (name, expect) = views::resolve(&self.context.cluster, &snapshot, expect).await?;
            self.attach_volume(name, expect, attach).await
        })
    }

    fn detach_snapshot(&self, snapshot: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            let (name, expect) = views::resolve(&self.context.cluster, &snapshot, expect).await?;
            self.detach_volume(name, expect).await.map(drop)
        })
    }

    fn create_snapshot_group(
        &self,
        expect: Expect,
        create: CreateSnapshotGroup,
    ) -> ServiceFuture<'_, SnapshotGroupStatus> {
        Box::pin(groups::create(&self.context.cluster, expect, create))
    }

    fn snapshot_groups(&self) -> ServiceFuture<'_, Vec<SnapshotGroupStatus>> {
        Box::pin(async { Ok(groups::list(&*self.context.cluster.latest_catalogue().await)) })
    }

    fn snapshot_group(&self, group: String) -> ServiceFuture<'_, SnapshotGroupStatus> {
        Box::pin(async move { groups::show(&self.context.cluster, &group).await })
    }

    fn delete_snapshot_group(&self, group: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move { groups::delete(&self.context.cluster, &group).await })
    }

    fn schedules(&self) -> ServiceFuture<'_, Vec<ScheduleStatus>> {
        Box::pin(async {
            Ok(schedules::api::released::list_snapshots(
                &*self.context.cluster.latest_catalogue().await,
            ))
        })
    }

    fn set_schedule(
        &self,
        name: String,
        expect: Expect,
        set: SetSchedule,
    ) -> ServiceFuture<'_, ScheduleStatus> {
        Box::pin(schedules::api::released::set_snapshots(&self.context.cluster, name, expect, set))
    }

    fn delete_schedule(
        &self,
        name: String,
        schedule: String,
        expect: Expect,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            schedules::api::remove(
                &self.context.cluster,
                holdfast_meta::ScheduleAction::Snapshot,
                Some(name),
                &expect,
                &schedule,
            )
            .await
        })
    }
}
