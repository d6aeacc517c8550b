//! Operations on schedules of any action, and on restore drills.

use crate::{
    operation::{Json, List, Null, PageKey, Pages, Route, operations},
    types::{
        DrillStatus, Expect, PutSchedule,
        Role::{Operator, Viewer},
        ScheduleDetail, VolumeFilter,
    },
};

operations! {
    /// Operations on schedules and restore drills.
    trait ScheduleApi, tag "schedules";

    /// Lists the schedules of an action, which is `snapshot`, `backup` or `drill`.
    fn schedules_of(path action) -> Pages<ScheduleDetail>
        = Route::get("/v1/schedules/{action}").id("list_schedules_of").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Adds a schedule to a volume or to all volumes with certain labels, or replaces the schedule
    /// of that name.
    fn put_schedule(path action, context expect: Expect, body put: PutSchedule)
        -> Json<ScheduleDetail>
        = Route::post("/v1/schedules/{action}").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Removes a volume's schedule or, without `volume`, a schedule with a selector. Its snapshots
    /// or backups stay.
    fn remove_schedule(
        path action, path schedule, context expect: Expect, query filter: VolumeFilter
    ) -> Null
        = Route::delete("/v1/schedules/{action}/{schedule}").roles(&[Operator])
            .conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Lists the state and the last result of restore drills.
    fn drills(query filter: VolumeFilter) -> List<DrillStatus>
        = Route::get("/v1/drills").id("list_drills").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Requests a restore drill of the volume's newest backup unless one is running, and returns at
    /// once.
    fn start_drill(path name, path target, context expect: Expect) -> Json<DrillStatus>
        = Route::post("/v1/volumes/{name}/drills/{target}").roles(&[Operator])
            .conditional_since(7),
        within 30 s, depends on [Metadata];

    /// Cancels the waiting or running restore drill, if there is one. The last result stays.
    fn cancel_drill(path name, path target, context expect: Expect) -> Null
        = Route::delete("/v1/volumes/{name}/drills/{target}").roles(&[Operator])
            .conditional_since(7),
        within 30 s, depends on [Metadata];
}

impl PageKey for ScheduleDetail {
    fn page_key(&self) -> String {
        format!("{}\0{}", self.volume, self.name)
    }
}
