//! Dispatches the operations on the trash to their handlers.

use super::ApiService;
use holdfast_api::{
    TrashApi,
    types::{ApiResult, Changed, DeletedVolume, Expect, PurgeVolume, TrashVolume, UndeleteVolume},
};
use holdfast_protect::schedules::api::missing::FormerSettings;
use holdfast_volumes::trash::api::{delete, list, purge_deleted, undelete};

#[deny(clippy::missing_trait_methods)]
impl TrashApi for ApiService {
    async fn trash_volume(
        &self,
        name: String,
        expect: Expect,
        trash: TrashVolume,
    ) -> ApiResult<()> {
        delete(&self.cluster, &name, &expect, Some(trash)).await
    }

    async fn deleted_volumes(&self) -> ApiResult<Vec<DeletedVolume>> {
        Ok(list(&self.cluster).await)
    }

    async fn undelete_volume(&self, volume: String, wanted: UndeleteVolume) -> ApiResult<Changed> {
        let (name, notice) =
            undelete(&self.cluster, &volume, wanted, FormerSettings::lost_in_trash).await?;
        self.changed(name.as_str(), notice).await
    }

    async fn purge_deleted_volume(&self, volume: String, wanted: PurgeVolume) -> ApiResult<()> {
        purge_deleted(&self.cluster, &volume, wanted).await
    }
}
