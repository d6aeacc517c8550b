//! Dispatches the operations on schedules and drills to their handlers.

use super::ApiService;
use holdfast_api::{
    ScheduleApi, ServiceFuture,
    types::{DrillStatus, Expect, PutSchedule, ScheduleDetail, VolumeFilter},
};
use holdfast_protect::schedules::api::{drills, list, parse_action, remove, set};

#[deny(clippy::missing_trait_methods)]
impl ScheduleApi for ApiService {
    fn schedules_of(&self, action: String) -> ServiceFuture<'_, Vec<ScheduleDetail>> {
        Box::pin(async move {
            Ok(list(&*self.context.cluster.latest_catalogue().await, parse_action(&action)?))
        })
    }

    fn put_schedule(
        &self,
        action: String,
        expect: Expect,
        put: PutSchedule,
    ) -> ServiceFuture<'_, ScheduleDetail> {
        Box::pin(
            async move { set(&self.context.cluster, parse_action(&action)?, &expect, put).await },
        )
    }

    fn remove_schedule(
        &self,
        action: String,
        schedule: String,
        expect: Expect,
        filter: VolumeFilter,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(async move {
            remove(&self.context.cluster, parse_action(&action)?, filter.volume, &expect, &schedule)
                .await
        })
    }

    fn drills(&self, filter: VolumeFilter) -> ServiceFuture<'_, Vec<DrillStatus>> {
        Box::pin(drills::list(&self.context.cluster, filter.volume))
    }

    fn start_drill(
        &self,
        name: String,
        target: String,
        expect: Expect,
    ) -> ServiceFuture<'_, DrillStatus> {
        Box::pin(async move { drills::start(&self.context.cluster, &name, &expect, &target).await })
    }

    fn cancel_drill(&self, name: String, target: String, expect: Expect) -> ServiceFuture<'_, ()> {
        Box::pin(
            async move { drills::cancel(&self.context.cluster, &name, &expect, &target).await },
        )
    }
}
