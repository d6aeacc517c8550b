//! Dispatches the operations on the trash to their handlers.

use super::ApiService;
use holdfast_api::{
    ServiceFuture, TrashApi,
    types::{Changed, DeletedVolume, Expect, PurgeVolume, TrashVolume, UndeleteVolume},
};
use holdfast_protect::schedules::api::missing::FormerSettings;
use holdfast_volumes::trash::api::{delete, list, purge_deleted, undelete};

#[deny(clippy::missing_trait_methods)]
impl TrashApi for ApiService {
    fn trash_volume(
        &self,
        name: String,
        expect: Expect,
        trash: TrashVolume,
    ) -> ServiceFuture<'_, ()> {
        Box::pin(async move { delete(&self.context.cluster, &name, &expect, Some(trash)).await })
    }

    fn deleted_volumes(&self) -> ServiceFuture<'_, Vec<DeletedVolume>> {
        Box::pin(async { Ok(list(&self.context.cluster).await) })
    }

    fn undelete_volume(
        &self,
        volume: String,
        wanted: UndeleteVolume,
    ) -> ServiceFuture<'_, Changed> {
        Box::pin(async move {
            let (name, notice) =
                undelete(&self.context.cluster, &volume, wanted, FormerSettings::lost_in_trash)
                    .await?;
            self.changed(name.as_str(), notice).await
        })
    }

    fn purge_deleted_volume(&self, volume: String, wanted: PurgeVolume) -> ServiceFuture<'_, ()> {
        Box::pin(async move { purge_deleted(&self.context.cluster, &volume, wanted).await })
    }
}
