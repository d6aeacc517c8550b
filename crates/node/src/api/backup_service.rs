//! Dispatches the operations on backups, protection and standbys to their handlers.

use super::ApiService;
use holdfast_api::{
    BackupApi,
    types::{
        AddBackupTarget, ApiResult, BackupScheduleStatus, BackupStatus, BackupTargetStatus,
        BackupVerified, Changed, CollectGarbage, CreateBackup, Expect, GarbageCollected,
        PromoteStandby, Promotion, ProtectVolume, ProtectionStatus, PurgeStoredVolume,
        ResolveVolume, RestorePreview, RestoreVolume, SetBackupSchedule, StoredVerified,
        StoredVolume, Transfer, VerifyStored, VolumeFilter,
    },
};
use holdfast_cluster::api::errors;
use holdfast_meta::{BackupChange, Catalogue, ScheduleAction};
use holdfast_protect::{
    backups::{
        api::{
            create, failed, open, promotion, propose, protection, purge, restore, stored, targets,
            transfers, verify,
        },
        collector,
    },
    schedules::api::{missing::FormerSettings, released, remove},
};
use holdfast_volumes::creation;

#[deny(clippy::missing_trait_methods)]
impl BackupApi for ApiService {
    async fn add_backup_target(&self, add: AddBackupTarget) -> ApiResult<BackupTargetStatus> {
        targets::add(&self.backups, add).await
    }

    async fn backup_targets(&self) -> ApiResult<Vec<BackupTargetStatus>> {
        Ok(targets::list(&*self.cluster.latest_catalogue().await))
    }

    async fn remove_backup_target(&self, target: String) -> ApiResult<()> {
        propose(&self.backups, BackupChange::RemoveTarget(errors::parse(&target)?)).await?;
        self.cluster.events.record(format!("backup target {target}: removed"));
        Ok(())
    }

    async fn stored_volumes(
        &self,
        target: String,
        filter: VolumeFilter,
    ) -> ApiResult<Vec<StoredVolume>> {
        stored::list(&open(&self.backups, &target).await?, filter.volume).await
    }

    async fn purge_stored_volume(
        &self,
        target: String,
        purge: PurgeStoredVolume,
    ) -> ApiResult<StoredVolume> {
        purge::purge(&open(&self.backups, &target).await?, purge).await
    }

    async fn create_backup(
        &self,
        target: String,
        expect: Expect,
        create: CreateBackup,
    ) -> ApiResult<Vec<BackupStatus>> {
        create::create(&open(&self.backups, &target).await?, &expect, create).await
    }

    async fn backup(&self, target: String, backup: String) -> ApiResult<BackupStatus> {
        stored::show(&open(&self.backups, &target).await?, &backup).await
    }

    async fn delete_backup(&self, target: String, backup: String) -> ApiResult<()> {
        stored::delete(&self.backups, &target, &backup).await
    }

    async fn verify_backup(&self, target: String, backup: String) -> ApiResult<BackupVerified> {
        verify::backup(&open(&self.backups, &target).await?, &backup).await
    }

    async fn verify_stored(
        &self,
        target: String,
        request: VerifyStored,
    ) -> ApiResult<Vec<StoredVerified>> {
        verify::stored(&open(&self.backups, &target).await?, request).await
    }

    async fn collect_garbage(
        &self,
        target: String,
        collect: CollectGarbage,
    ) -> ApiResult<GarbageCollected> {
        let opened = open(&self.backups, &target).await?;
        let grace_s = collect.grace_s.unwrap_or(opened.writable()?.grace_s);
        collector::collect_target(&self.backups, &opened.name, grace_s, true).await.map_err(failed)
    }

    async fn restore_volume(&self, target: String, restore: RestoreVolume) -> ApiResult<Changed> {
        let (name, notice, former) =
            restore::restore(&open(&self.backups, &target).await?, restore).await?;
        let missing_settings = missing(&self.cluster.catalogue(), &name, &former);
        let notice = creation::both(notice, missing_settings.clone());
        Ok(Changed { missing_settings, ..self.changed(&name, notice).await? })
    }

    async fn preview_restore(
        &self,
        target: String,
        restore: RestoreVolume,
    ) -> ApiResult<RestorePreview> {
        restore::preview(&open(&self.backups, &target).await?, restore).await
    }

    async fn transfers(&self, filter: VolumeFilter) -> ApiResult<Vec<Transfer>> {
        Ok(transfers::list(&self.backups, filter.volume.as_deref()).await)
    }

    async fn backup_schedules(&self) -> ApiResult<Vec<BackupScheduleStatus>> {
        Ok(released::list_backups(&*self.cluster.latest_catalogue().await))
    }

    async fn set_backup_schedule(
        &self,
        name: String,
        expect: Expect,
        set: SetBackupSchedule,
    ) -> ApiResult<BackupScheduleStatus> {
        released::set_backups(&self.cluster, name, expect, set).await
    }

    async fn delete_backup_schedule(
        &self,
        name: String,
        schedule: String,
        expect: Expect,
    ) -> ApiResult<()> {
        remove(&self.cluster, ScheduleAction::Backup, Some(name), &expect, &schedule).await
    }

    async fn protect_volume(
        &self,
        name: String,
        expect: Expect,
        protect: ProtectVolume,
    ) -> ApiResult<ProtectionStatus> {
        protection::protect(&self.backups, &name, &expect, Some(protect)).await?;
        protection::status(&self.backups, &name).await
    }

    async fn protection(&self, name: String) -> ApiResult<ProtectionStatus> {
        protection::status(&self.backups, &name).await
    }

    async fn unprotect_volume(&self, name: String, expect: Expect) -> ApiResult<()> {
        protection::protect(&self.backups, &name, &expect, None).await
    }

    async fn promote_standby(
        &self,
        name: String,
        expect: Expect,
        promote: PromoteStandby,
    ) -> ApiResult<Promotion> {
        promotion::promote(&self.backups, &name, &expect, promote).await
    }

    async fn resolve_volume(
        &self,
        name: String,
        expect: Expect,
        resolve: ResolveVolume,
    ) -> ApiResult<()> {
        promotion::resolve(&self.backups, &name, &expect, resolve).await
    }
}

/// A standby gets its protection with its promotion, which reports what is missing then.
fn missing(catalogue: &Catalogue, restored: &str, former: &FormerSettings) -> Option<String> {
    former.missing(catalogue, catalogue.find_volume(restored).filter(|it| !it.is_standby())?)
}
