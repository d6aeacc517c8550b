//! Operations on snapshots, snapshot groups and schedules.
//!
//! The path parameter `{snapshot}` is `VOLUME@NAME` or a snapshot's id, and `{group}` is a group's
//! name or id.

use crate::{
    client::{Client, ClientError},
    operation::{Json, List, Null, PageKey, Pages, Route, operations},
    types::{
        AttachVolume, Changed, CreateSnapshot, CreateSnapshotGroup, DeletionPreview, DeletionQuery,
        DiffQuery, Expect,
        Role::{Operator, User, Viewer},
        ScheduleStatus, SetSchedule, SnapshotDetail, SnapshotDiff, SnapshotFilter,
        SnapshotGroupStatus, SnapshotPage, SnapshotStatus,
    },
};

operations! {
    /// Operations on snapshots.
    trait SnapshotApi, tag "snapshots";

    /// Creates a snapshot of a volume, attached or not. Returns when the snapshot is durable. If the
    /// volume already has a snapshot of that name, that snapshot is returned.
    fn create_snapshot(path name, context expect: Expect, body create: CreateSnapshot)
        -> Json<SnapshotStatus>
        = Route::post("/v1/volumes/{name}/snapshots").roles(&[User, Operator]),
        within 90 s, depends on [Metadata, Space, Engine, Quorum];

    /// Lists the snapshots of an existing volume, oldest first.
    fn volume_snapshots(path name) -> List<SnapshotStatus>
        = Route::get("/v1/volumes/{name}/snapshots").id("list_volume_snapshots")
            .roles(&[User, Viewer, Operator]),
        within 10 s, depends on [];

    /// Lists one page of the cluster's snapshots, including those of deleted volumes, in the order
    /// of their volume's name and their own name.
    fn snapshots(query filter: SnapshotFilter) -> Json<SnapshotPage>
        = Route::get("/v1/snapshots").id("list_snapshots").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Returns one snapshot.
    fn snapshot(path snapshot, query detail: SnapshotDetail) -> Json<SnapshotStatus>
        = Route::get("/v1/snapshots/{snapshot}").id("show_snapshot").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Deletes a snapshot. Its name is free at once, and its space is reclaimed in the background.
    /// Clones keep their data. Refused while the snapshot is attached.
    fn delete_snapshot(path snapshot, context expect: Expect) -> Null
        = Route::delete("/v1/snapshots/{snapshot}").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Measures what deleting a set of snapshots would free, and deletes nothing.
    fn preview_snapshot_deletion(query deletion: DeletionQuery) -> Json<DeletionPreview>
        = Route::get("/v1/snapshot-deletions/preview").roles(&[Viewer, Operator]).long_running(),
        within 90 s, depends on [Metadata, Replica];

    /// Reverts a volume to one of its snapshots, and keeps all snapshots and the volume's size.
    /// Refused while the volume is attached.
    fn revert_snapshot(path snapshot, context expect: Expect) -> Json<Changed>
        = Route::post("/v1/snapshots/{snapshot}/revert").roles(&[Operator]).awaits_apply()
            .conditional_since(7),
        within 90 s, depends on [Metadata, Quorum];

    /// Lists one page of the byte ranges that differ between two snapshots of a volume, or that one
    /// snapshot has allocated. No data is read.
    fn diff_snapshot(path snapshot, query diff: DiffQuery) -> Json<SnapshotDiff>
        = Route::get("/v1/snapshots/{snapshot}/diff").roles(&[Viewer, Operator])
            .awaits_apply(),
        within 90 s, depends on [Metadata, Replica];

    /// Exports a snapshot read-only under the name `VOLUME@NAME`. The operations that show, attach,
    /// share, release, relay, move and detach a volume accept that name too, and attaching by it is
    /// the same as this operation. The export is read-only whatever the request says.
    fn attach_snapshot(path snapshot, context expect: Expect, body attach: AttachVolume)
        -> Json<Changed>
        = Route::post("/v1/snapshots/{snapshot}/attach").roles(&[Operator]).awaits_apply(),
        within 90 s, depends on [Metadata, Node, Quorum, Key];

    /// Ends the export of a snapshot, if it has one.
    fn detach_snapshot(path snapshot, context expect: Expect) -> Null
        = Route::post("/v1/snapshots/{snapshot}/detach").roles(&[Operator]),
        within 60 s, depends on [Metadata];

    /// Creates snapshots of several volumes at one write-ordered instant, or creates none. If a
    /// group of that name already covers the same volumes, that group is returned.
    fn create_snapshot_group(context expect: Expect, body create: CreateSnapshotGroup)
        -> Json<SnapshotGroupStatus>
        = Route::post("/v1/snapshot-groups").roles(&[Operator]).conditional_since(7),
        within 90 s, depends on [Metadata, Space, Engine, Quorum];

    /// Lists all snapshot groups.
    fn snapshot_groups() -> Pages<SnapshotGroupStatus>
        = Route::get("/v1/snapshot-groups").id("list_snapshot_groups").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Returns one snapshot group.
    fn snapshot_group(path group) -> Json<SnapshotGroupStatus>
        = Route::get("/v1/snapshot-groups/{group}").id("show_snapshot_group")
            .roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Deletes a group with all its snapshots.
    fn delete_snapshot_group(path group) -> Null
        = Route::delete("/v1/snapshot-groups/{group}").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Lists the snapshot schedules of all volumes.
    fn schedules() -> Pages<ScheduleStatus>
        = Route::get("/v1/schedules").id("list_schedules").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Adds a snapshot schedule to a volume, or replaces the schedule of that name.
    fn set_schedule(path name, context expect: Expect, body set: SetSchedule)
        -> Json<ScheduleStatus>
        = Route::post("/v1/volumes/{name}/schedules").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Removes a snapshot schedule. The snapshots that it has created stay.
    fn delete_schedule(path name, path schedule, context expect: Expect) -> Null
        = Route::delete("/v1/volumes/{name}/schedules/{schedule}").roles(&[Operator])
            .conditional_since(7),
        within 30 s, depends on [Metadata];
}

impl Client {
    /// Lists the snapshots that match `filter`, from its page to the last one.
    pub async fn all_snapshots(
        &self,
        mut filter: SnapshotFilter,
    ) -> Result<Vec<SnapshotStatus>, ClientError> {
        let mut all = Vec::new();
        loop {
            let page = self.snapshots(filter.clone()).await?;
            all.extend(page.snapshots);
            filter.after = page.next;
            if filter.after.is_none() {
                return Ok(all);
            }
        }
    }
}

impl PageKey for SnapshotGroupStatus {
    fn page_key(&self) -> String {
        self.name.clone()
    }
}

impl PageKey for ScheduleStatus {
    fn page_key(&self) -> String {
        format!("{}\0{}", self.volume, self.name)
    }
}
