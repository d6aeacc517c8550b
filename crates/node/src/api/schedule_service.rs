//! Dispatches the operations on schedules and drills to their handlers.

use super::ApiService;
use holdfast_api::{
    ScheduleApi,
    types::{ApiResult, DrillStatus, Expect, PutSchedule, ScheduleDetail, VolumeFilter},
};
use holdfast_protect::schedules::api::{drills, list, parse_action, remove, set};

#[deny(clippy::missing_trait_methods)]
impl ScheduleApi for ApiService {
    async fn schedules_of(&self, action: String) -> ApiResult<Vec<ScheduleDetail>> {
        Ok(list(&*self.cluster.latest_catalogue().await, parse_action(&action)?))
    }

    async fn put_schedule(
        &self,
        action: String,
        expect: Expect,
        put: PutSchedule,
    ) -> ApiResult<ScheduleDetail> {
        set(&self.cluster, parse_action(&action)?, &expect, put).await
    }

    async fn remove_schedule(
        &self,
        action: String,
        schedule: String,
        expect: Expect,
        filter: VolumeFilter,
    ) -> ApiResult<()> {
        remove(&self.cluster, parse_action(&action)?, filter.volume, &expect, &schedule).await
    }

    async fn drills(&self, filter: VolumeFilter) -> ApiResult<Vec<DrillStatus>> {
        drills::list(&self.cluster, filter.volume).await
    }

    async fn start_drill(
        &self,
        name: String,
        target: String,
        expect: Expect,
    ) -> ApiResult<DrillStatus> {
        drills::start(&self.cluster, &name, &expect, &target).await
    }

    async fn cancel_drill(&self, name: String, target: String, expect: Expect) -> ApiResult<()> {
        drills::cancel(&self.cluster, &name, &expect, &target).await
    }
}
